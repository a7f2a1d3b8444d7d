//! Messages on their way into queues: as copies, or as references to their events.
//!
//! `event, recipient ─► **items** ─► parts`.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_shard::{EventRef, Offset, RefBlock, log};
use prost::Message as _;

use crate::router::RoutedMessage;
use crate::session::{Recipient, Subscriptions};

/// One message for one session.
#[derive(Debug)]
pub(super) struct SessionItem {
    pub(super) client_id: String,
    pub(super) session_epoch: u64,
    pub(super) content: ItemContent,
    /// See [`log::EnqueueItem::loss`].
    pub(super) loss: Option<Box<log::LostEvents>>,
}

#[derive(Debug)]
pub(super) enum ItemContent {
    Copy(Box<log::QueuedMessage>),
    Ref(EventRef),
    /// A copy for which the queue has no room, with its place among the deliveries of its event.
    LeftOut {
        place: String,
    },
}

impl SessionItem {
    /// Lets the session note the loss of this event if the item is a copy that finds no room.
    pub(super) fn name_event(&mut self, source: &str, offset: Offset) {
        let ItemContent::Copy(queued) = &self.content else {
            return;
        };
        let at_s = queued
            .message
            .as_ref()
            .map_or(0, |it| it.received_ms.div_euclid(1000));
        self.loss = Some(Box::new(log::LostEvents {
            source: source.to_owned(),
            count: 1,
            first_offset: offset.0,
            last_offset: offset.0,
            first_s: at_s,
            last_s: at_s,
        }));
    }

    /// Approximate size in a command if no other item is for the same session.
    pub(super) fn bytes(&self) -> usize {
        let content = match &self.content {
            ItemContent::Copy(queued) => queued.encoded_len(),
            ItemContent::Ref(event) => event.kind.encoded_len(),
            ItemContent::LeftOut { .. } => 0,
        };
        let loss = self.loss.as_ref().map_or(0, |loss| loss.encoded_len());
        self.client_id.len() + content + loss + 32
    }
}

/// Converts items for a command. The references for a session become one item, unless a copy is
/// between them. So do its lost copies, which are of one shard and in the order of their events.
pub(super) fn pack(items: impl IntoIterator<Item = SessionItem>) -> Vec<log::EnqueueItem> {
    let mut packed: Vec<log::EnqueueItem> = Vec::new();
    let mut place_of_losses = BTreeMap::new();
    let mut open: BTreeMap<(u64, String), RefBlock> = BTreeMap::new();
    let of_block = |((session_epoch, client_id), block): (_, RefBlock)| log::EnqueueItem {
        client_id,
        session_epoch,
        queued: None,
        refs: Some(block.to_log()),
        loss: None,
    };
    for item in items {
        let session = (item.session_epoch, item.client_id);
        let queued = match item.content {
            ItemContent::Ref(event) => {
                open.entry(session).or_default().push(&event);
                continue;
            }
            ItemContent::Copy(queued) => Some(*queued),
            ItemContent::LeftOut { .. } => {
                let earlier = place_of_losses
                    .get(&session)
                    .and_then(|at: &usize| packed[*at].loss.as_mut());
                if let Some((earlier, next)) = earlier.zip(item.loss.as_deref()) {
                    earlier.count += next.count;
                    earlier.last_offset = next.last_offset;
                    earlier.first_s = earlier.first_s.min(next.first_s);
                    earlier.last_s = earlier.last_s.max(next.last_s);
                    continue;
                }
                None
            }
        };
        packed.extend(open.remove_entry(&session).map(of_block));
        if queued.is_none() {
            place_of_losses.insert(session.clone(), packed.len());
        }
        packed.push(log::EnqueueItem {
            client_id: session.1,
            session_epoch: session.0,
            queued,
            refs: None,
            loss: item.loss.map(|loss| *loss),
        });
    }
    packed.extend(open.into_iter().map(of_block));
    packed
}

/// Decides which messages a queue gets as references.
#[derive(Debug, Clone, Copy)]
pub(super) struct RefPolicy {
    pub(super) is_on: bool,
    /// Whether references count for `limits.max_queued`.
    pub(super) is_limited: bool,
}

impl RefPolicy {
    /// Whether `message` becomes a reference if it is sent with `qos`. A shared subscription asks
    /// with the QoS of the message, because the next member may have another one.
    pub(super) fn refers(self, message: &RoutedMessage, qos: QoS) -> bool {
        let properties = message.properties.0.as_ref();
        let expires = properties.is_some_and(|it| it.message_expiry_s.is_some());
        // A device must not get the commands of a week at once.
        let is_command = message.topic.as_str().starts_with("cmd/");
        // Only a copy can make room in a full queue when it has expired.
        let needs_copy = is_command || expires && self.is_limited;
        self.is_on && qos == QoS::AtLeastOnce && !needs_copy
    }
}

/// One message of an event. Its payload is encoded only if a recipient needs it now.
pub(super) struct LoggedMessage<'a> {
    pub(super) source: &'a str,
    pub(super) offset: Offset,
    pub(super) event: &'a log::Event,
    /// See [`RoutedMessage::envelope`].
    pub(super) envelope: RoutedMessage,
}

impl LoggedMessage<'_> {
    /// The message with its payload.
    pub(super) fn whole(&self, subscriptions: &Subscriptions) -> RoutedMessage {
        let encoded = match self.event.body {
            Some(log::event::Body::Message(_) | log::event::Body::Returned(_)) => None,
            _ => subscriptions.message_of(self.event, self.envelope.is_in_protobuf()),
        };
        encoded.unwrap_or_else(|| self.envelope.clone())
    }

    /// The item for a recipient whose session has this epoch.
    pub(super) fn item(
        &self,
        to: &Recipient,
        session_epoch: u64,
        is_ref: bool,
        subscriptions: &Subscriptions,
    ) -> SessionItem {
        let content = if is_ref {
            let kind = Arc::new(to.ref_kind(self.source, &self.envelope));
            ItemContent::Ref(EventRef::new(kind, self.offset, self.event))
        } else {
            ItemContent::Copy(Box::new(to.queued(&self.whole(subscriptions))))
        };
        SessionItem {
            client_id: to.session.client_id.as_ref().to_owned(),
            session_epoch,
            content,
            loss: None,
        }
    }
}
