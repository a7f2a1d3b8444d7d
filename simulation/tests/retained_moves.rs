//! A slow subscriber takes retained messages while their region gets its own shard.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_core::router::{MoveStage, RoutedMessage, ShardMap};
use meridian_core::shards::Shard;
use meridian_mqtt::packet::{Packet, PacketId, Publish, QoS};
use meridian_node::node::Node;
use meridian_shard::log;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::failovers::{call, remove_region, wait};
use crate::support::{WAIT_MAX, environment_with};

/// Several times as many as a connection reads ahead.
const VANS: u16 = 600;
const REGION: &str = "us-east";
const LIVE: u32 = 0;
const PERSISTENT: u32 = 3600;

/// A subscriber at node 1 that has acknowledged none of its `unacknowledged` messages.
struct Reader {
    client: Client,
    unacknowledged: Vec<Publish>,
}

/// A cluster in which each van has the retained status "old".
fn with_statuses(sim: &Arc<Sim>, layout: Layout) -> Environment {
    let environment = environment_with(sim, layout.with_new_regions(&[REGION]));
    publish_statuses(&environment, "old");
    environment
}

fn publish_statuses(environment: &Environment, status: &'static str) {
    let (sim, environment) = (Arc::clone(&environment.cluster.sim), environment.clone());
    call(&sim, CLIENTS, async move {
        let opened = Client::open(&environment, 2, connect_packet("vans", true, 0, None)).await;
        let mut vans = opened.expect("the node serves").0;
        for van in 1..=VANS {
            let topic = format!("gps/{REGION}/van-{van}/status");
            let id = PacketId::new(van);
            vans.send(&publish_packet(
                &topic,
                status,
                QoS::AtLeastOnce,
                true,
                id,
                false,
            ));
            let answer = vans.receive(environment.cluster.sim.now() + WAIT_MAX).await;
            assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
        }
    });
}

/// Connects, and subscribes unless the session is there.
fn connect(environment: &Environment, expiry_s: u32) -> Reader {
    let (sim, environment) = (Arc::clone(&environment.cluster.sim), environment.clone());
    call(&sim, CLIENTS, async move {
        let mut connect = connect_packet("reader", false, expiry_s, None);
        connect.properties.receive_maximum = std::num::NonZeroU16::new(4);
        let opened = Client::open(&environment, 1, connect).await;
        let (mut client, connack) = opened.expect("the node serves");
        let (filters, mut unacknowledged) = ([format!("gps/{REGION}/+/status")], Vec::new());
        let keep = |_: &mut Client, packet| match packet {
            Packet::Publish(publish) => unacknowledged.push(publish),
            other => panic!("{other:?}"),
        };
        let is_subscribed = connack.session_present;
        assert!(is_subscribed || client.subscribe(&filters, QoS::AtLeastOnce, keep).await);
        Reader {
            client,
            unacknowledged,
        }
    })
}

/// Begins the move, and waits until the subscriber's node has come to `stage`.
fn move_region(environment: &Environment, stage: MoveStage) {
    let (sim, node) = (
        &environment.cluster.sim,
        environment.cluster.node(1).unwrap(),
    );
    let asked = Arc::clone(&node);
    let adding = async move {
        asked.cluster.regions.add_region(REGION).await.unwrap();
    };
    sim.spawn(1, Box::pin(adding));
    let has_come = || node.shards.map().stage(REGION) == Some(stage);
    assert!(wait(sim, WAIT_MAX, has_come));
}

fn pass_seconds(sim: &Arc<Sim>, seconds: u64) {
    sim.run_until(sim.now() + seconds * SECOND, || false);
}

/// Takes all messages, and counts the vans by the status that came last.
fn last_statuses(environment: &Environment, mut reader: Reader) -> Vec<(String, u16)> {
    let sim = Arc::clone(&environment.cluster.sim);
    let last = call(&environment.cluster.sim, CLIENTS, async move {
        let mut last = BTreeMap::new();
        loop {
            for publish in reader.unacknowledged.drain(..) {
                (reader.client).acknowledge(Packet::PubAck, publish.packet_id.unwrap());
                last.insert(publish.topic, publish.payload);
            }
            match reader.client.receive(sim.now() + 10 * SECOND).await {
                Received::Packet(Packet::Publish(publish)) => reader.unacknowledged.push(publish),
                Received::Nothing => return last,
                other => panic!("{other:?}"),
            }
        }
    });
    let mut counts = BTreeMap::new();
    for status in last.into_values() {
        let status = String::from_utf8(status.to_vec()).unwrap();
        *counts.entry(status).or_default() += 1;
    }
    Vec::from_iter(counts)
}

/// The region leaves the shard of a shorter name, the default shards, or a shard of other nodes.
fn layouts() -> [Layout; 3] {
    [
        Layout::with_region("us"),
        Layout::with_region("eu"),
        Layout::with_shares(&["us"]),
    ]
}

#[test]
fn a_subscriber_gets_the_messages_that_the_former_shard_has_dropped_meanwhile() {
    for expiry_s in [LIVE, PERSISTENT] {
        for (number, layout) in layouts().into_iter().enumerate() {
            let sim = Sim::new(1);
            let _guard = SimRuntime::enter(&sim);
            let environment = with_statuses(&sim, layout);
            let reader = connect(&environment, expiry_s);
            move_region(&environment, MoveStage::Routed);
            pass_seconds(&sim, 10);
            let last = last_statuses(&environment, reader);
            assert_eq!(last, [("old".into(), VANS)], "{number}, {expiry_s}");
            environment.cluster.end();
        }
    }
}

#[test]
fn a_copy_in_the_former_shard_does_not_come_behind_its_replacement() {
    for expiry_s in [LIVE, PERSISTENT] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let environment = with_statuses(&sim, Layout::with_region("us"));
        // The former shard keeps its copy until this node routes to the new shard.
        environment.cluster.crash(3);
        pass_seconds(&sim, 8);
        let reader = connect(&environment, expiry_s);
        move_region(&environment, MoveStage::Routed);
        publish_statuses(&environment, "new");
        let last = last_statuses(&environment, reader);
        assert_eq!(last, [("new".into(), VANS)], "{expiry_s}");
        environment.cluster.end();
    }
}

#[test]
fn a_session_that_has_subscribed_during_the_move_gets_the_rest_in_its_next_connection() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = with_statuses(&sim, Layout::with_region("us"));
    move_region(&environment, MoveStage::Opened);
    drop(connect(&environment, PERSISTENT));
    pass_seconds(&sim, 15);
    let reader = connect(&environment, PERSISTENT);
    let last = last_statuses(&environment, reader);
    assert_eq!(last, [("old".into(), VANS)]);
    environment.cluster.end();
}

/// Begins a move that node 1 cannot finish while the returned map is in use.
fn stall_routing(environment: &Environment) -> Arc<ShardMap> {
    move_region(environment, MoveStage::Opened);
    let node = environment.cluster.node(1).unwrap();
    let former = node.shards.map();
    pass_seconds(&environment.cluster.sim, 5);
    assert_eq!(node.shards.map().stage(REGION), Some(MoveStage::Held));
    former
}

#[test]
fn a_node_that_is_late_with_a_move_grants_no_subscription_to_outdated_messages() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = with_statuses(&sim, Layout::with_region("us"));
    let former = stall_routing(&environment);
    publish_statuses(&environment, "new");
    let of_reader = environment.clone();
    let (is_granted, next) = call(&sim, CLIENTS, async move {
        let opened = Client::open(&of_reader, 1, connect_packet("early", true, 0, None)).await;
        let (mut client, filters) = (opened.unwrap().0, [format!("gps/{REGION}/+/status")]);
        let is_granted = client
            .subscribe(&filters, QoS::AtLeastOnce, |_, _| {})
            .await;
        (
            is_granted,
            client.receive(of_reader.cluster.sim.now()).await,
        )
    });
    assert!(!is_granted && matches!(next, Received::Lost), "{next:?}");
    drop(former);
    let last = last_statuses(&environment, connect(&environment, LIVE));
    assert_eq!(last, [("new".into(), VANS)]);
    environment.cluster.end();
}

/// The move may wait for a publication that the closed shard has refused, and that one for the
/// removal.
#[test]
fn a_node_that_is_late_with_a_move_does_not_hold_up_the_removal_of_another_shard() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = with_statuses(&sim, Layout::with_region("eu"));
    let former = stall_routing(&environment);
    remove_region(&environment.cluster, 2, "eu").unwrap();
    let node = environment.cluster.node(1).unwrap();
    let stage = |region| node.shards.map().stage(region);
    let is_closing = || stage("eu") == Some(MoveStage::Closing);
    assert!(wait(&sim, WAIT_MAX, is_closing));
    drop(former);
    let is_done = || stage("eu").is_none() && stage(REGION) == Some(MoveStage::Routed);
    assert!(wait(&sim, WAIT_MAX, is_done));
    environment.cluster.end();
}

/// Publishes at QoS 1, and returns whether the PUBACK has come.
async fn is_acknowledged(sim: &Sim, client: &mut Client, level: &str, payload: &str) -> bool {
    let (topic, id) = (format!("gps/{REGION}/van-1/{level}"), PacketId::new(1));
    let publish = publish_packet(&topic, payload, QoS::AtLeastOnce, false, id, false);
    client.send(&publish);
    let answer = client.receive(sim.now() + WAIT_MAX).await;
    matches!(answer, Received::Packet(Packet::PubAck(_)))
}

fn fix(second: u16) -> String {
    format!(r#"{{"ts":176400000{second},"lat":50,"lon":25}}"#)
}

/// The shards that the region leaves.
fn sources(node: &Node) -> impl Iterator<Item = &Shard> {
    (node.shards.iter()).filter(|shard| shard.name.starts_with("default"))
}

/// Begins the move, and slows the disks when the region is sealed.
fn begin_long_import(environment: &Environment) {
    let cluster = &environment.cluster;
    (cluster.ids.iter()).for_each(|id| cluster.disks.slow(*id, 20 * MS));
    move_region(environment, MoveStage::Opened);
    let node = cluster.node(2).unwrap();
    let is_sealed = |shard: &Shard| shard.outline().sealed_at(REGION).is_some();
    let are_sealed = || sources(&node).all(is_sealed);
    assert!(wait(&cluster.sim, WAIT_MAX, are_sealed));
    (cluster.ids.iter()).for_each(|id| cluster.disks.slow(*id, 400 * MS));
}

#[test]
fn a_publisher_waits_for_a_long_import_and_the_former_shards_drop_all_parts() {
    for level in ["note", "position"] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let layout = Layout::with_region("eu").with_new_regions(&[REGION]);
        let environment = environment_with(&sim, layout);
        publish_statuses(&environment, "x".repeat(40_000).leak());
        let (cluster, of_van) = (Arc::clone(&environment.cluster), environment.clone());
        let mut van = call(&sim, CLIENTS, async move {
            let opened = Client::open(&of_van, 2, connect_packet("van", true, 0, None)).await;
            let mut van = opened.expect("the node serves").0;
            assert!(is_acknowledged(&of_van.cluster.sim, &mut van, "position", &fix(0)).await);
            van
        });
        begin_long_import(&environment);

        let (begun, clock) = (sim.now(), Arc::clone(&sim));
        let publish = async move { is_acknowledged(&clock, &mut van, level, &fix(1)).await };
        assert!(call(&sim, CLIENTS, publish), "{level}");
        assert!(sim.now() - begun > 6 * SECOND, "the import was too quick");

        (cluster.ids.iter()).for_each(|id| cluster.disks.slow(*id, MS));
        pass_seconds(&sim, 10);
        let count = |shard: &Shard| shard.replica().unwrap().contents().retained;
        let node = cluster.node(2).unwrap();
        assert!(sources(&node).all(|source| count(source) == 0));
        // The last one is the position of the van.
        assert_eq!(
            count(node.shards.named(REGION).unwrap()),
            u64::from(VANS) + 1
        );
        cluster.end();
    }
}

/// Runs `publish` for each node while a long import advances. It returns whether it has succeeded.
fn assert_waits_on_each_node<F: Future<Output = bool> + Send + 'static>(
    owner: fn(u64) -> u64,
    publish: impl Fn(Environment, u64) -> F,
) {
    for layout in [Layout::with_region("eu"), Layout::with_shares(&["eu"])] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let environment = environment_with(&sim, layout.with_new_regions(&[REGION]));
        publish_statuses(&environment, "x".repeat(40_000).leak());
        begin_long_import(&environment);
        let (ids, begun) = (environment.cluster.ids, sim.now());
        let results = Arc::new(Mutex::new(BTreeMap::new()));
        for &id in ids {
            let (published, results) = (publish(environment.clone(), id), Arc::clone(&results));
            let record = async move {
                let has_succeeded = published.await;
                results.lock().insert(id, has_succeeded);
            };
            sim.spawn(owner(id), Box::pin(record));
        }
        assert!(wait(&sim, WAIT_MAX, || results.lock().len() == ids.len()));
        let results = results.lock().clone();
        assert!(results.values().all(|one| *one), "{results:?}");
        assert!(sim.now() - begun > 6 * SECOND, "the import was too quick");
        environment.cluster.end();
    }
}

#[test]
fn the_next_positions_of_a_new_device_wait_for_a_long_import_too() {
    let publish = |environment: Environment, node| async move {
        let (sim, van) = (&environment.cluster.sim, format!("new-{node}"));
        let opened = Client::open(&environment, node, connect_packet(&van, true, 0, None)).await;
        let mut client = opened.expect("the node serves").0;
        let position = |number| {
            let (topic, id) = (
                format!("gps/{REGION}/{van}/position"),
                PacketId::new(number),
            );
            publish_packet(&topic, &fix(number), QoS::AtLeastOnce, false, id, false)
        };
        client.send_together(&[position(1), position(2)]);
        let early = client.receive(sim.now() + 2 * SECOND).await;
        assert!(matches!(early, Received::Nothing), "{early:?}");
        client.send(&position(3));
        for _ in 0..3 {
            let answer = client.receive(sim.now() + WAIT_MAX).await;
            if !matches!(answer, Received::Packet(Packet::PubAck(_))) {
                return false;
            }
        }
        true
    };
    assert_waits_on_each_node(|_| CLIENTS, publish);
}

#[test]
fn a_request_of_the_api_waits_for_a_long_import() {
    let publish = |environment: Environment, node| async move {
        let message = log::Message {
            topic: format!("gps/{REGION}/van-{node}/note"),
            qos: 1,
            ..Default::default()
        };
        let message = RoutedMessage::from_message(&message).unwrap();
        let node = environment.cluster.node(node).unwrap();
        node.broker.publish_again(message, false).await.is_ok()
    };
    assert_waits_on_each_node(|node| node, publish);
}
