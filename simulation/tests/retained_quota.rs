//! Retained messages that are under way at the same time, near the quota of their user.

use std::sync::Arc;

use meridian_mqtt::packet::{Packet, PacketId, QoS, Will};
use meridian_mqtt::reason::ReasonCode;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, start};

/// Starts a cluster in which all clients together may retain `retained_max` messages.
fn with_quota(sim: &Arc<Sim>, layout: Layout, retained_max: u64) -> Environment {
    let cluster = Cluster::new(sim, layout, Plan::Ordinary);
    cluster.change_limits(|limits| limits.max_retained_per_user.anonymous_max = Some(retained_max));
    start(&cluster, |_| {})
}

async fn connect(environment: &Environment, node: u64, name: &str, will: Option<Will>) -> Client {
    let opened = Client::open(environment, node, connect_packet(name, true, 0, will)).await;
    opened.expect("the node serves").0
}

/// The packets of the next second.
async fn packets(environment: &Environment, client: &mut Client) -> Vec<Packet> {
    let (until, mut packets) = (environment.cluster.sim.now() + SECOND, Vec::new());
    while let Received::Packet(packet) = client.receive(until).await {
        packets.push(packet);
    }
    packets
}

fn status_topic(depot: usize) -> String {
    format!("gps/eu/depot-{depot}/status")
}

#[test]
fn the_wills_of_one_batch_need_one_place_for_each_topic() {
    const DEPOTS: usize = 4;
    const VANS: usize = 4 * DEPOTS;
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = with_quota(&sim, Layout::with_region("eu"), DEPOTS as u64);
    let (cluster, node) = (Arc::clone(&environment.cluster), THREE_NODES[0]);
    // The sessions have one home, so that one node publishes all wills.
    let serving = cluster.node(node).unwrap();
    let names = (0..200).map(|number| format!("van-{number}"));
    let has_home = |name: &String| serving.shards.home_of(name) == serving.shards.home_of("van-0");
    let names = Vec::from_iter(names.filter(has_home).take(VANS));
    let wills = call(&sim, CLIENTS, async move {
        let mut watcher = connect(&environment, node, "watcher", None).await;
        let filters = ["gps/eu/+/status".to_owned()];
        assert!(
            watcher
                .subscribe(&filters, QoS::AtMostOnce, |_, _| {})
                .await
        );
        let mut vans = Vec::new();
        for (number, name) in names.iter().enumerate() {
            let will = Will {
                topic: meridian_core::router::topic(&status_topic(number % DEPOTS)).unwrap(),
                payload: "offline".into(),
                qos: QoS::AtLeastOnce,
                retain: true,
                delay_s: 0,
                properties: Default::default(),
            };
            vans.push(connect(&environment, node, name, Some(will)).await);
        }
        drop(vans);
        packets(&environment, &mut watcher).await
    });
    let is_retained = |will: &Packet| matches!(will, Packet::Publish(publish) if publish.retain);
    assert_eq!(Vec::from_iter(wills.iter().map(is_retained)), [true; VANS]);
    cluster.end();
}

#[test]
fn publishes_to_one_new_topic_share_the_last_place() {
    for layout in [Layout::with_region("eu"), Layout::with_shares(&["eu"])] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let environment = with_quota(&sim, layout, 1);
        let cluster = Arc::clone(&environment.cluster);
        let lacks_replica = |id: &u64| {
            let node = cluster.node(*id).unwrap();
            node.shards.named("eu").unwrap().replica().is_none()
        };
        let light = cluster.ids.iter().copied().find(lacks_replica);
        let node = light.unwrap_or(cluster.ids[0]);
        let answers = call(&sim, CLIENTS, async move {
            let mut van = connect(&environment, node, "van", None).await;
            let publishes = [(1, 0), (2, 0), (3, 1)].map(|(id, depot)| {
                let (topic, id) = (status_topic(depot), PacketId::new(id));
                publish_packet(&topic, "open", QoS::AtLeastOnce, true, id, false)
            });
            van.send_together(&publishes);
            packets(&environment, &mut van).await
        });
        let is_over_quota = |answer: &Packet| match answer {
            Packet::PubAck(ack) => ack.reason == ReasonCode::QuotaExceeded,
            other => panic!("{other:?}"),
        };
        let refused = Vec::from_iter(answers.iter().map(is_over_quota));
        assert_eq!(refused, [false, false, true], "light node: {light:?}");
        cluster.end();
    }
}
