//! Faults that wait for the moment, or look for the node, at which they provoke a defect.

use std::sync::Arc;

use meridian_mqtt::packet::QoS;

use super::{crash, disturb, isolate};
use crate::cluster::{Cluster, Times};
use crate::history::{Published, Shared};
use crate::layout::SESSIONS_NODE;
use crate::sim::{MS, SECOND};
use crate::workload::WILL_CLIENTS;

/// Restarts a node whenever it has flushed a state of which the provoked defect would forget a
/// part. Some parts exist for milliseconds only, so a crash at a random time seldom meets them.
pub(super) async fn restart_exposed(cluster: &Arc<Cluster>, history: &Shared, times: Times) {
    let (sim, mut rng) = (&cluster.sim, cluster.sim.rng("restarts"));
    while sim.now() < times.heal_from {
        let node = cluster.any_node(&mut rng);
        if (cluster.groups().values()).any(|group| group.is_exposed(node)) {
            let until = (sim.now() + 50 * MS).min(times.heal_from);
            disturb(cluster, history, until);
            crash(cluster, node, until);
            sim.sleep(2 * SECOND).await;
        }
        sim.sleep(5 * MS).await;
    }
}

/// Advances the wall clock of one node again and again, by more than the expiry of a session. That
/// node leads the shard with the session of a client that comes and goes.
pub(super) async fn advance_clock_of_leader(cluster: &Cluster, times: Times) {
    let leads = |id: &u64| {
        cluster.node(*id).is_some_and(|node| {
            let home = node.shards.map().of_client(WILL_CLIENTS[0]);
            let mut shards = node.shards.iter();
            shards.any(|shard| shard.index == home && shard.group.is_leader())
        })
    };
    let mut wrong = None;
    while cluster.sim.now() < times.heal_from {
        // The others can outvote one wrong clock only.
        wrong = wrong.or_else(|| cluster.ids.iter().copied().find(leads));
        if let Some(node) = wrong {
            cluster.sim.jump(node, 60_000);
        }
        cluster.sim.sleep(500 * MS).await;
    }
}

/// Isolates a node that has just got a QoS 2 message, until the faults end. The publisher completes
/// the message at another node meanwhile, and the command of the first node comes late.
pub(super) async fn delay_command(cluster: &Arc<Cluster>, history: &Shared, times: Times) {
    let sim = &cluster.sim;
    while sim.now() < times.heal_from {
        let since = sim.now();
        sim.sleep(MS / 2).await;
        let is_new = |one: &&Published| one.qos == QoS::ExactlyOnce && one.sent >= since;
        let node = (history.lock().published.values().find(is_new)).map(|one| one.node);
        if let Some(node) = node {
            disturb(cluster, history, times.heal_from);
            isolate(cluster, node, times.heal_from);
            return;
        }
    }
}

/// Pauses the node from which the node without replicas reads a region, again and again.
pub(super) async fn fail_sources(cluster: &Cluster, history: &Shared, times: Times) {
    let (sim, region) = (&cluster.sim, &cluster.layout.sharding.regions[0]);
    while sim.now() < times.heal_from {
        let node = cluster.node(SESSIONS_NODE);
        if let Some(source) = node.and_then(|node| node.shards.named(region)?.remote.source()) {
            let until = (sim.now() + 2500 * MS).min(times.heal_from);
            sim.record(|| format!("the source of {region}, node {source}, pauses"));
            disturb(cluster, history, until);
            sim.stop(source.0, until);
        }
        sim.sleep(4 * SECOND).await;
    }
}

/// Lets the events of a region come late to the nodes without a replica, as from busy sources.
pub(super) fn delay_events(cluster: &Cluster) {
    let region = &cluster.layout.sharding.regions[0];
    cluster.network.delay_events(region, 500 * MS);
}
