//! A command "only while parked" reaches no vehicle that contradicts it, while leaders fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt as _;
use meridian_base::runtime;
use meridian_core::condition_check::CHECK_LIFETIME_MS;
use meridian_fleet::jobs::JobCondition;
use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_simulation::clients::{Client, Environment, Received, publish_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Defect;
use meridian_simulation::sim::{CLIENTS, MS, Nanos, SECOND};
use parking_lot::Mutex;
use serde_json::json;

use crate::jobs::{SESSION_EXPIRY_S, add_job, devices, is_sending, start};
use crate::support::WAIT_MAX;
use crate::support::device::{Tracker, connect};
use crate::support::failovers::{self, Failovers, REGION, TARGETS, wait};

const JOBS: u32 = 6;
/// A command and a position can cross each other for this time: the check, and the network.
const CROSSING_MAX: Nanos = (CHECK_LIFETIME_MS.unsigned_abs() + 500) * MS;

#[derive(Default)]
struct Observations {
    known: usize,
    /// From now on, all vehicles stand and stay connected.
    is_evening: bool,
    topics: BTreeSet<String>,
    violations: Vec<String>,
}

/// A vehicle whose tracker repeats one place, as in a tunnel. So the state of the shard always has
/// it as stopped, and the movement filter holds its fixes back.
struct TunnelVehicle {
    environment: Environment,
    name: String,
    rng: Rng,
    observed: Arc<Mutex<Observations>>,
    clock_ahead_ms: i64,
    /// Whether it has said on this connection that it stands.
    has_confirmed: bool,
    /// When a node has first acknowledged that it drives.
    contradicts_since: Option<Nanos>,
}

impl TunnelVehicle {
    fn now(&self) -> Nanos {
        self.environment.cluster.sim.now()
    }

    fn fix(&self, age_ms: i64, speed_mps: u8) -> String {
        let ts = runtime::wall_ms() + self.clock_ahead_ms - age_ms;
        json!({"ts": ts, "lat": 50, "lon": 25, "speed_mps": speed_mps}).to_string()
    }

    async fn run(mut self) {
        let mut tracker = Tracker::connect(&self.environment, REGION, &self.name).await;
        for age_ms in [900_000, 500_000] {
            tracker.send(&self.fix(age_ms, 0)).await;
        }
        drop(tracker);
        self.observed.lock().known += 1;
        let filters = [format!("cmd/{REGION}/{}/+", self.name)];
        loop {
            let mut client = connect(&self.environment, &self.name, SESSION_EXPIRY_S).await;
            self.has_confirmed = false;
            let take = |client: &mut Client, packet| self.take(client, packet);
            if client.subscribe(&filters, QoS::AtLeastOnce, take).await {
                self.report(&mut client).await;
            }
            client.cut();
            let away = self.rng.u64(SECOND..5 * SECOND);
            self.environment.cluster.sim.sleep(away).await;
        }
    }

    /// Sends fixes until the connection is lost, or the vehicle leaves the network.
    async fn report(&mut self, client: &mut Client) -> Option<()> {
        for _ in 0..self.rng.u8(..3) {
            let age_ms = self.rng.i64(60_000..400_000);
            self.send(client, self.fix(age_ms, 0)).await?;
        }
        loop {
            let stands = self.observed.lock().is_evening || self.rng.u8(..3) > 0;
            for _ in 0..self.rng.u8(2..7) {
                if stands {
                    (self.has_confirmed, self.contradicts_since) = (true, None);
                }
                self.send(client, self.fix(0, if stands { 0 } else { 22 }))
                    .await?;
                if !stands {
                    self.contradicts_since = self.contradicts_since.or(Some(self.now()));
                }
                let until = self.now() + self.rng.u64(500 * MS..1500 * MS);
                while let Received::Packet(packet) = client.receive(until).await {
                    self.take(client, packet);
                }
            }
            if !self.observed.lock().is_evening && self.rng.bool() {
                return Some(());
            }
        }
    }

    async fn send(&self, client: &mut Client, fix: String) -> Option<()> {
        let (topic, id) = (
            format!("gps/{REGION}/{}/position", self.name),
            PacketId::new(1),
        );
        client.send(&publish_packet(
            &topic,
            &fix,
            QoS::AtLeastOnce,
            false,
            id,
            false,
        ));
        loop {
            match client.receive(self.now() + 8 * SECOND).await {
                Received::Packet(Packet::PubAck(ack)) => {
                    return (!ack.reason.is_error()).then_some(());
                }
                Received::Packet(packet) => self.take(client, packet),
                Received::Lost | Received::Nothing => return None,
            }
        }
    }

    fn take(&self, client: &mut Client, packet: Packet) {
        let Packet::Publish(publish) = packet else {
            return;
        };
        client.acknowledge(Packet::PubAck, publish.packet_id.unwrap());
        let (topic, mut observed) = (publish.topic.unwrap().to_string(), self.observed.lock());
        let drives = (self.contradicts_since).is_some_and(|at| self.now() - at > CROSSING_MAX);
        for (is_violated, words) in [
            (drives, "that drives"),
            (!self.has_confirmed, "that has not confirmed its stop"),
            (!observed.topics.insert(topic.clone()), "twice"),
        ] {
            let violation = is_violated.then(|| format!("{topic} reaches a vehicle {words}"));
            observed.violations.extend(violation);
        }
    }
}

fn run_jobs(cluster: &Arc<Cluster>, failovers: &mut Failovers) -> Vec<String> {
    let environment = start(cluster);
    let (sim, observed) = (&cluster.sim, Arc::<Mutex<Observations>>::default());
    for name in devices() {
        let mut rng = sim.rng(&name);
        let vehicle = TunnelVehicle {
            environment: environment.clone(),
            clock_ahead_ms: rng.i64(-20_000..20_000),
            name,
            rng,
            observed: Arc::clone(&observed),
            has_confirmed: false,
            contradicts_since: None,
        };
        sim.spawn(CLIENTS, vehicle.run().boxed());
    }
    assert!(wait(sim, WAIT_MAX, || observed.lock().known == devices().count()));
    for (number, group) in (0..JOBS).zip(TARGETS.into_iter().cycle()) {
        add_job(cluster, number, &[JobCondition::Parked]);
        failovers.interrupt(group, is_sending);
    }
    observed.lock().is_evening = true;
    sim.run_until(sim.now() + 20 * SECOND, || false);
    // An earlier command may be lost with a connection, and is then not sent again.
    let job = add_job(cluster, JOBS, &[JobCondition::Parked]);
    let topics = BTreeSet::from_iter(devices().map(|name| format!("cmd/{REGION}/{name}/{job}")));
    let have_all = wait(sim, WAIT_MAX, || {
        observed.lock().topics.is_superset(&topics)
    });
    let mut violations = observed.lock().violations.clone();
    violations.extend((!have_all).then(|| "a vehicle that stands lacks its command".to_owned()));
    violations
}

#[test]
fn a_command_reaches_only_vehicles_that_confirm_its_condition_while_leaders_fail() {
    failovers::assert_seeds_pass(run_jobs);
}

#[test]
fn a_command_that_outlives_the_check_of_its_condition_is_found() {
    failovers::assert_finds(
        run_jobs,
        Defect::ForgetsConditions,
        "reaches a vehicle that",
    );
}
