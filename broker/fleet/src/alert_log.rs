//! The reading of alerts from the event logs, which the sinks `push` and `notifications` share.

use std::time::Duration;

use meridian_node::node::Node;
use meridian_sinks::{CursorStore, Cursors, EventRecord, SinkError};

/// The offsets at which a sink continues in these shards. `taken` are the cursors that this node
/// has reached, which may be ahead of the stored ones.
pub(crate) fn open(
    node: &Node,
    store: &dyn CursorStore,
    taken: &Cursors,
    shards: &[String],
) -> Result<Cursors, SinkError> {
    let stored = store.read(shards)?;
    let cursor = |name: &String| {
        let known = stored.get(name).max(taken.get(name)).copied();
        // A new sink has missed nothing.
        let first = || {
            let shard = node.shards.named(name);
            shard.map_or(0, |shard| shard.outline().first_offset().0)
        };
        (name.clone(), known.unwrap_or_else(first))
    };
    Ok(shards.iter().map(cursor).collect())
}

/// The time since an event was logged, by the clock of its log, which may differ from the one of
/// this machine. `None` if its shard is gone.
pub(crate) fn age(node: &Node, record: &EventRecord) -> Option<Duration> {
    let now_ms = node.shards.named(&record.shard)?.leader.log_ms();
    let age_ms = u64::try_from(now_ms - record.at_ms).unwrap_or_default();
    Some(Duration::from_millis(age_ms))
}
