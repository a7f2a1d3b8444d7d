//! A consumer with a persistent session reads the positions of a busy cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use meridian_core::limits::DefaultLimit;
use meridian_mqtt::packet::{Packet, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, MS, Nanos, SECOND, Sim, SimRuntime};

use super::Fleet;
use crate::support::failovers::{self, call};

const REGIONS: [&str; 3] = ["eu", "us", "asia"];

fn start(sim: &Arc<Sim>) -> Environment {
    let cluster = Cluster::new(sim, Layout::with_regions(&REGIONS), Plan::Ordinary);
    cluster.change_limits(|limits| limits.max_inflight = DefaultLimit::given(1000));
    failovers::start(&cluster, |_| {})
}

async fn connect(environment: &Environment) -> Client {
    let connect = connect_packet("consumer", false, 3600, None);
    let opened = Client::open(environment, THREE_NODES[1], connect).await;
    opened.expect("the node serves").0
}

async fn subscribe(environment: Environment) -> Client {
    let mut client = connect(&environment).await;
    let filters = ["geo/+/+/position".to_owned()];
    assert!(
        client
            .subscribe(&filters, QoS::AtLeastOnce, |_, _| {})
            .await
    );
    client
}

async fn consume(environment: Environment, received: Arc<AtomicUsize>) {
    let mut client = subscribe(environment).await;
    while let Received::Packet(Packet::Publish(position)) = client.receive(3600 * SECOND).await {
        received.fetch_add(1, Ordering::Relaxed);
        client.acknowledge(Packet::PubAck, position.packet_id.unwrap());
    }
}

#[test]
fn a_consumer_keeps_up_with_three_regions_whose_entries_are_all_full() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (environment, received) = (start(&sim), Arc::default());
    let consumer = consume(environment.clone(), Arc::clone(&received));
    sim.spawn(CLIENTS, consumer.boxed());
    let fleet = Fleet::connect(environment, 1500, THREE_NODES, SECOND);
    fleet.seen.lock().regions = &REGIONS;
    fleet.run(2 * SECOND);
    fleet.slow_disks(THREE_NODES, 300 * MS);
    fleet.seen.lock().stored = 5;
    fleet.run(3 * SECOND);
    let before = received.load(Ordering::Relaxed);
    // The consumer gets thousands of positions at once, so a short time would not show its rate.
    let acknowledged = fleet.run(10 * SECOND).len();
    let read = received.load(Ordering::Relaxed) - before;
    assert!(acknowledged < 10 * 6 * 1500, "no overload: {acknowledged}");
    // It may fall behind by the positions of 0.4 s.
    assert!(25 * read > 24 * acknowledged, "{read} of {acknowledged}");
    fleet.environment.cluster.end();
}

/// Connects with a persistent session after `delay`, and subscribes to the commands of a device.
async fn await_commands(environment: Environment, number: u64, delay: Nanos) {
    environment.cluster.sim.sleep(delay).await;
    let connect = connect_packet(&format!("van-{number}"), false, 3600, None);
    let opened = Client::open(&environment, THREE_NODES[number as usize % 3], connect).await;
    let (mut client, _) = opened.expect("the node serves");
    let filters = [format!("cmd/eu/van-{number}/#")];
    let subscribed = client.subscribe(&filters, QoS::AtLeastOnce, |_, _| {});
    assert!(subscribed.await);
}

#[test]
fn a_consumer_keeps_up_while_devices_subscribe_for_the_first_time_and_again() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (environment, received) = (start(&sim), Arc::<AtomicUsize>::default());
    let consumer = consume(environment.clone(), Arc::clone(&received));
    sim.spawn(CLIENTS, consumer.boxed());
    let fleet = Fleet::connect(environment.clone(), 75, THREE_NODES, 250 * MS);
    fleet.run(2 * SECOND);
    fleet.slow_disks(THREE_NODES, 20 * MS);
    for time in ["first", "second"] {
        for number in 0..400 {
            let device = await_commands(environment.clone(), number, 2 * MS * number);
            sim.spawn(CLIENTS, device.boxed());
        }
        for _ in 0..8 {
            fleet.run(120 * MS);
            let acknowledged = fleet.seen.lock().acknowledged.len();
            let behind = acknowledged.saturating_sub(received.load(Ordering::Relaxed));
            // The fleet sends so many positions in 200 ms.
            assert!(behind <= 60, "the {time} time: {behind} positions behind");
        }
    }
    fleet.end(SECOND);
}

#[test]
fn a_takeover_repeats_no_message_whose_acknowledgement_has_waited_for_a_slow_home() {
    const DEVICES: u64 = 400;
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = start(&sim);
    let mut first = call(&sim, CLIENTS, subscribe(environment.clone()));
    let fleet = Fleet::connect(environment.clone(), DEVICES, THREE_NODES, SECOND);
    fleet.run(SECOND + 200 * MS);
    fleet.seen.lock().interval = None;
    fleet.run(SECOND);
    fleet.slow_disks(THREE_NODES, 300 * MS);
    let repeated = call(&sim, CLIENTS, async move {
        let (sim, mut count) = (&environment.cluster.sim, 0);
        while let Received::Packet(Packet::Publish(it)) = first.receive(sim.now() + MS).await {
            first.acknowledge(Packet::PubAck, it.packet_id.unwrap());
            sim.sleep(MS / 4).await;
            count += 1;
        }
        assert!(count >= DEVICES - 1, "{count}");
        sim.sleep(10 * MS).await;
        let mut second = connect(&environment).await;
        second.receive(sim.now() + 3 * SECOND).await
    });
    assert!(matches!(repeated, Received::Nothing), "{repeated:?}");
    fleet.environment.cluster.end();
}
