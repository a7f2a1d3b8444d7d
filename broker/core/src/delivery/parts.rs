//! Splits the messages that one handover round brings to a home shard into log entries of bounded
//! size.
//!
//! `events ─► **parts** ─► Enqueue in the log of each home`.
//!
//! One event may go to thousands of sessions of one home shard, with an item for each session and
//! one more for each of its shared subscriptions. One log entry cannot hold that many. A part may
//! therefore end within an event; it then records the last [`place`] it covers. The parts of one
//! home are sent in order.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use meridian_mqtt::topic::PROTOBUF;
use meridian_shard::{Offset, log};

use super::items::{ItemContent, SessionItem, pack};
use crate::router::ShardIndex;

/// Maximum size of one part, unless its first message alone is larger.
const PART_BYTES_MAX: usize = 4 << 20;
/// Sessions in one part, if each has one message. The home shard serves no client during a part.
const PART_SESSIONS_MAX: usize = 500;

/// Messages to enqueue, by home shard. Each has the offset of its event; the offsets rise.
#[derive(Debug, Default)]
pub(super) struct Items {
    pub(super) by_home: BTreeMap<ShardIndex, Vec<(Offset, SessionItem)>>,
    /// Size of all items.
    pub(super) bytes: usize,
}

impl Items {
    pub(super) fn add(&mut self, home: ShardIndex, offset: Offset, item: SessionItem) {
        self.bytes += item.bytes();
        self.by_home.entry(home).or_default().push((offset, item));
    }
}

/// Sort key of one delivery within an event: the client id, then the shared subscription (`group`).
/// A message without a group sorts before those with one. No client id contains U+0000
/// [MQTT-1.5.4-2].
pub(super) fn place(client_id: &str, group: &str) -> String {
    format!("{client_id}\0{group}")
}

/// The [`place`] of a message without a group. A client may get an event in JSON and in protobuf.
pub(super) fn unshared_place(client_id: &str, protobuf: bool) -> Cow<'_, str> {
    if protobuf {
        Cow::Owned(place(client_id, PROTOBUF))
    } else {
        Cow::Borrowed(client_id)
    }
}

/// The [`place`] of an item.
pub(super) fn place_of(item: &SessionItem) -> String {
    let (group, protobuf) = match &item.content {
        ItemContent::Copy(queued) => (
            queued.groups.first().map_or("", String::as_str),
            (queued.message.as_ref()).is_some_and(|it| it.topic.starts_with(PROTOBUF)),
        ),
        ItemContent::Ref(event) => (event.kind.group.as_str(), event.kind.protobuf),
        ItemContent::LeftOut { place } => return place.clone(),
    };
    match group {
        "" => unshared_place(&item.client_id, protobuf).into_owned(),
        group => place(&item.client_id, group),
    }
}

/// See [`log::Enqueue`].
#[derive(Debug)]
pub(super) struct EnqueuePart {
    pub(super) items: Vec<log::EnqueueItem>,
    /// The first offset that this part does not cover completely.
    pub(super) upto: Offset,
    /// The last place that is covered of the event at `upto`; empty if none is.
    pub(super) upto_client: String,
}

/// Splits the items for one home shard, from events below `upto`. Returns at least one part; the
/// last part ends at `upto`.
pub(super) fn parts(mut items: Vec<(Offset, SessionItem)>, upto: Offset) -> Vec<EnqueuePart> {
    items.sort_by_key(|(offset, _)| *offset);
    // Most events have one item, whose place is then not needed.
    for of_event in items.chunk_by_mut(|one, next| one.0 == next.0) {
        of_event.sort_by_cached_key(|(_, item)| place_of(item));
    }
    let items_max = items_max(&items);
    let mut parts = Vec::new();
    let mut part = Vec::new();
    let mut bytes = 0;
    let mut items = items.into_iter().peekable();
    while let Some((offset, item)) = items.next() {
        bytes += item.bytes();
        part.push(item);
        let Some((next, following)) = items.peek() else {
            break;
        };
        if bytes + following.bytes() > PART_BYTES_MAX || part.len() == items_max {
            let is_whole = *next > offset;
            let last = part.last().filter(|_| !is_whole);
            let upto_client = last.map(place_of).unwrap_or_default();
            parts.push(EnqueuePart {
                items: pack(std::mem::take(&mut part)),
                upto: if is_whole { offset.next() } else { offset },
                upto_client,
            });
            bytes = 0;
        }
    }
    parts.push(EnqueuePart {
        items: pack(part),
        upto,
        upto_client: String::new(),
    });
    parts
}

/// The number of items in one part. A session costs far more than a further message for it. So a
/// round with many messages for each session is not cut, or the handover would never catch up.
fn items_max(items: &[(Offset, SessionItem)]) -> usize {
    // After the first part of `missed_events`, the home has no gap that would bring the others.
    let tells_of_gap = |item: &SessionItem| item.loss.as_ref().is_some_and(|it| it.count > 1);
    if items.len() <= PART_SESSIONS_MAX || items.iter().any(|(_, item)| tells_of_gap(item)) {
        return usize::MAX;
    }
    let sessions: HashSet<&str> = items.iter().map(|(_, item)| &*item.client_id).collect();
    match items.len() / sessions.len() * PART_SESSIONS_MAX < sessions.len() {
        true => PART_SESSIONS_MAX,
        false => usize::MAX,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn item(client: usize, payload: usize) -> SessionItem {
        let message = log::Message {
            payload: Bytes::from(vec![0; payload]),
            ..Default::default()
        };
        SessionItem {
            client_id: format!("{client:04}"),
            session_epoch: 1,
            loss: None,
            content: ItemContent::Copy(Box::new(log::QueuedMessage {
                message: Some(message),
                ..Default::default()
            })),
        }
    }

    /// Splits items, each with the number of its offset.
    fn split(items: Vec<(u64, SessionItem)>, upto: u64) -> Vec<EnqueuePart> {
        let items = items.into_iter();
        let items = items.map(|(offset, item)| (Offset(offset), item));
        parts(items.collect(), Offset(upto))
    }

    /// Returns the end of each part, and its number of messages.
    fn cuts(parts: &[EnqueuePart]) -> Vec<(u64, &str, usize)> {
        let cut = |part: &EnqueuePart| (part.upto.0, part.items.len());
        let cuts = parts.iter().map(cut);
        let clients = parts.iter().map(|part| part.upto_client.as_str());
        cuts.zip(clients)
            .map(|((upto, count), client)| (upto, client, count))
            .collect()
    }

    #[test]
    fn one_message_to_many_sessions_is_cut_between_clients() {
        let quarter = PART_BYTES_MAX / 4;
        let items = (0..8).rev().map(|client| (5, item(client, quarter)));
        let parts = split(items.collect(), 9);
        assert_eq!(cuts(&parts), [(5, "0002", 3), (5, "0005", 3), (9, "", 2)]);
        let clients = parts.iter().flat_map(|part| &part.items);
        let clients: Vec<&str> = clients.map(|item| item.client_id.as_str()).collect();
        assert!(clients.is_sorted() && clients.len() == 8);
    }

    #[test]
    fn one_message_to_many_shared_subscriptions_of_one_client_is_cut_between_them() {
        let shared = |group: usize| {
            let mut item = item(7, PART_BYTES_MAX / 4);
            let ItemContent::Copy(queued) = &mut item.content else {
                unreachable!()
            };
            queued.groups = vec![format!("$share/{group}/t")];
            (5, item)
        };
        let items: Vec<_> = (0..4).map(shared).chain([(5, item(7, 10))]).collect();
        let parts = split(items, 6);
        assert_eq!(
            cuts(&parts),
            [(5, "0007\0$share/2/t", 4), (6, "", 1)],
            "what no share brings comes first"
        );
    }

    #[test]
    fn a_message_to_a_fleet_is_cut_but_a_backlog_of_many_for_each_session_is_not() {
        let lengths = |events: u64, sessions: usize| {
            let of_event = |offset| (0..sessions).map(move |client| (offset, item(client, 10)));
            let parts = split((0..events).flat_map(of_event).collect(), events);
            Vec::from_iter(parts.iter().map(|part| part.items.len()))
        };
        assert_eq!(lengths(1, 1200), [500, 500, 200]);
        assert_eq!(lengths(2, 1200), [500, 500, 500, 500, 400]);
        assert_eq!(lengths(3, 1200), [3600]);
        assert_eq!(lengths(5000, 1), [5000]);
    }

    #[test]
    fn the_notices_of_a_gap_come_together() {
        let mut items = Vec::from_iter((0..1200).map(|client| (5, item(client, 10))));
        items[700].1.loss.get_or_insert_default().count = 9000;
        assert_eq!(cuts(&split(items, 9)), [(9, "", 1200)]);
    }

    #[test]
    fn a_part_that_ends_between_two_events_names_no_client() {
        let half = PART_BYTES_MAX / 2;
        let items = vec![(5, item(1, half)), (7, item(0, half)), (7, item(1, 1))];
        assert_eq!(cuts(&split(items, 9)), [(6, "", 1), (9, "", 2)]);
    }

    #[test]
    fn small_messages_share_one_part_and_a_message_above_the_limit_has_its_own() {
        let few = (0..10).map(|client| (5, item(client, 10)));
        assert_eq!(cuts(&split(few.collect(), 9)), [(9, "", 10)]);
        assert_eq!(cuts(&split(Vec::new(), 9)), [(9, "", 0)]);
        let large = vec![(5, item(1, 2 * PART_BYTES_MAX)), (5, item(2, 1))];
        assert_eq!(cuts(&split(large, 9)), [(5, "0001", 1), (9, "", 1)]);
    }
}
