//! The operators of a light run. They change the roles of nodes, and place shards.

use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt as _;
use meridian_cluster::change_copies;
use meridian_cluster::copies::{Copies, copies_of};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_shard::log;

use super::rng;
use crate::clients::Environment;
use crate::cluster::Cluster;
use crate::defect::Defect;
use crate::layout::SESSIONS_NODE;
use crate::sim::{CLIENTS, MS, SECOND};

/// An operator gives up after so many attempts. The cluster refuses some changes for good.
const ATTEMPTS_MAX: usize = 4;

/// A change that an operator makes.
#[derive(Debug, Clone)]
enum Change {
    Role(u64, Copies),
    /// A group and its voters. The first one is to lead.
    Voters(String, Vec<u64>),
}

/// Starts the operators.
pub(super) fn start(environment: &Environment) {
    let (sim, environment) = (&environment.cluster.sim, environment.clone());
    match environment.cluster.plan.provoked() {
        None => sim.spawn(CLIENTS, change_at_random(environment).boxed()),
        Some(Defect::DropsTooEarly | Defect::ForgetsRemoval) => {
            sim.spawn(CLIENTS, move_away_and_back(environment).boxed());
        }
        Some(_) => {}
    }
}

/// Makes some changes until the faults end. In a cluster of full nodes, the first ones make nodes
/// light.
async fn change_at_random(environment: Environment) {
    let (cluster, mut rng) = (&environment.cluster, rng(&environment, "mover"));
    let name = "the operator that moves replicas".to_owned();
    environment.history.lock().unfinished.insert(name.clone());
    let is_full = |id: &u64| cluster.layout.role(*id) == Copies::All;
    let converted = match cluster.ids.iter().all(is_full) {
        true => &cluster.ids[rng.usize(..3)..],
        false => &[],
    };
    cluster.sim.sleep_until(2 * SECOND).await;
    for &id in converted {
        make(cluster, &Change::Role(id, Copies::Share), &mut rng).await;
    }
    let pause_max = rng.u64(SECOND..8 * SECOND);
    loop {
        cluster.sim.sleep(rng.u64(..pause_max)).await;
        if cluster.sim.now() >= environment.times.heal_from {
            break;
        }
        make(cluster, &draw(cluster, &mut rng), &mut rng).await;
    }
    environment.history.lock().unfinished.remove(&name);
}

fn draw(cluster: &Cluster, rng: &mut Rng) -> Change {
    let regions = &cluster.layout.sharding.regions;
    if regions.is_empty() || rng.bool() {
        let roles = [Copies::All, Copies::Share, Copies::Sessions];
        return Change::Role(cluster.any_node(rng), roles[rng.usize(..roles.len())]);
    }
    let mut voters = cluster.ids.to_vec();
    rng.shuffle(&mut voters);
    voters.truncate(cluster.layout.replication());
    Change::Voters(regions[rng.usize(..regions.len())].clone(), voters)
}

/// Moves the replica of a region's founder to another node, and back when it is deleted.
async fn move_away_and_back(environment: Environment) {
    let (cluster, mut rng) = (&environment.cluster, rng(&environment, "mover"));
    let region = &cluster.layout.sharding.regions[0];
    let first = cluster.layout.first_voters(region);
    let founder = first[0];
    let is_free = |id: &u64| !first.contains(id) && *id != SESSIONS_NODE;
    let new = cluster.others(founder).find(is_free);
    let new = new.expect("four nodes can vote");
    if cluster.plan.defect() == Some(Defect::DropsTooEarly) {
        cluster.network.feign_member(region, new);
    }
    let away = Change::Voters(region.clone(), [&first[1..], &[new]].concat());
    cluster.sim.sleep_until(environment.times.faults_from).await;
    make(cluster, &away, &mut rng).await;
    let has_replica = || {
        let statuses = cluster.groups()[region].statuses();
        !cluster.is_up(founder) || statuses.iter().any(|status| status.node == founder)
    };
    while has_replica() {
        cluster.sim.sleep(100 * MS).await;
    }
    if cluster.sim.now() < environment.times.heal_from {
        make(cluster, &Change::Voters(region.clone(), first), &mut rng).await;
    }
}

/// Asks one node after the other for `change`, until one of them shows it.
async fn make(cluster: &Cluster, change: &Change, rng: &mut Rng) {
    for _ in 0..ATTEMPTS_MAX {
        let id = cluster.any_node(rng);
        if let Some(node) = cluster.node(id) {
            let event = || format!("an operator asks node {id} for {change:?}");
            cluster.sim.record(event);
            // The task belongs to the node, so a crash ends it.
            cluster.sim.spawn(id, request(node, change.clone()).boxed());
        }
        cluster.sim.sleep(300 * MS).await;
        if cluster.node(id).is_some_and(|node| shows(&node, change)) {
            return;
        }
    }
}

async fn request(node: Arc<Node>, change: Change) {
    // The meta group shows whether it worked.
    match change {
        Change::Role(id, copies) => drop(change_copies(&node.cluster, NodeId(id), copies).await),
        Change::Voters(group, voters) => {
            let entry = log::MetaEntry {
                place: Some(log::Placement {
                    group,
                    leader: voters[0],
                    voters,
                }),
                ..Default::default()
            };
            let _result = node.cluster.meta.change(entry).await;
        }
    }
}

fn shows(node: &Node, change: &Change) -> bool {
    let meta = node.cluster.meta.lock();
    match change {
        Change::Role(id, copies) => copies_of(&meta, NodeId(*id)) == *copies,
        Change::Voters(group, voters) => {
            let placement = meta.placement(group);
            placement.is_some_and(|placement| placement.voters == *voters)
        }
    }
}
