//! A fleet: many devices that each send seldom, at their own pace.

mod consumer;
mod endings;
mod floods;
mod habits;
mod standing;
mod ticks;
mod wills;

use std::collections::VecDeque;
use std::sync::Arc;

use futures::FutureExt as _;
use meridian_geo_engine::Residence;
use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_shard::Offset;
use meridian_shard::log::Event;
use meridian_shard::log::event::Body;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, Clock, EPOCH_MS, MS, Nanos, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::support::failovers::{call, leader};
use crate::support::{environment, environment_with};

/// The observations of all trackers, and their present order.
#[derive(Default)]
struct Observations {
    sent: usize,
    /// For each PUBACK, its time and its delay.
    acknowledged: Vec<(Nanos, Nanos)>,
    /// The PUBACKs that have come at the same time as the one before on their connection.
    acknowledged_together: usize,
    ended_connections: usize,
    /// The trackers send this often; never if it is `None`.
    interval: Option<Nanos>,
    /// The earlier positions that a tracker sends in the same write as its present one.
    stored: u16,
    /// The regions among which the trackers are divided; `eu` if there is none.
    regions: &'static [&'static str],
    /// The clocks of the trackers are so far ahead of the simulation.
    clock_offset_ms: i64,
}

struct Fleet {
    environment: Environment,
    seen: Arc<Mutex<Observations>>,
}

impl Fleet {
    /// Connects `count` trackers to `nodes`, and lets each send its first positions.
    fn start(sim: &Arc<Sim>, count: u64, nodes: &[u64], interval: Nanos) -> Self {
        let fleet = Fleet::connect(led_by_first(environment(sim)), count, nodes, interval);
        fleet.run(interval + SECOND);
        fleet
    }

    /// Lets `count` trackers connect to `nodes` during the next `interval`.
    fn connect(environment: Environment, count: u64, nodes: &[u64], interval: Nanos) -> Self {
        let seen = Arc::<Mutex<Observations>>::default();
        seen.lock().interval = Some(interval);
        for (number, node) in (0..count).zip(nodes.iter().cycle()) {
            let (place, begins) = ((number, *node), interval * number / count);
            let tracker = track(environment.clone(), Arc::clone(&seen), place, begins);
            environment.cluster.sim.spawn(CLIENTS, tracker.boxed());
        }
        Fleet { environment, seen }
    }

    /// Makes each flush of `nodes` take `delay` longer.
    fn slow_disks(&self, nodes: &[u64], delay: Nanos) {
        for node in nodes {
            self.environment.cluster.disks.slow(*node, delay);
        }
    }

    /// Runs for `time`. Returns the delays of the PUBACKs in it.
    fn run(&self, time: Nanos) -> Vec<Nanos> {
        let (sim, begun) = (
            &self.environment.cluster.sim,
            self.environment.cluster.sim.now(),
        );
        sim.run_until(begun + time, || false);
        let acknowledged = &self.seen.lock().acknowledged;
        let new = acknowledged.iter().filter(|(at, _)| *at > begun);
        new.map(|(_, delay)| *delay).collect()
    }

    /// The last index of the longest log, and the sum of the terms of all shards.
    fn entries_and_terms(&self) -> (u64, u64) {
        let node = self.environment.cluster.node(THREE_NODES[0]);
        let node = node.expect("it serves");
        let statuses = node.shards.iter().map(|shard| shard.group.status());
        statuses.fold((0, 0), |(entries, terms), status| {
            (entries.max(status.last_index), terms + status.term)
        })
    }

    /// Lets one more device send a position to `node`. Returns its connection.
    fn add_device(&self, node: u64) -> Client {
        let environment = self.environment.clone();
        call(&self.environment.cluster.sim, CLIENTS, async move {
            let opened = Client::open(&environment, node, connect_packet("van", true, 0, None));
            let (mut client, _) = opened.await.expect("the node serves");
            publish_position(&mut client, environment.cluster.sim.now(), 0).await;
            client
        })
    }

    /// The events of all shards.
    fn events(&self) -> Vec<Arc<Event>> {
        let node = self.environment.cluster.node(THREE_NODES[2]);
        let node = node.expect("it serves");
        let shards = node.shards.iter();
        let events = shards.flat_map(|shard| shard.events(Offset(0), usize::MAX).unwrap());
        events.map(|(_, event)| event).collect()
    }

    /// The devices with the alert `deviceOffline`.
    fn offline(&self) -> Vec<String> {
        let device = |event: Arc<Event>| match &event.body {
            Some(Body::Alert(alert)) if alert.r#type == "deviceOffline" => {
                Some(alert.device.clone())
            }
            _ => None,
        };
        self.events().into_iter().filter_map(device).collect()
    }

    /// The most moves between shards that one of the first `count` trackers has made.
    fn most_moves(&self, count: u64) -> u64 {
        let cluster = &self.environment.cluster;
        let mut most = 0;
        for node in cluster.ids.iter().filter_map(|id| cluster.node(*id)) {
            for state in node.shards.iter().filter_map(|shard| shard.replica()) {
                for name in (0..count).map(|number| format!("truck-{number}")) {
                    if let Residence::Here { moves, .. } = state.residence(&name) {
                        most = most.max(moves);
                    }
                }
            }
        }
        most
    }

    /// Lets the trackers park, and checks that all their positions are acknowledged within `time`.
    fn end(self, time: Nanos) {
        self.seen.lock().interval = None;
        self.run(time);
        let seen = self.seen.lock();
        assert_eq!(seen.ended_connections, 0);
        assert_eq!(seen.acknowledged.len(), seen.sent);
        self.environment.cluster.end();
    }
}

/// Gives all shards to the first node, so that a test knows which nodes forward their fixes.
fn led_by_first(environment: Environment) -> Environment {
    let cluster = &environment.cluster;
    let first = cluster.node(THREE_NODES[0]).expect("it serves");
    for shard in first.shards.iter() {
        let (node, name, to) = (leader(cluster, &shard.name), shard.name.clone(), first.id);
        call(&cluster.sim, node.id.0, async move {
            let group = &node.shards.named(&name).expect("each node has it").group;
            group.transfer_leader(to).await.unwrap();
        });
    }
    cluster.sim.run_until(cluster.sim.now() + SECOND, || false);
    environment
}

/// Sends a position of the device `van`, so many steps from its first one, and awaits the PUBACK.
async fn publish_position(client: &mut Client, now: Nanos, steps: u8) {
    let ts = EPOCH_MS + (now / MS) as i64 + 1000 * i64::from(steps);
    let lat = 50.0 + f64::from(steps) / 2000.0;
    let fix = format!(r#"{{"ts":{ts},"lat":{lat},"lon":25}}"#);
    let (topic, id) = ("gps/eu/van/position", PacketId::new(1));
    let publish = publish_packet(topic, &fix, QoS::AtLeastOnce, false, id, false);
    client.send(&publish);
    let answer = client.receive(now + SECOND).await;
    assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
}

/// Sends moving positions at QoS 1, whether the earlier ones are acknowledged or not.
async fn track(
    environment: Environment,
    seen: Arc<Mutex<Observations>>,
    (number, node): (u64, u64),
    begins: Nanos,
) {
    environment.cluster.sim.sleep(begins).await;
    let mut due = environment.cluster.sim.now() + 200 * MS;
    let name = format!("truck-{number}");
    let opened = Client::open(&environment, node, connect_packet(&name, true, 0, None)).await;
    let (mut client, _) = opened.expect("the node serves");
    let (mut waiting, mut id, mut last_answer) = (VecDeque::new(), 0, None);
    loop {
        let received = client.receive(due).await;
        let (mut seen, now) = (seen.lock(), environment.cluster.sim.now());
        match (received, seen.interval) {
            (Received::Packet(Packet::PubAck(ack)), _) if !ack.reason.is_error() => {
                let sent = waiting.pop_front().expect("a position was sent");
                seen.acknowledged.push((now, now - sent));
                let before = last_answer.replace(now);
                seen.acknowledged_together += usize::from(before.is_some_and(|at| now - at < MS));
            }
            (Received::Nothing, Some(interval)) => {
                let count = seen.stored + 1;
                let mut regions = seen.regions.iter().cycle();
                let region = regions.nth(number as usize / 3).unwrap_or(&"eu");
                let topic = format!("gps/{region}/{name}/position");
                let position = |age: u16| {
                    id += 1;
                    let at = now - interval * Nanos::from(age) / Nanos::from(count);
                    let ts = EPOCH_MS + seen.clock_offset_ms + (at / MS) as i64;
                    let lat = 50.0 + f64::from(id) / 1000.0;
                    let fix = format!(r#"{{"ts":{ts},"lat":{lat:.3},"lon":25}}"#);
                    waiting.push_back(now);
                    let id = PacketId::new(id);
                    publish_packet(&topic, &fix, QoS::AtLeastOnce, false, id, false)
                };
                client.send_together(&Vec::from_iter((0..count).rev().map(position)));
                seen.sent += usize::from(count);
                due += interval;
            }
            (Received::Nothing, None) => due += 3600 * SECOND,
            (Received::Packet(_) | Received::Lost, _) => return seen.ended_connections += 1,
        }
    }
}

#[test]
fn overload_delays_positions_but_ends_no_connection_and_changes_no_leader() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    // 600 positions a second, at the node that leads no shard.
    let fleet = Fleet::start(&sim, 1800, &THREE_NODES[2..], 3 * SECOND);
    let (_, terms) = fleet.entries_and_terms();
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(4 * SECOND);
    let early = fleet.run(9 * SECOND).len();
    let late = fleet.run(9 * SECOND);
    assert!(early < 9 * 300, "the load is twice the capacity: {early}");
    assert!(late.len() * 10 >= early * 9, "{early}, then {}", late.len());
    let longest = late.into_iter().max();
    assert!(
        longest > Some(10 * SECOND),
        "above all timeouts: {longest:?}"
    );
    fleet.slow_disks(THREE_NODES, 0);
    fleet.run(2 * SECOND);
    assert!(fleet.run(SECOND).iter().all(|delay| *delay < 100 * MS));
    assert_eq!(fleet.entries_and_terms().1, terms);
    fleet.end(SECOND);
}

#[test]
fn the_overload_of_a_follower_does_not_count_as_silence_of_a_lost_device() {
    // The simulation has a grace of 5 s, which begins 2 s after the end of a connection.
    for (devices, while_slow) in [(10, &["van"][..]), (1000, &[])] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let fleet = Fleet::start(&sim, devices, &THREE_NODES[2..], SECOND);
        let van = fleet.add_device(THREE_NODES[0]);
        fleet.slow_disks(THREE_NODES, 900 * MS);
        fleet.run(4 * SECOND);
        van.cut();
        fleet.run(16 * SECOND);
        assert_eq!(fleet.offline(), while_slow);
        fleet.seen.lock().interval = None;
        fleet.slow_disks(THREE_NODES, 0);
        fleet.run(3 * SECOND);
        assert_eq!(fleet.offline(), while_slow, "it may be on its way back");
        fleet.run(9 * SECOND);
        assert_eq!(fleet.offline(), ["van"]);
        fleet.end(SECOND);
    }
}

#[test]
fn the_overload_of_a_node_still_counts_when_that_node_has_failed() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = Fleet::start(&sim, 1000, &THREE_NODES[1..2], SECOND);
    let van = fleet.add_device(THREE_NODES[0]);
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(4 * SECOND);
    van.cut();
    fleet.run(16 * SECOND);
    fleet.environment.cluster.crash(THREE_NODES[1]);
    fleet.slow_disks(THREE_NODES, 0);
    let is_offline = || fleet.offline().contains(&"van".to_owned());
    fleet.run(5 * SECOND);
    assert!(!is_offline(), "it may be on its way back");
    fleet.run(9 * SECOND);
    assert!(is_offline());
    fleet.environment.cluster.end();
}

/// Overloads the cluster through `node`. Then the trackers park, and all logs stand still for
/// `stall`. Returns 6 s later.
fn stall_during_overload(sim: &Arc<Sim>, node: u64, stall: Nanos) -> Fleet {
    let fleet = Fleet::start(sim, 1000, &[node], SECOND);
    fleet.slow_disks(THREE_NODES, 900 * MS);
    fleet.run(5 * SECOND);
    let disks = &fleet.environment.cluster.disks;
    let lag = |time| THREE_NODES.iter().for_each(|node| disks.lag(*node, time));
    lag(stall);
    fleet.seen.lock().interval = None;
    fleet.run(2 * SECOND);
    lag(0);
    assert_eq!(fleet.run(4 * SECOND), [0; 0]);
    fleet
}

#[test]
fn a_stall_of_seconds_during_an_overload_ends_no_connection() {
    // The first node leads the shard, and the last one does not.
    for node in [THREE_NODES[0], THREE_NODES[2]] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let fleet = stall_during_overload(&sim, node, 7 * SECOND);
        // The node stays overloaded, although no wait for room ends.
        let serving = fleet.environment.cluster.node(node).expect("it serves");
        let wait = serving.shards.full_queue_wait();
        assert!(wait.is_some_and(|wait| wait.as_secs() >= 4), "{wait:?}");
        fleet.slow_disks(THREE_NODES, 0);
        fleet.end(6 * SECOND);
    }
}

#[test]
fn clients_are_refused_when_a_stall_outlasts_the_window_after_an_overload() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = stall_during_overload(&sim, THREE_NODES[2], 120 * SECOND);
    fleet.run(6 * SECOND);
    assert_eq!(fleet.seen.lock().ended_connections, 0);
    // After the window of 15 s come the usual limits: 5 s for room, and 4 s for the last batch.
    fleet.run(14 * SECOND);
    assert_eq!(fleet.seen.lock().ended_connections, 1000);
    fleet.environment.cluster.end();
}

#[test]
fn a_subscribe_waits_for_the_earlier_publishes_of_its_client_while_the_log_is_only_slow() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = Fleet::connect(environment(&sim), 0, THREE_NODES, SECOND);
    let (environment, (report, mut reported)) = (fleet.environment.clone(), oneshot::channel());
    let talk = async move {
        let connect = connect_packet("late", true, 0, None);
        let opened = Client::open(&environment, THREE_NODES[2], connect).await;
        let (mut client, _) = opened.expect("the node serves");
        for node in THREE_NODES {
            environment.cluster.disks.slow(*node, 1700 * MS);
        }
        // The second publish waits for the entry of the first one.
        for state in ["old", "new"] {
            let publish = publish_packet("state", state, QoS::AtMostOnce, true, None, false);
            client.send(&publish);
            environment.cluster.sim.sleep(50 * MS).await;
        }
        let (begun, mut received) = (environment.cluster.sim.now(), Vec::new());
        let (filters, keep) = (["state".to_owned()], |_: &mut _, it| received.push(it));
        assert!(client.subscribe(&filters, QoS::AtMostOnce, keep).await);
        let waited = environment.cluster.sim.now() - begun;
        while let Received::Packet(packet) = client.receive(begun + waited + 5 * SECOND).await {
            received.push(packet);
        }
        report.send((waited, received)).expect("the test waits");
    };
    sim.spawn(CLIENTS, talk.boxed());
    fleet.run(20 * SECOND);
    let (waited, received) = reported.try_recv().expect("the client has ended");
    let [Packet::Publish(retained)] = &received[..] else {
        panic!("{} packets", received.len());
    };
    assert_eq!(retained.payload, "new");
    assert!(waited > 3 * SECOND, "not above the time limit: {waited} ns");
    fleet.slow_disks(THREE_NODES, 0);
    fleet.end(SECOND);
}

#[test]
fn piled_up_positions_share_a_batch_and_are_answered_while_the_next_ones_wait() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    // 800 positions a second, at the node that leads no shard.
    let fleet = Fleet::start(&sim, 400, &THREE_NODES[2..], 2 * SECOND);
    fleet.slow_disks(THREE_NODES, 600 * MS);
    fleet.seen.lock().stored = 3;
    fleet.run(7 * SECOND);
    let before = fleet.seen.lock().acknowledged_together;
    let answers = fleet.run(3 * SECOND).len();
    let together = fleet.seen.lock().acknowledged_together - before;
    assert!(answers > 300, "{answers}");
    assert!(10 * together > 7 * answers, "{together} of {answers}");
    // Each device has positions that wait for room by now.
    let events = fleet.events().into_iter();
    let logged = events.filter(|event| matches!(event.body, Some(Body::Message(_))));
    let (logged, acknowledged) = (logged.count(), fleet.seen.lock().acknowledged.len());
    assert!(
        (acknowledged..acknowledged + 300).contains(&logged),
        "{acknowledged} of {logged}"
    );
    fleet.slow_disks(THREE_NODES, 0);
    fleet.end(3 * SECOND);
}

/// The trackers of [`arrive`].
const ARRIVING: u64 = 120;

/// Lets trackers connect to all nodes. If they `are_known`, they have sent positions.
fn arrive(sim: &Arc<Sim>, layout: Layout, are_known: bool) -> Fleet {
    let nodes = layout.ids;
    let fleet = Fleet::connect(environment_with(sim, layout), ARRIVING, nodes, SECOND);
    if are_known {
        fleet.run(2 * SECOND);
    }
    fleet
}

/// Checks that trackers keep their connections while each flush takes `delay` longer. They are new,
/// or they change their region, and then move only once.
fn check_slow_arrivals(layout: Layout, are_known: bool, (seed, delay): (u64, Nanos)) {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let nodes = layout.ids;
    let fleet = arrive(&sim, layout, are_known);
    fleet.slow_disks(nodes, delay);
    fleet.run(2 * SECOND);
    fleet.seen.lock().regions = if are_known { &["us"] } else { &[] };
    fleet.run(14 * SECOND);
    assert!(!fleet.run(2 * SECOND).is_empty());
    fleet.slow_disks(nodes, 0);
    fleet.run(3 * SECOND);
    assert_eq!(fleet.seen.lock().ended_connections, 0, "seed {seed}");
    assert_eq!(fleet.most_moves(ARRIVING), u64::from(are_known));
    fleet.end(2 * SECOND);
}

fn check_new_devices(layout: &Layout) {
    for (seed, delay) in [(1, 900 * MS), (2, 1400 * MS)] {
        check_slow_arrivals(layout.clone(), false, (seed, delay));
    }
}

/// A commit takes up to two flushes here, and must not take more than 2 s.
fn check_changes_of_region(layout: &Layout) {
    for seed in 1..=4 {
        check_slow_arrivals(layout.clone(), true, (seed, 900 * MS));
    }
}

#[test]
fn slow_logs_end_no_connection_of_a_new_device() {
    check_new_devices(&Layout::with_region("eu"));
}

#[test]
fn slow_logs_end_no_connection_of_a_new_device_on_light_nodes() {
    check_new_devices(&Layout::with_shares(&["eu", "us"]));
}

#[test]
fn slow_logs_end_no_connection_of_a_device_that_changes_its_region() {
    check_changes_of_region(&Layout::with_region("eu"));
}

#[test]
fn slow_logs_end_no_connection_of_a_device_that_changes_its_region_on_light_nodes() {
    check_changes_of_region(&Layout::with_shares(&["eu", "us"]));
}

#[test]
fn a_node_whose_replicas_always_lag_takes_new_devices() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    // The devices of the other nodes keep the log growing.
    let fleet = arrive(&sim, Layout::with_region("eu"), false);
    let disks = &fleet.environment.cluster.disks;
    disks.lag(THREE_NODES[2], 1500 * MS);
    fleet.run(14 * SECOND);
    disks.lag(THREE_NODES[2], 0);
    fleet.end(3 * SECOND);
}
