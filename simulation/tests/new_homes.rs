//! The shard of a region gets its first subscriber, and the leader of another shard learns it late.

use std::sync::Arc;

use meridian_core::router::MoveStage;
use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_proto::NodeId;
use meridian_shard::META_GROUP;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::cluster::Cluster;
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

/// Subscribes a group in each shard that takes sessions, so that their cursors follow each message.
async fn other_groups(environment: &Environment, node: u64, topic: &str) -> Vec<Client> {
    let mut members = Vec::new();
    let of_regions = REGIONS.map(|region| format!("{region}.other"));
    for name in (0..6).map(|number| format!("m{number}")).chain(of_regions) {
        let filter = format!("$share/{name}/{topic}");
        members.push(subscriber(environment, node, &name, &filter).await);
    }
    members
}

/// A topic, and the leader of its shard, which neither leads `group` nor has the new member.
fn topic_and_late_leader(cluster: &Cluster, group: &str) -> (String, u64) {
    let sim = &cluster.sim;
    sim.run_until(sim.now() + 10 * SECOND, || false);
    let leader_of = |group: &str| leader(cluster, group).id.0;
    let is_late = |region: &&str| ![leader_of(group), MEMBER_NODE].contains(&leader_of(region));
    let source = REGIONS.into_iter().skip(1).find(is_late);
    let source = source.expect("leaders are spread");
    (format!("t/{source}/notes"), leader_of(source))
}

#[test]
fn the_first_member_in_a_shard_gets_the_messages_that_other_groups_already_have() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_regions(&REGIONS).with_sessions_in(&[HOME]);
    let environment = environment_with(&sim, layout);
    let cluster = environment.cluster.clone();
    let (topic, late) = topic_and_late_leader(&cluster, HOME);
    let home_leader = leader(&cluster, HOME).id.0;
    let numbers = call(&sim, CLIENTS, async move {
        let (environment, cluster) = (&environment, &environment.cluster);
        let _others = other_groups(environment, late, &topic).await;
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

/// Lets node `from` pass each shard that it leads, or comes to lead, to node `to`.
fn pass_shards(cluster: &Cluster, from: u64, to: u64) {
    let (node, sim) = (cluster.node(from).unwrap(), Arc::clone(&cluster.sim));
    let passing = async move {
        loop {
            for shard in node.shards.iter().filter(|shard| shard.group.is_leader()) {
                let _is_repeated = shard.group.transfer_leader(NodeId(to)).await;
            }
            sim.sleep(100 * MS).await;
        }
    };
    cluster.sim.spawn(from, Box::pin(passing));
}

/// The first member subscribes in the new shard of `region`, of which the leader learns late.
fn assert_member_in_new_shard_gets_all(layout: Layout, region: &'static str) {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, layout.with_new_regions(&[region]));
    let cluster = environment.cluster.clone();
    let (topic, late) = topic_and_late_leader(&cluster, META_GROUP);
    let meta_leader = leader(&cluster, META_GROUP).id.0;
    let numbers = call(&sim, CLIENTS, async move {
        let (environment, cluster) = (&environment, &environment.cluster);
        let _others = other_groups(environment, late, &topic).await;
        // Without the cut, the move would wait until the late node has opened the shard.
        cluster.network.cut(meta_leader, late);
        // The late node must still see the homes confirm its events.
        let third = cluster.others(late).find(|id| *id != meta_leader).unwrap();
        pass_shards(cluster, meta_leader, third);
        let [node, late_node] = [MEMBER_NODE, late].map(|id| cluster.node(id).unwrap());
        let (asked, sim) = (Arc::clone(&node), &cluster.sim);
        let adding =
            async move { assert!(asked.cluster.regions.add_region(region).await.unwrap()) };
        sim.spawn(MEMBER_NODE, Box::pin(adding));
        while node.shards.map().stage(region) != Some(MoveStage::Routed) {
            sim.sleep(100 * MS).await;
        }
        let (name, filter) = (format!("{region}.first"), format!("$share/new/{topic}"));
        let member = subscriber(environment, MEMBER_NODE, &name, &filter).await;
        let home = node.shards.named(region).unwrap();
        assert!(home.replica().unwrap().has_session(&name));
        publish(environment, late, &topic).await;
        assert!(late_node.shards.named(region).is_none());
        cluster.network.restore_links();
        read(sim, member).await
    });
    assert_eq!(numbers, Vec::from_iter(1..=MESSAGES));
    cluster.end();
}

#[test]
fn a_leader_keeps_its_choices_while_a_pointer_leads_to_a_shard_that_it_has_not_opened() {
    let layout = Layout::with_regions(&REGIONS).with_sessions_in(&["eu-west"]);
    assert_member_in_new_shard_gets_all(layout, "eu-west");
}

#[test]
fn a_leader_keeps_its_choices_while_a_region_has_left_for_a_shard_that_it_has_not_opened() {
    for region in ["us", "eu-west"] {
        let layout = Layout::with_regions(&REGIONS).with_client_region(r"^(?<region>[a-z-]+)\.");
        assert_member_in_new_shard_gets_all(layout, region);
    }
}
