//! The work after the end of connections shares the entries of the fleet.

use meridian_mqtt::packet::Will;

use super::*;
use crate::support::failovers::{leader, wait};

fn all_entries(fleet: &Fleet) -> u64 {
    let node = fleet.environment.cluster.node(THREE_NODES[0]).unwrap();
    let logs = node.shards.iter().map(|shard| shard.group.status());
    logs.map(|status| status.last_index).sum()
}

/// Connects `count` clients with clean sessions, and lets each retain a message in the region.
fn connect(fleet: &Fleet, count: usize, has_will: bool) -> Vec<Client> {
    let environment = fleet.environment.clone();
    call(&fleet.environment.cluster.sim, CLIENTS, async move {
        let environment = &environment;
        let open = |number: usize| async move {
            let will = has_will.then(|| Will {
                topic: meridian_core::router::topic(&format!("wills/{number}")).unwrap(),
                payload: "offline".into(),
                qos: QoS::AtLeastOnce,
                retain: true,
                delay_s: 0,
                properties: Default::default(),
            });
            let packet = connect_packet(&format!("van-{number}"), true, 0, will);
            let opened = Client::open(environment, THREE_NODES[number % 3], packet).await;
            let (mut client, _) = opened.expect("the node serves");
            let (topic, id) = (format!("gps/eu/van-{number}/status"), PacketId::new(1));
            client.send(&publish_packet(
                &topic,
                "on",
                QoS::AtLeastOnce,
                true,
                id,
                false,
            ));
            let answer = client.receive(environment.cluster.sim.now() + SECOND).await;
            assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
            client
        };
        futures::future::join_all((0..count).map(open)).await
    })
}

/// The events outside the region, which are the wills. The log has not kept all of them.
fn published_wills(fleet: &Fleet) -> u64 {
    let node = fleet.environment.cluster.node(THREE_NODES[0]).unwrap();
    let others = node.shards.iter().filter(|shard| shard.name != "eu");
    others.map(|shard| shard.tail.head().0).sum()
}

#[test]
fn the_wills_of_many_lost_connections_share_their_entries_and_come_once() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 250 * MS);
    let clients = connect(&fleet, 500, true);
    let before = all_entries(&fleet);
    drop(clients);
    let delays = fleet.run(SECOND);
    let entries = all_entries(&fleet) - before;
    assert_eq!(published_wills(&fleet), 500);
    assert!(entries < 200, "{entries} entries");
    assert!(delays.iter().all(|delay| *delay <= 50 * MS));
    fleet.seen.lock().interval = None;
    let node = fleet.environment.cluster.node(THREE_NODES[0]).unwrap();
    let has_no_ids = || (node.shards.iter()).all(|it| it.replica().unwrap().names().count() == 0);
    assert!(wait(&sim, SECOND, has_no_ids));
    assert_eq!(published_wills(&fleet), 500);
    fleet.end(SECOND);
}

#[test]
fn sessions_that_end_one_by_one_get_no_entries_of_their_own_in_the_region() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 250 * MS);
    // Another leader of the sessions would write entries of its own in the same tick.
    let to = leader(&fleet.environment.cluster, "eu").id;
    for name in ["default-0", "default-1"] {
        let node = leader(&fleet.environment.cluster, name);
        call(&sim, node.id.0, async move {
            let group = &node.shards.named(name).unwrap().group;
            group.transfer_leader(to).await.unwrap();
        });
    }
    fleet.run(200 * MS);
    let clients = connect(&fleet, 100, false);
    let node = fleet.environment.cluster.node(THREE_NODES[0]).unwrap();
    let region = node.shards.named("eu").unwrap();
    let is_known = || region.replica().unwrap().knows_client("van-99");
    assert!(is_known());
    let before = region.group.status().last_index;
    for client in clients {
        drop(client);
        fleet.run(10 * MS);
    }
    let entries = region.group.status().last_index - before;
    assert!(entries <= 40, "{entries} entries");
    assert!(wait(&sim, SECOND, || !is_known()));
    fleet.end(SECOND);
}
