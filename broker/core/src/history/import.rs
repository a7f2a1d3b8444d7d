//! Copies the events that a shard had before its history began.

use meridian_shard::DeviceKeys;
use meridian_shard::history::EventImport;
use meridian_shard::{Offset, Reply, log};

use super::{POLL_INTERVAL, next_round};
use crate::shards::Shard;

/// Events that one command copies.
const EVENTS_MAX: u64 = 2_000;

/// Returns when the history has all of them.
pub(super) async fn run(shard: &Shard) {
    let mut import = EventImport::default();
    next_round(shard, POLL_INTERVAL).await;
    loop {
        let (history, first, keys, erasures) = {
            let state = shard.state.lock();
            let keys = DeviceKeys::of(state.settings());
            (
                state.history().unwrap_or_default(),
                state.first_offset(),
                keys,
                state.erasures(),
            )
        };
        if history.import_next >= history.import_end {
            return;
        }
        let from = history.import_next.max(first.0).min(history.import_end - 1);
        let count = EVENTS_MAX.min(history.import_end - from);
        let is_copied = match shard.events(Offset(from), count as usize) {
            Ok(mut events) if !events.is_empty() || from < first.0 => {
                events.retain(|(offset, _)| offset.0 < history.import_end);
                // Some may have been deleted since.
                let from = events.first().map_or(from, |(first, _)| first.0);
                let upto = events
                    .last()
                    .map_or(history.import_end, |(last, _)| last.0 + 1);
                let events = events.iter().map(|(_, event)| &**event);
                let change = import.command((from..upto, events), keys, erasures);
                let reply = shard
                    .propose(log::command::Body::ChangeHistory(change))
                    .await;
                matches!(reply, Ok(Reply::Done))
            }
            Ok(_) => false,
            Err(error) => {
                tracing::error!(shard = shard.name, %error, "Could not read the event log");
                false
            }
        };
        if !is_copied {
            import = EventImport::default();
            next_round(shard, POLL_INTERVAL).await;
        }
    }
}
