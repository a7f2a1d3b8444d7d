//! The load of the nodes and of the shards, with the advice, for operators.

use meridian_proto::NodeId;
use serde::Serialize;
use utoipa::ToSchema;

use super::advice::{AdviceFacts, ScaleAdvice, advise};
use super::layout::{Layout, LayoutShard};
use super::reading::{LoadReading, read};
use crate::balanced::is_balanced;
use crate::copies::Copies;
use crate::member::Member;

/// The load of a cluster, and the steps that would let it carry more.
#[derive(Debug, Serialize, ToSchema)]
pub struct ClusterLoad {
    /// Whether the cluster moves shards by their load: some node has the role `share`, and
    /// `cluster.balance` of the called node is not off.
    balancing: bool,
    /// Whether all nodes are ready, each shard is at its place, and no move would help.
    even: bool,
    /// The nodes that do not stand by, each with the shards that it is to have.
    nodes: Vec<NodeLoad>,
    shards: Vec<ShardLoad>,
    /// The first one says what one more node would bring.
    advice: Vec<ScaleAdvice>,
}

#[derive(Debug, Serialize, ToSchema)]
struct NodeLoad {
    #[schema(value_type = u64)]
    id: NodeId,
    copies: Copies,
    /// Number of the shards that it stores.
    replicas: usize,
    /// The devices in these shards.
    devices: u64,
    /// Its work for shards, in percent of the average node's. Connections do not count. Null while
    /// the load of some shard is not known.
    #[schema(required)]
    work_percent: Option<u64>,
}

/// The rates are means of up to a minute. They are null until the leader has measured them.
#[derive(Debug, Serialize, ToSchema)]
struct ShardLoad {
    shard: String,
    /// Positions that devices have sent, also those that are in no log.
    #[schema(required)]
    fixes_per_s: Option<f64>,
    /// Growth of the log.
    #[schema(required)]
    bytes_per_s: Option<f64>,
    /// Whether the balance has chosen its voters or its leader.
    balanced: bool,
}

/// Asks all nodes for their load. The returned function computes the answer, which is long work in
/// a cluster with thousands of shards.
pub async fn cluster_load(node: &Member) -> impl FnOnce() -> ClusterLoad + Send + use<> {
    let reading = read(node).await;
    let shards = Vec::from_iter(reading.layout.shards.iter().map(|shard| {
        let (load, meta) = (&shard.load, node.meta.lock());
        let is_measured = !reading.unmeasured.contains(&load.shard);
        ShardLoad {
            shard: load.shard.clone(),
            fixes_per_s: is_measured.then_some(load.fixes_per_s),
            bytes_per_s: is_measured.then_some(load.bytes_per_s),
            balanced: node.placer.balanced(&meta, &load.shard).is_some(),
        }
    }));
    let balancing = node.balance.interval.is_some() && is_balanced(&node.meta.lock());
    let storing = reading.layout.nodes.iter();
    let storing = storing
        .filter(|node| node.copies != Copies::Sessions)
        .count();
    let facts = AdviceFacts {
        lacks_replicas: node.is_alone() || storing < node.agreed.settings().replication,
        is_measured: reading.unmeasured.is_empty(),
        may_divide: (node.tracking.geo).devices_share_regions(&node.regions.sharding.roots),
    };
    move || {
        let LoadReading {
            layout, is_calm, ..
        } = reading;
        ClusterLoad {
            balancing,
            even: is_calm && layout.next_move().is_none(),
            nodes: node_loads(&layout, facts.is_measured),
            shards,
            advice: advise(&layout, facts),
        }
    }
}

fn node_loads(layout: &Layout, is_measured: bool) -> Vec<NodeLoad> {
    let work = layout.work();
    let (all, count) = (work.iter().sum::<u64>().max(1), work.len() as u64);
    let devices = |shard: &LayoutShard| shard.load.devices;
    let nodes = layout.nodes.iter().enumerate();
    let loads = nodes.map(|(at, node)| NodeLoad {
        id: node.id,
        copies: node.copies,
        replicas: layout.stored(at).count(),
        devices: layout.stored(at).map(devices).sum(),
        work_percent: is_measured.then(|| (100 * work[at] * count + all / 2) / all),
    });
    loads.collect()
}
