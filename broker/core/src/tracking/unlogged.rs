//! Takes the messages that another node has sent without a log.
//!
//! `peers ─► **unlogged** ─► last positions, relayed fixes, dispatch`.

use std::sync::Arc;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, fix_from_log};

use super::Tracking;
use crate::router::RoutedMessage;
use crate::shards::Shard;

impl Tracking {
    /// Delivers a message that is in no log. If it has fixes that the leader has suppressed, they
    /// become the last position of the device on this replica.
    pub fn take_unlogged(&self, live: &v1::Live) {
        let message = live.message.as_ref().and_then(RoutedMessage::from_message);
        let seen = live.seen.as_ref();
        let seen = seen.and_then(|seen| Some((seen, self.shards.named(&seen.shard)?)));
        if let Some((seen, shard)) = seen {
            let mut state = shard.state.lock();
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
        let Some(first) = shard.relayed.add((fix, behind), runtime::now(), deliver) else {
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
