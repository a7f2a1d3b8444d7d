//! A consumer with a persistent session reads the positions of an overloaded cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use meridian_core::limits::DefaultLimit;
use meridian_mqtt::packet::{Packet, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};

use super::Fleet;
use crate::support::failovers;

const REGIONS: [&str; 3] = ["eu", "us", "asia"];

async fn consume(environment: Environment, received: Arc<AtomicUsize>) {
    let connect = connect_packet("consumer", false, 3600, None);
    let opened = Client::open(&environment, THREE_NODES[1], connect).await;
    let (mut client, _) = opened.expect("the node serves");
    let filters = ["geo/+/+/position".to_owned()];
    assert!(
        client
            .subscribe(&filters, QoS::AtLeastOnce, |_, _| {})
            .await
    );
    while let Received::Packet(Packet::Publish(position)) = client.receive(3600 * SECOND).await {
        received.fetch_add(1, Ordering::Relaxed);
        client.acknowledge(Packet::PubAck, position.packet_id.unwrap());
    }
}

#[test]
fn a_consumer_keeps_up_with_three_regions_whose_entries_are_all_full() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = Cluster::new(&sim, Layout::with_regions(&REGIONS), Plan::Ordinary);
    cluster.change_limits(|limits| limits.max_inflight = DefaultLimit::given(1000));
    let (environment, received) = (failovers::start(&cluster, |_| {}), Arc::default());
    let consumer = consume(environment.clone(), Arc::clone(&received));
    sim.spawn(CLIENTS, consumer.boxed());
    let fleet = Fleet::connect(environment, 1500, THREE_NODES, SECOND);
    fleet.seen.lock().regions = &REGIONS;
    fleet.run(2 * SECOND);
    fleet.slow_disks(THREE_NODES, 300 * MS);
    fleet.seen.lock().stored = 5;
    fleet.run(3 * SECOND);
    let before = received.load(Ordering::Relaxed);
    let acknowledged = fleet.run(4 * SECOND).len();
    let read = received.load(Ordering::Relaxed) - before;
    assert!(acknowledged < 4 * 6 * 1500, "no overload: {acknowledged}");
    assert!(10 * read > 9 * acknowledged, "{read} of {acknowledged}");
    cluster.end();
}
