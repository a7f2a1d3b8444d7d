//! Consumers that replay, or whose group changes, while devices send and nodes crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use meridian_mqtt::packet::{Packet, QoS};
use meridian_simulation::clients::{Client, Environment, Received};
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{Layout, Scenario, THREE_NODES};
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{CLIENTS, MS, Nanos, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::device::{Tracker, connect};
use crate::support::{environment_with, seeds};

const DEVICES: u64 = 8;
const POSITIONS: u64 = 100;
const REPLAY: &str = "$since/1h/geo/+/+/position";
const GROUP: &str = "$share/g/geo/+/+/position";

/// By topic: the numbers of the positions, in the order of their first arrivals.
type Arrivals = Arc<Mutex<BTreeMap<String, Vec<u64>>>>;

/// Sends each position until it is acknowledged. Its number is in its altitude.
async fn track(environment: Environment, device: u64) {
    let (sim, name) = (&environment.cluster.sim, format!("truck-{device}"));
    let region = ["eu", "us"][device as usize % 2];
    let mut tracker = Tracker::connect(&environment, region, &name).await;
    for number in 0..POSITIONS {
        let (ts, lat) = (1_763_990_000 + 10 * number, 50.0 + number as f64 / 1000.0);
        let fix = format!(r#"{{"ts":{ts},"lat":{lat:.3},"lon":25,"alt_m":{number}}}"#);
        tracker.send(&fix).await;
        sim.sleep(200 * MS).await;
    }
}

#[derive(Clone)]
struct Consumer {
    name: &'static str,
    filter: &'static str,
    expiry_s: u32,
    /// The time for which it works, and that of one connection.
    lifetime: Nanos,
    stay: Nanos,
    arrivals: Arrivals,
}

impl Consumer {
    fn new(name: &'static str, filter: &'static str, expiry_s: u32) -> Self {
        Consumer {
            name,
            filter,
            expiry_s,
            lifetime: 1000 * SECOND,
            stay: 1000 * SECOND,
            arrivals: Arrivals::default(),
        }
    }

    async fn run(self, environment: Environment) {
        let sim = &environment.cluster.sim;
        let (end, filters) = (sim.now() + self.lifetime, [self.filter.to_owned()]);
        while sim.now() < end {
            let mut client = connect(&environment, self.name, self.expiry_s).await;
            if self.expiry_s == 0 {
                self.arrivals.lock().clear();
            }
            let take = |client: &mut Client, packet| self.take(client, packet);
            if client.subscribe(&filters, QoS::AtLeastOnce, take).await {
                let until = end.min(sim.now() + self.stay);
                while let Received::Packet(packet) = client.receive(until).await {
                    self.take(&mut client, packet);
                }
            }
        }
    }

    fn take(&self, client: &mut Client, packet: Packet) {
        let Packet::Publish(publish) = packet else {
            return;
        };
        let position = String::from_utf8_lossy(&publish.payload);
        let (_, altitude) = position.split_once(r#""alt_m":"#).unwrap();
        let number: u64 = altitude.split(['.', ',']).next().unwrap().parse().unwrap();
        let mut arrivals = self.arrivals.lock();
        let of_device = arrivals
            .entry(publish.topic.unwrap().to_string())
            .or_default();
        // A message that moves to another member is new to that one.
        let may_repeat = publish.dup || self.filter == GROUP;
        if !may_repeat || !of_device.contains(&number) {
            of_device.push(number);
        }
        client.acknowledge(Packet::PubAck, publish.packet_id.unwrap());
    }

    fn has_all(&self) -> bool {
        let arrivals = self.arrivals.lock();
        let is_whole = |numbers: &&Vec<u64>| numbers.iter().copied().eq(0..POSITIONS);
        arrivals.values().filter(is_whole).count() as u64 == DEVICES
    }
}

/// Returns the arrivals of the consumers that lack a position, or have one twice or out of order.
fn faults(seed: u64) -> Vec<String> {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let layout = match seed % 2 {
        0 => Layout::full(&sim, THREE_NODES),
        _ => Layout::of_run(&sim, Scenario::Light, Plan::Ordinary),
    };
    let (environment, mut rng) = (environment_with(&sim, layout), sim.rng("crashes"));
    let cluster = &environment.cluster;
    let pass = |time| sim.run_until(sim.now() + time, || false);
    let start = |one: &Consumer| sim.spawn(CLIENTS, one.clone().run(environment.clone()).boxed());
    let group = Consumer::new("stays", GROUP, 1000);
    start(&group);
    start(&Consumer {
        name: "stays too",
        ..group.clone()
    });
    for (name, expiry_s) in [("is away", 1000), ("expires", 4)] {
        start(&Consumer {
            name,
            expiry_s,
            lifetime: 2 * SECOND,
            ..group.clone()
        });
    }
    pass(SECOND);
    for device in 0..DEVICES {
        sim.spawn(CLIENTS, track(environment.clone(), device).boxed());
    }
    pass(3 * SECOND);
    let restless = Consumer {
        stay: rng.u64(300 * MS..2 * SECOND),
        ..Consumer::new("persistent", REPLAY, 1000)
    };
    // It gets devices whose events wait for the members that are offline.
    start(&Consumer {
        name: "joins",
        ..group.clone()
    });
    let consumers = [group, restless, Consumer::new("clean", REPLAY, 0)];
    consumers[1..].iter().for_each(start);
    pass(rng.u64(..200 * MS));
    for _ in 0..3 {
        let node = cluster.any_node(&mut rng);
        cluster.crash(node);
        pass(rng.u64(..3 * SECOND));
        cluster.start(node);
        pass(rng.u64(3 * SECOND..6 * SECOND));
    }
    let end = sim.now() + 90 * SECOND;
    while sim.now() < end && !consumers.iter().all(Consumer::has_all) {
        pass(SECOND);
    }
    cluster.ids.iter().for_each(|id| cluster.check_states(*id));
    cluster.end();
    let faulty = consumers.iter().filter(|one| !one.has_all());
    faulty
        .map(|one| format!("seed {seed}, {}: {:?}", one.name, one.arrivals.lock()))
        .collect()
}

#[test]
fn replays_and_groups_get_each_position_in_order_while_nodes_crash() {
    // In seed 23, a member leaves between the choice of its events and their handover.
    let seeds = seeds("MERIDIAN_CONSUMER_SEEDS", 22..24, 22..222);
    let faults = on_all_cores(seeds, faults).concat();
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
