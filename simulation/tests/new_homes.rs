//! The shard of a region gets its first subscriber, and the leader of another shard learns it late.

use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, leader};
use crate::support::{WAIT_MAX, environment_with};

const HOME: &str = "eu";
const REGIONS: [&str; 4] = [HOME, "ams", "hel", "rix"];
/// The only node that puts the sessions of its clients into the home.
const MEMBER_NODE: u64 = 2;
const MESSAGES: u16 = 12;

async fn subscriber(environment: &Environment, node: u64, name: &str, filter: &str) -> Client {
    let opened = Client::open(environment, node, connect_packet(name, false, 3600, None)).await;
    let (mut client, filters) = (opened.expect("the node serves").0, [filter.to_owned()]);
    let subscribed = client.subscribe(&filters, QoS::AtLeastOnce, |_, _| {});
    assert!(subscribed.await);
    client
}

/// Publishes slowly, so that each message has a round of the handover.
async fn publish(environment: &Environment, node: u64, topic: &str) {
    let sim = &environment.cluster.sim;
    let opened = Client::open(environment, node, connect_packet("writer", true, 0, None)).await;
    let mut client = opened.expect("the node serves").0;
    for number in 1..=MESSAGES {
        let (payload, id, qos) = (number.to_string(), PacketId::new(number), QoS::AtLeastOnce);
        client.send(&publish_packet(topic, &payload, qos, false, id, false));
        let answer = client.receive(sim.now() + WAIT_MAX).await;
        assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
        sim.sleep_until(sim.now() + 250 * MS).await;
    }
}

async fn read(sim: &Sim, mut client: Client) -> Vec<u16> {
    let mut numbers = Vec::new();
    while let Received::Packet(Packet::Publish(message)) =
        client.receive(sim.now() + 10 * SECOND).await
    {
        numbers.push(str::from_utf8(&message.payload).unwrap().parse().unwrap());
        client.acknowledge(Packet::PubAck, message.packet_id.unwrap());
    }
    numbers
}

#[test]
fn the_first_member_in_a_shard_gets_the_messages_that_other_groups_already_have() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_regions(&REGIONS).with_sessions_in(&[HOME]);
    let environment = environment_with(&sim, layout);
    let cluster = environment.cluster.clone();
    sim.run_until(sim.now() + 10 * SECOND, || false);
    let leader_of = |group: &str| leader(&cluster, group).id.0;
    let home_leader = leader_of(HOME);
    let is_late = |region: &&str| ![home_leader, MEMBER_NODE].contains(&leader_of(region));
    let source = REGIONS
        .into_iter()
        .find(is_late)
        .expect("leaders are spread");
    let (late, topic) = (leader_of(source), format!("t/{source}/notes"));

    let of_clients = environment.clone();
    let numbers = call(&sim, CLIENTS, async move {
        let (environment, cluster) = (&of_clients, &of_clients.cluster);
        // Both default shards have a group, so their cursors follow each message.
        let mut others = Vec::new();
        for number in 0..6 {
            let (name, filter) = (format!("m{number}"), format!("$share/g{number}/{topic}"));
            others.push(subscriber(environment, late, &name, &filter).await);
        }
        cluster.network.cut(home_leader, late);
        let filter = format!("$share/new/{topic}");
        let member = subscriber(environment, MEMBER_NODE, "first", &filter).await;
        publish(environment, late, &topic).await;
        cluster.network.restore_links();
        read(&cluster.sim, member).await
    });
    assert_eq!(numbers, Vec::from_iter(1..=MESSAGES));
    cluster.end();
}
