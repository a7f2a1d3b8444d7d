//! Delivers the messages that are in no log, behind the events that came before them.
//!
//! `peers, publishers ─► **unlogged** ─► last positions, relayed, dispatch`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, fix_from_log};

use super::Tracking;
use crate::router::RoutedMessage;
use crate::session::MessageSource;
use crate::shards::{EventSelection, Shard};

/// Longest wait of a message for the events before it: enough to elect a leader, or to notice the
/// loss of a source and to ask another one.
const EVENTS_TIMEOUT: Duration = Duration::from_secs(5);

impl Tracking {
    /// Delivers a message that is in no log. If it has fixes that the leader has suppressed, they
    /// become the last position of the device on this replica.
    pub fn take_unlogged(&self, live: &v1::Live) {
        let message = live.message.as_ref().and_then(RoutedMessage::from_message);
        let seen = live.seen.as_ref();
        let seen = seen.and_then(|seen| Some((seen, self.shards.named(&seen.shard)?)));
        if let Some((seen, shard)) = seen
            && let Some(mut state) = shard.replica()
        {
            for fix in seen.fixes.iter().filter_map(fix_from_log) {
                state.update_last_seen(&seen.device, &seen.region, &fix);
            }
        }
        match (message, seen) {
            (Some(message), Some((seen, shard))) => {
                self.relay(
                    shard,
                    message,
                    MessageSource::Relayed,
                    Offset(seen.next_offset),
                );
            }
            (Some(message), None) => self.dispatch.relayed(&message, MessageSource::Relayed),
            (None, _) => {}
        }
    }

    /// Sends a message of QoS 0 to its subscribers on all nodes. It follows the messages in `shard`
    /// that this node has acknowledged.
    pub(crate) fn send_behind_events(&self, shard: &Shard, message: &RoutedMessage) {
        let behind = shard.acknowledged_end();
        let seen = v1::Seen {
            shard: shard.name.clone(),
            next_offset: behind.0,
            ..Default::default()
        };
        self.dispatch.peers.live(message, Some((shard.index, seen)));
        if shard.tail.head() >= behind && shard.relayed.is_empty() {
            self.dispatch.here(message);
        } else {
            // Copied, so that the waiting message does not keep the whole receive buffer alive.
            self.relay(shard, message.detach(), MessageSource::Direct, behind);
        }
    }

    /// Delivers a message when the events of `shard` below `behind` are delivered.
    fn relay(&self, shard: &Shard, message: RoutedMessage, source: MessageSource, behind: Offset) {
        let deliver = |message: &RoutedMessage, source| self.dispatch.relayed(message, source);
        if !shard.has_replica() {
            let level = message.topic.levels().next().unwrap_or_default();
            if !shard.may_follow(EventSelection::messages_below(level)) {
                return deliver(&message, source);
            }
            shard.expect_events(behind);
        }
        // A replica without a majority learns of no further event, and QoS 0 goes on without it.
        let timeout = match shard.has_replica() && shard.is_down() {
            true => Duration::ZERO,
            false => EVENTS_TIMEOUT,
        };
        let wait = (runtime::now(), timeout);
        let Some(first) = shard.relayed.add((message, source, behind), wait, deliver) else {
            return;
        };
        let (waiting, dispatch) = (Arc::clone(&shard.relayed), Arc::clone(&self.dispatch));
        runtime::spawn(async move {
            let mut next = Some(first);
            while let Some(until) = next {
                runtime::sleep_until(until).await;
                next = waiting.expire(runtime::now(), |message, source| {
                    dispatch.relayed(message, source)
                });
            }
        });
    }
}
