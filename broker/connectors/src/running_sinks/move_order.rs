//! Keeps the order of a topic in a sink when its region gets a shard of its own.
//!
//! `former shards, up to the seal ─► **move order** ─► new shard`. Different nodes may write these
//! shards, and some destinations tell a cursor only to its writer. So the writer of a former shard
//! logs the last seal that the sink has passed, as a further cursor.

use std::sync::Arc;

use meridian_core::agreed::LogVersion;
use meridian_core::shards::{Shard, Shards};
use meridian_node::node::Node;
use meridian_sinks::{Cursors, DestinationScope, Pipeline};

use super::cursors::SinkCursors;

/// The name of the further cursor. No sink has such a name.
fn seal_cursor(sink: &str) -> String {
    format!("{sink}#seal")
}

fn former_shards<'a>(shards: &'a Shards, shard: &Shard) -> Vec<&'a Shard> {
    let sources = shards.map().sources(shard.index);
    Vec::from_iter(sources.into_iter().map(|source| shards.get(source)))
}

/// A former shard with events that `sink` must write before those of `shard`. `own` has the cursors
/// of all shards that this node writes.
pub(super) fn awaited_shard<'a>(
    node: &'a Node,
    (sink, scope): (&str, DestinationScope),
    shard: &Shard,
    own: &Cursors,
) -> Option<&'a Shard> {
    // A leader of release 0.3 logs no seal.
    let others_tell = scope == DestinationScope::Shared
        && node.cluster.tracking.log_format.writes(LogVersion::V7);
    let awaited = |former: &'a Shard| {
        let outline = former.outline();
        let logged = || others_tell.then(|| outline.sink_cursor(&seal_cursor(sink)).unwrap_or(0));
        let passed = own.get(&former.name).copied().or_else(logged);
        let seal = outline.sealed_at(&shard.name);
        drop(outline);
        match passed {
            Some(passed) if seal.is_none_or(|seal| passed < seal.0) => Some(former),
            // The sink has begun that shard, and so has passed the shards before it.
            Some(1..) => None,
            _ => awaited_shard(node, (sink, scope), former, own),
        }
    };
    let former = former_shards(&node.shards, shard);
    // A region that is lost must not stop the events of another one.
    (former.into_iter().filter(|former| !former.is_down())).find_map(awaited)
}

/// Logs the seals that a sink with a shared destination has passed on this node.
pub(super) fn log_passed_seals(shards: &Shards, sink: &Pipeline, cursors: &Arc<SinkCursors>) {
    let name = seal_cursor(&sink.name());
    for shard in shards.iter() {
        for former in former_shards(shards, shard) {
            let (passed, outline) = (sink.cursor(&former.name), former.outline());
            let (seal, logged) = (outline.sealed_at(&shard.name), outline.sink_cursor(&name));
            drop(outline);
            if let Some(seal) = seal.filter(|seal| seal.0 <= passed && seal.0 > logged.unwrap_or(0))
            {
                let next = Cursors::from([(former.name.clone(), seal.0)]);
                cursors.of(&name).confirmed(&next);
            }
        }
    }
}
