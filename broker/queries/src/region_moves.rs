//! Tells a read of several shards whether a region has moved between them meanwhile.
//!
//! `read ─► **region moves** ─► the same read again`. From the seal of a region until this node
//! routes to its new shard, a device of the region is in the answer of no shard, or of two.

use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::router::ShardIndex;
use meridian_core::shards::Shard;
use meridian_node::node::Node;

use crate::gaps;
use crate::questions::QueryFailure;

/// Maximum wait of a read for moves. It outlasts their wait for a slow node, and an election.
const MOVE_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The moves that may disturb one read.
pub(crate) struct MoveWatch {
    /// Number of shards in the map when the read began.
    known: usize,
    /// Those of them to which this node did not route yet.
    unrouted: Vec<ShardIndex>,
    /// Set at the first wait.
    deadline: Option<Instant>,
}

/// The effect of moves on a read.
pub(crate) enum MoveEffect<'a> {
    None,
    /// They have ended, and the read must be repeated.
    Outdated,
    /// The read lacks the devices that are on their way to or from these shards.
    Lacks(Vec<&'a Shard>),
}

impl MoveWatch {
    /// Call it before the read chooses its shards.
    pub(crate) fn begin(node: &Node) -> Self {
        let map = node.shards.map();
        MoveWatch {
            known: map.names().len(),
            unrouted: map.unrouted().collect(),
            deadline: None,
        }
    }

    /// Call it after the read. Returns false if the read must be repeated. The rule for [`gaps`]
    /// decides which moves matter, and whether the read may lack one that does not end.
    pub(crate) async fn accepts_read(&mut self, node: &Node) -> Result<bool, QueryFailure> {
        match self.effect(node, &gaps::is_needed).await {
            MoveEffect::None => Ok(true),
            MoveEffect::Outdated => Ok(false),
            MoveEffect::Lacks(shards) => {
                (shards.iter()).try_for_each(|shard| gaps::leave_out(&shard.name))?;
                Ok(true)
            }
        }
    }

    /// Call it after the read. Waits for the moves that have begun to the shards that it `needs`.
    #[runtime::boxed_future]
    pub(crate) async fn effect<'a>(
        &mut self,
        node: &'a Node,
        needs: &(dyn Fn(&Node, &Shard) -> bool + Sync),
    ) -> MoveEffect<'a> {
        let mut moving = Vec::new();
        let deadline = self.deadline.unwrap_or(runtime::now() + MOVE_TIMEOUT);
        let early = || {
            let shards = node.shards.iter();
            shards.filter(|shard| is_ahead_of_map(node, shard) && needs(node, shard))
        };
        if !runtime::poll_until(deadline, POLL_INTERVAL, || early().next().is_none()).await {
            return MoveEffect::Lacks(early().collect());
        }
        for shard in node.shards.iter() {
            let is_new = shard.index.at() >= self.known || self.unrouted.contains(&shard.index);
            if is_new && needs(node, shard) && has_begun(node, shard).await {
                moving.push(shard);
            }
        }
        if moving.is_empty() {
            return MoveEffect::None;
        }
        let is_awaited = |shard: &&Shard| !is_routed(node, shard) && !shard.is_down();
        runtime::poll_until(deadline, POLL_INTERVAL, || !moving.iter().any(is_awaited)).await;
        if !moving.iter().any(|shard| is_routed(node, shard)) {
            return MoveEffect::Lacks(moving);
        }
        *self = MoveWatch {
            deadline: Some(deadline),
            ..MoveWatch::begin(node)
        };
        MoveEffect::Outdated
    }
}

/// Whether this node sends the topics of a region to its `shard`.
pub(crate) fn is_routed(node: &Node, shard: &Shard) -> bool {
    let map = node.shards.map();
    shard.index.at() < map.names().len() && map.unrouted().all(|index| index != shard.index)
}

/// Whether `shard` has sealed a region whose shard this node has not opened yet. A node that was
/// away may apply the logs in this order.
fn is_ahead_of_map(node: &Node, shard: &Shard) -> bool {
    let sealed = shard.outline().last_sealed_region();
    sealed.is_some_and(|region| node.shards.map().place_of(&region).is_none())
}

/// Whether a former shard may have sealed the region of `shard`. Until then, it has all of it.
async fn has_begun(node: &Node, shard: &Shard) -> bool {
    if is_routed(node, shard) {
        return true;
    }
    let sources = node.shards.map().sources(shard.index);
    for source in sources.into_iter().map(|source| node.shards.get(source)) {
        // The read has left out a missing shard as a whole.
        if !source.is_missing() {
            let sealed = meridian_cluster::has_sealed(&node.shards, source, &shard.name).await;
            if sealed.unwrap_or(true) {
                return true;
            }
        }
    }
    false
}
