//! Devices that send faster than the log commits.

use std::sync::Arc;

use futures::FutureExt as _;
use meridian_mqtt::packet::QoS;
use meridian_proto::v1::EnrichedPosition;
use meridian_shard::log::{self, event};
use meridian_simulation::clients::{
    Client, Environment, Publisher, Traffic, connect_packet, publish_packet,
};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::layout::THREE_NODES;
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, SECOND, Sim, SimRuntime};
use prost::Message as _;

use crate::support::{WAIT_MAX, environment, is_long};

const EU: &str = "gps/eu/truck/position";
const US: &str = "gps/us/truck/position";

/// Each fix is so far from the one before that it is reported.
fn fix(number: i64) -> String {
    let (ts, lat) = (EPOCH_MS + 2 * number, 50.0 + number as f64 / 1000.0);
    format!(r#"{{"ts":{ts},"lat":{lat:.3},"lon":25}}"#)
}

fn number_of(reported: &EnrichedPosition) -> i64 {
    let position = reported.position.as_ref().expect("a position");
    (position.ts_ms - EPOCH_MS) / 2
}

/// The positions that the shards of the first node have reported.
fn positions(cluster: &Cluster) -> Vec<EnrichedPosition> {
    let shards = cluster.groups().values().flat_map(|group| group.events());
    let records = shards.filter(|(node, _)| *node == THREE_NODES[0]);
    let position = |record: Vec<u8>| match log::Event::decode(&record[..]).ok()?.body? {
        event::Body::Position(position) => Some(position),
        _ => None,
    };
    let records = records.flat_map(|(_, records)| records);
    records.filter_map(position).collect()
}

/// Moves the state of the truck to `us` again and again, as a node does that returns it after a
/// late fix, or that still has an old connection of it.
async fn pull_away(cluster: Arc<Cluster>, id: u64) {
    let node = cluster.node(id).expect("it serves");
    let topic = meridian_core::router::topic(US).expect("a topic name");
    let mut rng = cluster.sim.rng(&format!("pulls of node {id}"));
    loop {
        cluster.sim.sleep(rng.u64(MS..200 * MS)).await;
        let shard = node.shards.map().of_topic(&topic);
        // The client pulls in the other direction, and may win.
        let _moved = node.cluster.tracking.bring("truck", "us", shard).await;
    }
}

/// Sends `count` fixes along a border, while the nodes pull the truck away. Returns the reported
/// positions.
fn drive_along_border(seed: u64, count: u64) -> Vec<EnrichedPosition> {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment(&sim);
    let (cluster, history) = (environment.cluster.clone(), environment.history.clone());
    let publisher = Publisher {
        name: "truck".to_owned(),
        traffic: Traffic {
            topics: [EU, EU, EU, EU, EU, US].map(String::from).to_vec(),
            qos: QoS::AtLeastOnce,
            retain: false,
            count,
            window: 8,
            pause: 10 * MS,
            payloads: (0..count as i64).map(fix).collect(),
        },
        rng: sim.rng("truck"),
    };
    sim.spawn(CLIENTS, publisher.run(environment).boxed());
    for &id in THREE_NODES {
        sim.spawn(id, pull_away(Arc::clone(&cluster), id).boxed());
    }
    let is_done = || {
        let history = history.lock();
        !history.published.is_empty() && history.unfinished.is_empty()
    };
    sim.run_until(sim.now() + 10 * WAIT_MAX, is_done);
    // The other replicas follow.
    sim.run_until(sim.now() + SECOND, || false);
    let positions = positions(&cluster);
    cluster.end();
    positions
}

#[test]
fn fixes_keep_their_order_while_other_nodes_move_their_device() {
    const COUNT: usize = 90;
    let fault = |seed: u64| {
        let positions = drive_along_border(seed, COUNT as u64);
        let late = positions.iter().filter(|position| position.late);
        let (late, count): (Vec<i64>, _) = (late.map(number_of).collect(), positions.len());
        let is_right = late.is_empty() && count == COUNT;
        (!is_right).then(|| format!("seed {seed}: {count} fixes, and {late:?} were overtaken"))
    };
    let seeds = 0..if is_long() { 100 } else { 10 };
    let faults: Vec<String> = on_all_cores(seeds, fault).into_iter().flatten().collect();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Sends a fix every 5 ms without an end. One of them comes late.
async fn send_without_pause(environment: Environment, node: u64) {
    let connect = connect_packet("truck", true, 0, None);
    let opened = Client::open(&environment, node, connect).await;
    let (mut client, _) = opened.expect("the node serves");
    for number in (0..10).chain([11, 10]).chain(12..) {
        let packet = publish_packet(EU, &fix(number), QoS::AtMostOnce, false, None, false);
        client.send(&packet);
        environment.cluster.sim.sleep(5 * MS).await;
    }
}

#[test]
fn a_device_that_never_pauses_is_repaired_and_loses_no_fix() {
    // One of them leads the shard, and the others send the fixes there.
    for &id in THREE_NODES {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let environment = environment(&sim);
        let cluster = Arc::clone(&environment.cluster);
        for &id in THREE_NODES {
            cluster.disks.slow(id, 30 * MS);
        }
        sim.spawn(CLIENTS, send_without_pause(environment, id).boxed());
        let node = cluster.node(id).expect("it serves");
        let waits = || {
            let mut shards = node.shards.iter();
            shards.any(|shard| shard.replica().expect("a full node").awaits_repair("truck"))
        };
        sim.run_until(sim.now() + SECOND, waits);
        assert!(waits(), "through node {id}: the late fix has not come");
        // The repair is due after 2 s.
        sim.run_until(sim.now() + 4 * SECOND, || !waits());
        assert!(!waits(), "through node {id}: the device still waits");
        let repaired = positions(&cluster).len();
        sim.run_until(sim.now() + SECOND, || false);
        let positions = positions(&cluster);
        let numbers = positions.iter().map(number_of);
        let sent = (0..10).chain([11, 10]).chain(12..);
        assert!(positions.len() > repaired + 100, "through node {id}");
        assert!(numbers.eq(sent.take(positions.len())), "through node {id}");
        cluster.end();
    }
}
