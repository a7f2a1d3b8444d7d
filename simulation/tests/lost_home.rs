//! The home shard of a session returns, and has missed many events of another shard.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use meridian_core::limits::{DefaultLimit, LimitsConfig};
use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_proto::NodeId;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::Layout;
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{CLIENTS, MS, Nanos, SECOND, Sim, SimRuntime};
use serde_json::Value;

use crate::support::failovers::{self, call};
use crate::support::{WAIT_MAX, seeds};

const TOPIC: &str = "t/ams/notes";
const NOTICES: &str = "$SYS/session/lost";
const HOME: &str = "oulu";
/// A majority of the home, and of no other shard.
const CRASHED: [u64; 2] = [4, 5];
/// The node that puts the sessions of its clients into the home.
const READER_NODE: u64 = 2;
const BATCH: u64 = 200;
/// So many messages are enough for the log to delete some that the home lacks.
const BEYOND_QUOTA: u64 = 18_000;

async fn open(environment: &Environment, node: u64, name: &str, expiry_s: u32) -> Client {
    let connect = connect_packet(name, expiry_s == 0, expiry_s, None);
    let opened = Client::open(environment, node, connect).await;
    opened.expect("the node takes the client").0
}

/// Publishes ten batches a second.
async fn publish(environment: Environment, numbers: Range<u64>) {
    let sim = &environment.cluster.sim;
    let mut client = open(&environment, 1, "publisher", 0).await;
    for batch in Vec::from_iter(numbers).chunks(BATCH as usize) {
        let begun = sim.now();
        let packet = |number: &u64| {
            let (id, qos) = (PacketId::new((number % BATCH) as u16 + 1), QoS::AtLeastOnce);
            publish_packet(TOPIC, &number.to_string(), qos, false, id, false)
        };
        client.send_together(&Vec::from_iter(batch.iter().map(packet)));
        for _ in batch {
            match client.receive(begun + WAIT_MAX).await {
                Received::Packet(Packet::PubAck(ack)) if !ack.reason.is_error() => {}
                other => panic!("seed {}: {other:?}", sim.seed),
            }
        }
        sim.sleep_until(begun + 100 * MS).await;
    }
}

/// Returns the messages of the session, and the number of those that its notices name.
async fn read(environment: Environment) -> (Vec<u64>, u64) {
    let (sim, mut numbers, mut lost) = (&environment.cluster.sim, Vec::new(), 0);
    let mut client = open(&environment, READER_NODE, "reader", 3600).await;
    while let Received::Packet(Packet::Publish(message)) =
        client.receive(sim.now() + 3 * SECOND).await
    {
        let body: Value = serde_json::from_slice(&message.payload).unwrap();
        match body.as_u64() {
            Some(number) => numbers.push(number),
            None => lost += body["lost"][0]["count"].as_u64().unwrap(),
        }
        client.acknowledge(Packet::PubAck, message.packet_id.unwrap());
    }
    (numbers, lost)
}

fn subscribe_reader(environment: &Environment) {
    let of_reader = environment.clone();
    call(&environment.cluster.sim, CLIENTS, async move {
        let mut client = open(&of_reader, READER_NODE, "reader", 3600).await;
        let filters = [TOPIC, NOTICES].map(String::from);
        assert!(
            client
                .subscribe(&filters, QoS::AtLeastOnce, |_, _| {})
                .await
        );
    });
}

/// Gives the reader a session in its home, and takes the majority from that shard.
fn start_without_home(sim: &Arc<Sim>, change: impl FnOnce(&mut LimitsConfig)) -> Environment {
    let layout = Layout::with_shares(&["ams", HOME]).with_sessions_in(&[HOME]);
    let cluster = Cluster::new(sim, layout, Plan::Ordinary);
    cluster.change_limits(|limits| {
        limits.max_inflight = DefaultLimit::given(1000);
        change(limits);
    });
    let environment = failovers::start(&cluster, |_| {});
    subscribe_reader(&environment);
    sim.run_until(sim.now() + SECOND, || false);
    CRASHED.iter().for_each(|id| cluster.crash(*id));
    sim.run_until(sim.now() + 8 * SECOND, || false);
    // The first batch waits for the home. A larger one would fill a short queue.
    call(sim, CLIENTS, publish(environment.clone(), 0..1));
    environment
}

/// Lets the home return while the messages up to `count` are published, or shortly after them.
fn lose_home(seed: u64, max_queued: Option<u64>, count: u64) {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let environment = start_without_home(&sim, |limits| {
        limits.max_events = 1000;
        limits.max_queued = max_queued.map_or(limits.max_queued, DefaultLimit::given);
    });
    let cluster = Arc::clone(&environment.cluster);
    let pause = |time: Nanos| sim.run_until(sim.now() + time, || false);
    call(&sim, CLIENTS, publish(environment.clone(), 1..BEYOND_QUOTA));
    let (rest, published) = publish(environment.clone(), BEYOND_QUOTA..count).remote_handle();
    sim.spawn(CLIENTS, rest.boxed());
    pause(sim.rng("return").u64(..2 * SECOND));
    CRASHED.iter().for_each(|id| cluster.start(*id));
    call(&sim, CLIENTS, published);
    pause(8 * SECOND);

    let (numbers, lost) = call(&sim, CLIENTS, read(environment));
    let first = numbers.first().copied();
    let at = format!("seed {seed}: {} from {first:?}", numbers.len());
    assert!(first.is_some() && numbers.is_sorted(), "{at}");
    assert_eq!(numbers.len() as u64 + lost, count, "{at}");
    cluster.end();
}

#[test]
fn a_session_gets_each_message_or_a_notice_of_it() {
    let seeds = seeds("MERIDIAN_LOST_HOME_SEEDS", 0..2, 0..16);
    on_all_cores(seeds, |seed| lose_home(seed, None, BEYOND_QUOTA + 8000));
}

#[test]
fn a_short_queue_gets_messages_that_the_log_still_has() {
    let seeds = seeds("MERIDIAN_LOST_HOME_SEEDS", 6..12, 0..48);
    on_all_cores(seeds, |seed| lose_home(seed, Some(20), BEYOND_QUOTA + 2000));
}

#[test]
fn a_slow_home_catches_up_without_its_backlog_being_read_again_and_again() {
    const BACKLOG: u64 = 30_000;
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = start_without_home(&sim, |_| {});
    let cluster = Arc::clone(&environment.cluster);
    call(&sim, CLIENTS, publish(environment.clone(), 1..BACKLOG));
    for id in CRASHED {
        cluster.start(id);
        cluster.disks.slow(id, 300 * MS);
    }
    sim.run_until(sim.now() + 20 * SECOND, || false);
    let events_read = cluster.groups()["ams"].events_read() as u64;
    assert!(events_read < BACKLOG, "{events_read} events");
    CRASHED.iter().for_each(|id| cluster.disks.slow(*id, 0));
    let (numbers, _) = call(&sim, CLIENTS, read(environment));
    assert_eq!(numbers, Vec::from_iter(0..BACKLOG));
    cluster.end();
}

#[test]
fn a_leader_keeps_the_events_for_the_queues_of_a_home_that_it_has_yet_to_apply() {
    const COUNT: u64 = 3000;
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = Cluster::new(&sim, Layout::with_region("ams"), Plan::Ordinary);
    cluster.change_limits(|limits| {
        limits.max_inflight = DefaultLimit::given(1000);
        (limits.max_events, limits.max_queued.value) = (1000, 100);
        (limits.max_unread_bytes, limits.max_unread_age) = (1 << 30, Duration::from_secs(3600));
    });
    let environment = failovers::start(&cluster, |_| {});
    let pause = |time: Nanos| sim.run_until(sim.now() + time, || false);
    cluster.crash(3);
    pause(5 * SECOND);
    subscribe_reader(&environment);
    call(&sim, CLIENTS, publish(environment.clone(), 0..COUNT));
    let source = failovers::leader(&cluster, "ams");
    let home = source.shards.get(source.shards.home_of("reader"));
    // The node opens its replicas before it learns what they lack.
    cluster
        .others(3)
        .for_each(|other| cluster.network.cut(other, 3));
    cluster.start(3);
    pause(SECOND);
    cluster.groups()[&home.name].stall(3, 15 * SECOND);
    cluster.network.restore_links();
    pause(3 * SECOND);
    call(&sim, source.id.0, async move {
        let group = &source.shards.named("ams").unwrap().group;
        group.transfer_leader(NodeId(3)).await.unwrap();
    });
    pause(15 * SECOND);
    let (numbers, lost) = call(&sim, CLIENTS, read(environment));
    assert_eq!((numbers.len() as u64, lost), (COUNT, 0));
    cluster.end();
}

#[test]
fn a_region_takes_publishes_after_a_request_to_remove_it_while_a_home_is_lost() {
    let sim = Sim::new(0);
    let _guard = SimRuntime::enter(&sim);
    let environment = start_without_home(&sim, |_| {});
    sim.run_until(sim.now() + 5 * SECOND, || false);
    let answer = failovers::remove_region(&environment.cluster, 1, "ams");
    call(&sim, CLIENTS, publish(environment.clone(), 1..2));
    let refusal = answer.unwrap_err().to_string();
    assert!(refusal.contains("shard oulu has no majority"), "{refusal}");
    environment.cluster.end();
}
