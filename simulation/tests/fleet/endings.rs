//! Connections that end during an overload: on an order, by a cut, or with their node.

use meridian_base::runtime;
use meridian_mqtt::packet::{PacketId, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_shard::log::Tick;
use meridian_shard::log::command::Body;
use meridian_simulation::clients::{Client, Received, connect_packet, publish_packet};
use meridian_simulation::layout::{FIVE_NODES, Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, SECOND, Sim, SimRuntime};

use super::Fleet;
use crate::support::environment_with;
use crate::support::failovers::{call, leader, wait};

#[test]
fn a_connection_that_always_has_more_to_read_obeys_an_order_to_end() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = Fleet::start(&sim, 1000, &THREE_NODES[2..], SECOND);
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(8 * SECOND);
    let node = fleet.environment.cluster.node(THREE_NODES[2]).unwrap();
    for session in node.broker.registry.all() {
        session.end(ReasonCode::ServerShuttingDown);
    }
    fleet.run(30 * SECOND);
    assert_eq!(fleet.seen.lock().ended_connections, 1000);
    fleet.environment.cluster.end();
}

#[test]
fn a_device_is_offline_although_its_last_position_waited_longer_than_its_connection() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = Fleet::start(&sim, 1000, &THREE_NODES[2..], SECOND);
    let mut van = fleet.add_device(THREE_NODES[2]);
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(4 * SECOND);
    let ts = EPOCH_MS + (sim.now() / MS) as i64;
    let fix = format!(r#"{{"ts":{ts},"lat":50.001,"lon":25}}"#);
    let (topic, id) = ("gps/eu/van/position", PacketId::new(2));
    van.send(&publish_packet(
        topic,
        &fix,
        QoS::AtLeastOnce,
        false,
        id,
        false,
    ));
    fleet.run(100 * MS);
    van.cut();
    fleet.run(20 * SECOND);
    fleet.seen.lock().interval = None;
    fleet.slow_disks(THREE_NODES, 0);
    fleet.run(20 * SECOND);
    assert_eq!(fleet.offline(), ["van"]);
    fleet.end(SECOND);
}

#[test]
fn the_slow_report_of_a_lost_node_spares_the_connections_of_its_next_run() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, Layout::with_region("eu"));
    let (cluster, pause) = (&environment.cluster, |time| {
        sim.run_until(sim.now() + time, || false)
    });
    // The report goes through the shards of one leader in their order.
    let reporter = leader(cluster, "default-0");
    let lost = cluster.others(reporter.id.0).next().unwrap();
    let connect = |home: &str| {
        let home = reporter.shards.named(home).unwrap().index;
        let mut names = (0..100).map(|number| format!("client-{number}"));
        let name = names.find(|name| reporter.shards.home_of(name) == home);
        let (packet, own) = (
            connect_packet(&name.unwrap(), true, 0, None),
            environment.clone(),
        );
        let opened = async move { Client::open(&own, lost, packet).await };
        call(&sim, CLIENTS, opened).expect("the node serves").0
    };
    let _lost_with_their_node = [connect("default-0"), connect("default-1")];
    cluster.crash(lost);
    pause(5 * SECOND);
    let (second, to) = (leader(cluster, "default-1"), reporter.id);
    call(&sim, second.id.0, async move {
        let group = &second.shards.named("default-1").unwrap().group;
        group.transfer_leader(to).await.unwrap();
    });
    cluster.groups()["default-0"].stall(to.0, 4 * SECOND);
    pause(2 * SECOND);
    cluster.start(lost);
    assert!(wait(&sim, 2 * SECOND, || cluster.node(lost).is_some()));
    let mut client = connect("default-1");
    let until = sim.now() + 10 * SECOND;
    let received = call(&sim, CLIENTS, async move { client.receive(until).await });
    assert!(matches!(received, Received::Nothing), "{received:?}");
    cluster.end();
}

#[test]
fn the_end_of_a_connection_is_recorded_although_the_queue_was_full_for_long() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, Layout::with_region("eu"));
    let fleet = Fleet::connect(environment, 0, THREE_NODES, SECOND);
    let (cluster, stays) = (&fleet.environment.cluster, THREE_NODES[2]);
    let van = fleet.add_device(stays);
    cluster.others(stays).for_each(|node| cluster.crash(node));
    let node = cluster.node(stays).unwrap();
    let filler = async move {
        let shard = node.shards.named("eu").unwrap();
        for _ in 0..20_000 {
            shard.submit(Body::Tick(Tick::default())).await;
        }
    };
    let _filling = call(&sim, stays, async { runtime::spawn(filler) });
    fleet.run(5 * SECOND);
    van.cut();
    fleet.run(40 * SECOND);
    cluster.others(stays).for_each(|node| cluster.start(node));
    let is_served = || THREE_NODES.iter().all(|node| cluster.node(*node).is_some());
    assert!(wait(&sim, 20 * SECOND, is_served));
    let is_reported = || {
        let node = cluster.node(stays).unwrap();
        let state = node.shards.named("eu").unwrap().replica().unwrap();
        state.carrying_runs().next().is_none()
    };
    assert!(wait(&sim, 20 * SECOND, is_reported));
    cluster.end();
}

#[test]
fn a_node_without_a_replica_reports_the_end_of_a_connection_after_a_long_outage() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, Layout::with_shares(&["eu"]));
    let fleet = Fleet::connect(environment, 0, FIVE_NODES, SECOND);
    let cluster = &fleet.environment.cluster;
    let recorded = |id: u64| {
        let node = cluster.node(id).unwrap();
        let state = node.shards.named("eu").unwrap().replica();
        state.map(|state| state.carrying_runs().count())
    };
    let (replicas, light): (Vec<u64>, Vec<u64>) =
        FIVE_NODES.iter().partition(|id| recorded(**id).is_some());
    let (stays, lost) = (replicas[0], &replicas[1..]);
    let van = fleet.add_device(light[0]);
    assert!(wait(&sim, SECOND, || recorded(stays) == Some(1)));
    lost.iter().for_each(|node| cluster.crash(*node));
    let node = cluster.node(light[0]).unwrap();
    let filler = async move {
        let shard = node.shards.named("eu").unwrap();
        for _ in 0..20_000 {
            shard.submit(Body::Tick(Tick::default())).await;
        }
    };
    let _filling = call(&sim, light[0], async { runtime::spawn(filler) });
    fleet.run(5 * SECOND);
    van.cut();
    fleet.run(60 * SECOND);
    lost.iter().for_each(|node| cluster.start(*node));
    assert!(wait(&sim, 40 * SECOND, || recorded(stays) == Some(0)));
    cluster.end();
}
