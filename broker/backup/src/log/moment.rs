//! Finds a moment at which a restoration can end, and the time up to which it lacks nothing.
//!
//! `replicas ─► **moment** ─► sender`. A replica may lag by seconds, so the time at which it is
//! read says nothing about the acknowledged changes. Only the leaders know these.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::shards::StateSource;
use meridian_node::node::Node;
use meridian_raft::{Storage, last_applied};
use meridian_shard::{META_GROUP, fences_revision};
use tokio::runtime::Handle;

use super::object::{ConfirmedTime, ConsistentPoint};
use crate::entry_id::{LastEntries, last_entries};
use crate::progress::{ShardSources, contents};

/// How long a moment waits for the leaders.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// One search for a new moment.
#[derive(Clone)]
pub(super) struct MomentSearch {
    pub(super) node: Arc<Node>,
    pub(super) storage: Storage,
    /// The entries of the last moment.
    pub(super) before: LastEntries,
    /// The shards that a restoration knows without further entries.
    pub(super) settled: BTreeSet<String>,
}

impl MomentSearch {
    /// The present moment, if it differs from the last one.
    pub(super) async fn changed(&self) -> Option<ConsistentPoint> {
        let of = self.clone();
        let found = runtime::blocking(move || read(&of.node, &of.storage, of.before, &of.settled));
        // A shard may have been deleted meanwhile.
        let found = found.await.inspect_err(|error| {
            tracing::debug!(%error, "Could not read the progress of the shards");
        });
        found
            .ok()?
            .filter(|moment| moment.last_entries != self.before)
    }

    /// The same, after the replicas have caught up with their leaders.
    pub(super) async fn confirmed(&self) -> Option<ConsistentPoint> {
        let node = &*self.node;
        let before_ms = node.cluster.tracking.dispatch.clocks.now_ms();
        let shards = join_all(node.shards.iter().map(|shard| async move {
            let is_confirmed = shard.leader.node().is_some()
                && node.shards.catch_up_with(shard, CONFIRMATION_TIMEOUT).await;
            // The moment may be read from another node than the one that has just answered.
            (
                &shard.name,
                is_confirmed.then(|| shard.acknowledged_index()),
            )
        }));
        let meta = runtime::timeout(CONFIRMATION_TIMEOUT, node.cluster.meta.catch_up());
        let (shards, meta) = tokio::join!(shards, meta);
        let mut moment = self.changed().await?;
        let mut except = BTreeSet::new();
        if !matches!(meta, Ok(true)) {
            except.insert(META_GROUP.to_owned());
        }
        for (name, needed) in shards {
            let last = moment.last_entries.get(name).map(|last| last.index);
            if needed.is_none() || last < needed {
                except.insert(name.clone());
            }
        }
        moment.confirmed = Some(ConfirmedTime { before_ms, except });
        Some(moment)
    }
}

/// The present moment; `None` while the states on this node do not fit together. As in a backup,
/// the meta group comes last and has all fences of the shards. A shard whose source does not answer
/// stays where it was in the moment `before`, or is left out if it is `settled`. Blocks.
fn read(
    node: &Node,
    storage: &Storage,
    mut before: LastEntries,
    settled: &BTreeSet<String>,
) -> io::Result<Option<ConsistentPoint>> {
    let sources = ShardSources::of(&node.shards);
    let Some(mut entries) = last_applied(storage, &sources.own)? else {
        return Ok(None);
    };
    let own = contents(&node.shards, &sources.own).map_err(io::Error::other)?;
    let mut fences = own.fences_revision;
    for other in Handle::current().block_on(sources.progress_of_others(&node.shards)) {
        fences = fences.max(other.fences_revision);
        entries.extend(other.last_entries);
    }
    let has_fences = fences <= fences_revision(&StateSource(&storage.reader(META_GROUP)));
    let meta = &[META_GROUP.to_owned()];
    let Some(of_meta) = last_applied(storage, meta)? else {
        return Ok(None);
    };
    entries.extend(of_meta);
    before.retain(|name, _| node.shards.named(name).is_some());
    before.extend(last_entries(entries));
    let meta = node.cluster.meta.lock();
    let has_shards = (meta.regions())
        .all(|region| before.contains_key(&region.name) || settled.contains(&region.name));
    drop(meta);
    Ok((has_fences && has_shards).then(|| ConsistentPoint {
        at_ms: node.cluster.tracking.dispatch.clocks.now_ms(),
        last_entries: before,
        confirmed: None,
    }))
}
