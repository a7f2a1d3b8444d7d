//! Takes the messages that another node has sent without a log.
//!
//! `peers ─► **unlogged** ─► last positions, relayed fixes, dispatch`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, fix_from_log};

use super::Tracking;
use crate::router::RoutedMessage;
use crate::shards::{EventSelection, Shard};

/// Longest wait of a fix for the replica. One that lags further delivers such fixes out of order.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(100);
/// The same without a replica: enough to notice the loss of a source, and to ask another one.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(5);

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
            (Some(fix), Some((seen, shard))) => self.relay(shard, fix, Offset(seen.next_offset)),
            (Some(message), None) => self.dispatch.relayed(&message),
            (None, _) => {}
        }
    }

    /// Delivers a fix when the events of `shard` below `behind` are delivered.
    fn relay(&self, shard: &Shard, fix: RoutedMessage, behind: Offset) {
        let deliver = |fix: &RoutedMessage| self.dispatch.relayed(fix);
        let timeout = if shard.has_replica() {
            REPLICA_TIMEOUT
        } else {
            let level = fix.topic.levels().next().unwrap_or_default();
            if !shard.may_follow(EventSelection::messages_below(level)) {
                return deliver(&fix);
            }
            shard.expect_events(behind);
            SOURCE_TIMEOUT
        };
        let wait = (runtime::now(), timeout);
        let Some(first) = shard.relayed.add((fix, behind), wait, deliver) else {
            return;
        };
        let (fixes, dispatch) = (Arc::clone(&shard.relayed), Arc::clone(&self.dispatch));
        runtime::spawn(async move {
            let mut next = Some(first);
            while let Some(until) = next {
                runtime::sleep_until(until).await;
                next = fixes.expire(runtime::now(), |fix| dispatch.relayed(fix));
            }
        });
    }
}
