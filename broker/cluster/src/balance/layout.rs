//! The nodes and the shards of a cluster as plain values, and the work of each node.
//!
//! Work is counted in fixes a second. A logged fix costs a replica about as much as the rest of its
//! way costs the leader, so each of the two counts 1.

use meridian_proto::NodeId;

use crate::copies::Copies;
use crate::load::LeaderLoad;

/// Bytes of a fix in the log.
const FIX_BYTES: f64 = 250.0;
/// So many stored devices count like one fix a second, for their memory.
const DEVICES_PER_FIX: u64 = 100;
/// The work for a shard without load, as a replica and as its leader. It evens out the numbers of
/// replicas, and keeps the chance of a few fixes from moving one.
const IDLE_REPLICA_WORK: u64 = 10;
const IDLE_LEADER_WORK: u64 = 2;

/// A node that serves clients.
#[derive(Debug, Clone)]
pub(super) struct LayoutNode {
    pub(super) id: NodeId,
    pub(super) zone: String,
    pub(super) copies: Copies,
    /// Whether the majority of a group may depend on it.
    pub(super) is_accepted: bool,
    /// Whether it may get more work: it is ready, is not drained, and has a good disk.
    pub(super) is_fit: bool,
}

/// A shard at its intended place. Nodes are named by their index in [`Layout::nodes`].
#[derive(Debug, Clone)]
pub(super) struct LayoutShard {
    pub(super) load: LeaderLoad,
    pub(super) voters: Vec<usize>,
    pub(super) leader: usize,
    /// Whether it has sessions, so that each node stores it.
    pub(super) is_everywhere: bool,
    /// Whether it must stay where it is.
    pub(super) is_fixed: bool,
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub(super) struct Layout {
    pub(super) nodes: Vec<LayoutNode>,
    pub(super) shards: Vec<LayoutShard>,
}

impl LayoutShard {
    /// The work of each node that stores the shard.
    pub(super) fn replica_work(&self) -> u64 {
        let logged = (self.load.bytes_per_s / FIX_BYTES) as u64;
        IDLE_REPLICA_WORK + logged + self.load.devices / DEVICES_PER_FIX
    }

    /// The further work of its leader.
    pub(super) fn leader_work(&self) -> u64 {
        IDLE_LEADER_WORK + self.load.fixes_per_s as u64
    }
}

impl Layout {
    /// Whether `node` stores a shard also without a vote in it.
    pub(super) fn always_stores(&self, node: usize, shard: &LayoutShard) -> bool {
        shard.is_everywhere || self.nodes[node].copies == Copies::All
    }

    /// The shards that `node` stores.
    pub(super) fn stored(&self, node: usize) -> impl Iterator<Item = &LayoutShard> {
        let shards = self.shards.iter();
        shards.filter(move |shard| self.always_stores(node, shard) || shard.voters.contains(&node))
    }

    /// The work of each node.
    pub(super) fn work(&self) -> Vec<u64> {
        let stored = |node: usize| self.stored(node).map(LayoutShard::replica_work).sum();
        let mut work: Vec<u64> = (0..self.nodes.len()).map(stored).collect();
        for shard in &self.shards {
            work[shard.leader] += shard.leader_work();
        }
        work
    }

    /// The work of the busiest node.
    pub(super) fn most_work(&self) -> u64 {
        self.work().into_iter().max().unwrap_or(0)
    }
}

#[cfg(test)]
impl Layout {
    /// A node with `share` in each of `zones`. Each shard has its fixes a second, which are all
    /// logged, and its voters, of which the first one leads.
    pub(super) fn of(zones: &[&str], shards: &[(u32, &[usize])]) -> Self {
        let node = |(id, zone): (u64, &&str)| LayoutNode {
            id: NodeId(id),
            zone: (*zone).to_owned(),
            copies: Copies::Share,
            is_accepted: true,
            is_fit: true,
        };
        let shard = |(number, (fixes, voters)): (usize, &(u32, &[usize]))| LayoutShard {
            load: LeaderLoad {
                shard: format!("r{number}"),
                fixes_per_s: f64::from(*fixes),
                bytes_per_s: f64::from(*fixes) * FIX_BYTES,
                devices: u64::from(*fixes) * 10,
                ..LeaderLoad::default()
            },
            voters: voters.to_vec(),
            leader: voters[0],
            is_everywhere: false,
            is_fixed: false,
        };
        Layout {
            nodes: (1..).zip(zones).map(node).collect(),
            shards: shards.iter().enumerate().map(shard).collect(),
        }
    }
}
