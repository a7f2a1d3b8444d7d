//! Many clients of the leader's node fill the queue of a shard with ordinary messages.

use std::time::Duration;

use meridian_node::node::Node;
use meridian_shard::log;

use super::*;

const FLUSH: Nanos = 200 * MS;

/// Connects `clients` to the leader, slows the disks, and lets each publish `count` messages.
fn flood(fleet: &Fleet, clients: u64, count: u16) -> Arc<Node> {
    let (sim, node) = (
        &fleet.environment.cluster.sim,
        leader(&fleet.environment.cluster, "eu"),
    );
    for number in 0..clients {
        let (environment, id) = (fleet.environment.clone(), node.id.0);
        let publish = async move {
            let (sim, name) = (&environment.cluster.sim, format!("meter-{number}"));
            let begins = sim.now() + SECOND;
            let opened = Client::open(&environment, id, connect_packet(&name, true, 0, None)).await;
            let mut client = opened.expect("the node serves").0;
            sim.sleep(begins - sim.now()).await;
            let topic = format!("gps/eu/{name}/note");
            let note = |id| publish_packet(&topic, "", QoS::AtLeastOnce, false, id, false);
            client.send_together(&Vec::from_iter((1..=count).map(PacketId::new).map(note)));
            sim.sleep(3600 * SECOND).await;
        };
        sim.spawn(CLIENTS, publish.boxed());
    }
    fleet.run(900 * MS);
    fleet.slow_disks(THREE_NODES, FLUSH);
    fleet.run(100 * MS);
    node
}

#[test]
fn batches_of_fixes_get_their_turn_and_a_handover_overtakes() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 2 * SECOND);
    let node = flood(&fleet, 1500, 30);
    let delays = fleet.run(6 * SECOND);
    assert!(delays.len() > 450, "{} of 900 positions", delays.len());

    let (begun, id) = (sim.now(), node.id.0);
    assert!(node.shards.full_queue_wait().is_some());
    call(&sim, id, async move {
        let handover = log::command::Body::Enqueue(log::Enqueue::default());
        let shard = node.shards.named("eu").unwrap();
        shard.propose(handover).await.unwrap();
    });
    assert!(sim.now() - begun < 3 * FLUSH, "{}", sim.now() - begun);
    fleet.slow_disks(THREE_NODES, 0);
    fleet.end(2 * SECOND);
}

#[test]
fn publishes_that_find_room_in_the_queue_but_not_in_an_entry_are_an_overload() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 10 * SECOND);
    let node = flood(&fleet, 100, 30);
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(2 * SECOND);
    assert!(node.shards.full_queue_wait().is_some());
    fleet.slow_disks(THREE_NODES, 0);
    fleet.run(3 * SECOND);
    assert_eq!(node.shards.full_queue_wait(), None);
    fleet.end(SECOND);
}

#[test]
fn batches_of_fixes_do_not_wait_behind_thousands_of_publishers() {
    for (flush, count) in [(500 * MS, 8), (900 * MS, 5)] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let fleet = ticks::fleet_in_one_shard(&sim, 2 * SECOND);
        let node = flood(&fleet, 5000, count);
        fleet.slow_disks(THREE_NODES, flush);
        fleet.run(6 * SECOND);
        let count = fleet.run(8 * SECOND).len();
        // A leader lets the batch of another node wait for room for so long.
        assert!(node.shards.full_queue_wait() > Some(Duration::from_secs(2)));
        assert!(count > 900, "{count} of 1,200 positions at {flush} ns");
        assert_eq!(fleet.seen.lock().ended_connections, 0, "at {flush} ns");
        fleet.slow_disks(THREE_NODES, 0);
        fleet.end(3 * SECOND);
    }
}
