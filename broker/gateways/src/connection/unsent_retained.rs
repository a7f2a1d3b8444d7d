//! Retained messages that a persistent client was not sent before its connection ended.
//!
//! `scans ─► **unsent_retained** ─► queue`. While a node of release 0.3 is in the cluster, the
//! session cannot keep its scans (`retained/owed.rs`). The messages that they had still to find
//! then go into the session's queue, and the next connection sends them, on any node.

use meridian_core::broker::Broker;
use meridian_core::shards::{Proposal, Waiter};
use meridian_shard::{SessionEpoch, log, message_bytes};

use super::link::AcceptedClient;
use super::retained::RetainedScans;

/// Room for retained messages in the queue of one session.
#[derive(Default)]
struct Room {
    messages: usize,
    bytes: u64,
}

impl Room {
    /// Returns the room in the session's queue; `None` if the session has ended. Half of the queue
    /// of an offline client is for messages that are published meanwhile.
    fn of(link: &AcceptedClient, epoch: SessionEpoch, broker: &Broker) -> Option<Room> {
        let state = broker.shards.get(link.home).home_state()?;
        let session = state.session(&link.client_id)?;
        if session.record.epoch != epoch.0 {
            return None;
        }
        if broker.memory.is_short() {
            return Some(Room::default());
        }
        let settings = state.settings();
        let messages_max = broker.dispatch.offline_queue.messages_max();
        let messages_max = messages_max.min(settings.queue_messages_max).div_ceil(2);
        let messages = messages_max.saturating_sub(session.queue.len() as u64);
        Some(Room {
            messages: usize::try_from(messages).unwrap_or(usize::MAX),
            bytes: (settings.queue_bytes_max / 2).saturating_sub(session.queue_bytes),
        })
    }

    fn take(&mut self, queued: &[log::QueuedMessage]) {
        let messages = queued.iter().filter_map(|queued| queued.message.as_ref());
        let bytes: u64 = messages.map(message_bytes).sum();
        self.messages = self.messages.saturating_sub(queued.len());
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn is_full(&self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

/// Puts the retained messages that a connection still had to send into the session's queue, as far
/// as there is room.
///
/// Does not wait until the log has them. The commands of this node keep their order, so its next
/// connection of the client finds them in the queue.
pub(super) async fn keep(scans: RetainedScans, link: &AcceptedClient, broker: &Broker) {
    let Some(mut scans) = scans.0.filter(|scans| !scans.are_in_session()) else {
        return;
    };
    let logged = link.logged.filter(|_| link.handle.is_persistent());
    let Some(epoch) = logged.map(|logged| logged.epoch) else {
        return;
    };
    let Some(mut room) = Room::of(link, epoch, broker) else {
        return;
    };
    let home = broker.shards.get(link.home);
    scans.keep_queued(|filter| {
        home.with_session(&link.client_id, |it| it.has_subscription(filter.as_str())) == Some(true)
    });
    while !scans.are_done() {
        if room.is_full() {
            tracing::info!(
                client = %link.client_id,
                "The connection ended before all retained messages were sent, and the session's queue has no room for the rest"
            );
            return;
        }
        let retained = scans.next_queued(broker, room.messages).await;
        if retained.is_empty() {
            // Many topics may have been visited for nothing: other tasks have their turn.
            tokio::task::yield_now().await;
            continue;
        }
        room.take(&retained);
        let Some(command) = link.add_to_queue(retained) else {
            return;
        };
        let proposal = Proposal {
            command,
            // The next connection of the client may already be in the log.
            connection: None,
            waiter: Waiter::None,
        };
        if !home.submit_with(Box::new(proposal)).await {
            tracing::warn!(
                client = %link.client_id,
                shard = home.name,
                "The shard takes no commands: the retained messages that were not sent yet are lost"
            );
            return;
        }
    }
    if scans.are_postponed() {
        tracing::warn!(
            client = %link.client_id,
            "No replica of a shard answers: the retained messages that were not sent yet are lost"
        );
    }
}
