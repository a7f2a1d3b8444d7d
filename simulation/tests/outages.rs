//! Five light nodes serve all other regions while the shard of one region has no majority.

use std::sync::Arc;

use futures::FutureExt as _;
use meridian_auth::Scope;
use meridian_fleet::commands::IdSuffix;
use meridian_fleet::jobs::{self, JobState, NewJob};
use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::gaps;
use meridian_shard::log;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::{FIVE_NODES, Layout};
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, SECOND, Sim, SimRuntime};

use crate::support::failovers::{call, wait};
use crate::support::{WAIT_MAX, seeds};

/// Nodes 1 and 3 are a majority of this region, of the meta group and of the default shards.
const HEALTHY: &str = "ams";
/// A region, and the nodes whose loss takes the majority from its shard and from no other one.
const OUTAGES: [(&str, &[u64]); 4] = [
    ("oulu", &[2, 4, 5]),
    ("oulu", &[4, 5]),
    ("hel", &[2, 5]),
    ("rix", &[2, 4]),
];

struct OutageRun {
    environment: Environment,
    cluster: Arc<Cluster>,
    sim: Arc<Sim>,
}

impl OutageRun {
    fn start(sim: &Arc<Sim>, layout: Layout) -> Self {
        let cluster = Cluster::new(sim, layout, Plan::Ordinary);
        OutageRun {
            environment: crate::jobs::start(&cluster),
            cluster,
            sim: Arc::clone(sim),
        }
    }

    /// Sends one fix, once. Returns whether it is acknowledged; if not, the connection must end.
    fn send(&self, node: u64, region: &str, device: &str) -> bool {
        let (environment, now) = (self.environment.clone(), self.sim.now());
        let (ts, lat) = (EPOCH_MS + (now / MS) as i64, 50.0 + (now / MS) as f64 / 1e7);
        let fix = format!(r#"{{"ts":{ts},"lat":{lat:.6},"lon":25}}"#);
        let topic = format!("gps/{region}/{device}/position");
        let packet = publish_packet(
            &topic,
            &fix,
            QoS::AtLeastOnce,
            false,
            PacketId::new(1),
            false,
        );
        let connect = connect_packet(device, true, 0, None);
        let answer = call(&self.sim, CLIENTS, async move {
            let (mut client, _) = Client::open(&environment, node, connect).await?;
            client.send(&packet);
            match client.receive(now + 20 * SECOND).await {
                Received::Packet(Packet::PubAck(ack)) => (!ack.reason.is_error()).then_some(true),
                Received::Packet(Packet::Disconnect(_)) | Received::Lost => Some(false),
                _ => None,
            }
        });
        answer.unwrap_or_else(|| panic!("seed {}: node {node} has lost {topic}", self.sim.seed))
    }

    /// The regions of the states of a device, and the shards that this answer lacks.
    fn regions_of(&self, id: u64, device: &str) -> (Vec<String>, Vec<String>) {
        let (node, scope) = (self.cluster.node(id).unwrap(), Scope::cluster());
        let list = async move { DeviceSelection::all(scope).first(&node, "", 100).await };
        let (found, missing) = call(&self.sim, id, gaps::accept(scope.regions(), list.boxed()));
        let states = found.unwrap().into_iter().filter(|(key, _)| key == device);
        (states.map(|(_, state)| state.region).collect(), missing)
    }

    /// Returns the id of a new job.
    fn add_job(&self, id: u64, device: &str) -> String {
        let node = self.cluster.node(id).unwrap();
        let new = NewJob {
            name: "lock".to_owned(),
            devices: Some(vec![device.to_owned()]),
            wait_for_connection: Some(false),
            ..NewJob::default()
        };
        let added = async move { jobs::add(&node, Scope::cluster(), new, IdSuffix(0)).await };
        call(&self.sim, id, added).unwrap().id.clone()
    }

    fn completes(&self, job: &str) -> bool {
        let node = self.cluster.node(1).unwrap();
        wait(&self.sim, WAIT_MAX, || {
            jobs::get(&node, Scope::cluster(), job)
                .is_ok_and(|job| job.state(0) == JobState::Completed)
        })
    }

    /// Asserts that a node does each kind of work at the first attempt, and waits for no timeout.
    fn assert_serves(&self, id: u64, lost: &str) {
        let (node, begun) = (self.cluster.node(id).unwrap(), self.sim.now());
        let (at, new) = (
            format!("seed {}, node {id}", self.sim.seed),
            format!("new-{begun}"),
        );
        assert_eq!(node.cluster.readiness.not_ready(), None, "{at}");
        assert!(
            node.cluster.readiness.not_strictly_ready().is_some(),
            "{at}"
        );
        assert!(
            self.send(id, HEALTHY, "known") && self.send(id, HEALTHY, &new),
            "{at}"
        );
        assert!(self.send(id, "without-shard", &new), "{at}");
        assert!(!self.send(id, lost, "known"), "{at}");
        assert_eq!(self.regions_of(id, "known").0, [HEALTHY], "{at}");
        let (found, missing) = self.regions_of(id, "rover");
        assert_eq!([found, missing].concat(), [lost], "{at}");
        let job = self.add_job(id, &new);
        let change = async move {
            node.cluster
                .groups
                .change_fences(log::PutFences::default())
                .await
        };
        assert!(matches!(call(&self.sim, id, change), Ok(Some(_))), "{at}");
        let took_ms = (self.sim.now() - begun) / MS;
        assert!(took_ms < 2000, "{at}: {took_ms} ms");
        assert!(self.completes(&job), "{at}");
    }

    fn restart(&self, id: u64) {
        self.cluster.crash(id);
        self.cluster.start(id);
        let serves = wait(&self.sim, 20 * SECOND, || self.cluster.node(id).is_some());
        assert!(serves, "seed {}: node {id} does not start", self.sim.seed);
        self.pause();
    }

    /// Lets the other groups elect their leaders.
    fn pause(&self) {
        self.sim.run_until(self.sim.now() + 8 * SECOND, || false);
    }
}

fn lose_shard(seed: u64) {
    let sim = Sim::new(seed);
    let _guard = SimRuntime::enter(&sim);
    let (lost, crashed) = OUTAGES[seed as usize % OUTAGES.len()];
    let (layout, has_full_node) = (Layout::with_shares(&[HEALTHY, lost]), seed % 8 >= 4);
    let run = OutageRun::start(
        &sim,
        if has_full_node {
            layout.with_full_node(3)
        } else {
            layout
        },
    );
    assert!(run.send(1, lost, "rover") && run.send(1, HEALTHY, "known"));
    run.pause();
    let waiting_job = run.add_job(1, "rover");
    crashed.iter().for_each(|id| run.cluster.crash(*id));
    run.pause();
    for id in FIVE_NODES.iter().filter(|id| !crashed.contains(id)) {
        run.assert_serves(*id, lost);
    }
    // Only if no replica is left can a device of the lost shard be taken for a new one.
    let has_twin = run.send(1, HEALTHY, "rover");
    assert_eq!(
        has_twin,
        crashed.len() == 3 && !has_full_node,
        "seed {seed}"
    );
    // The node also forgets that it has created that state.
    run.restart(1);
    if !has_twin {
        run.assert_serves(1, lost);
    }
    crashed.iter().for_each(|id| run.cluster.start(*id));
    assert!(run.completes(&waiting_job), "seed {seed}");
    run.pause();
    run.pause();
    let region = if has_twin { HEALTHY } else { lost };
    for id in FIVE_NODES {
        assert_eq!(
            run.regions_of(*id, "rover"),
            (vec![region.to_owned()], vec![]),
            "seed {seed}"
        );
        run.cluster.check_states(*id);
    }
    assert!(
        run.send(3, lost, "rover") && run.send(3, lost, "known"),
        "seed {seed}"
    );
    run.cluster.end();
}

#[test]
fn clients_of_other_shards_do_not_notice_a_shard_without_a_majority() {
    // The short form has each outage once, and two of them with a full node.
    on_all_cores(seeds("MERIDIAN_OUTAGE_SEEDS", 2..6, 0..8), lose_shard);
}

#[test]
fn a_pause_of_the_last_replica_does_not_make_its_devices_new_ones() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (lost, crashed) = OUTAGES[1];
    let run = OutageRun::start(&sim, Layout::with_shares(&[HEALTHY, lost]));
    assert!(run.send(1, lost, "rover"));
    run.pause();
    crashed.iter().for_each(|id| run.cluster.crash(*id));
    run.pause();
    // Longer than the wait for an answer, and too short for the node to count as lost.
    sim.stop(2, sim.now() + 2400 * MS);
    sim.run_until(sim.now() + 1500 * MS, || false);
    assert!(!run.send(1, HEALTHY, "rover"));
    run.pause();
    run.assert_serves(1, lost);
    run.cluster.end();
}

#[test]
fn a_slow_cluster_takes_a_job_and_sends_its_command() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let run = OutageRun::start(&sim, Layout::with_shares(&[HEALTHY]));
    assert!(run.send(1, HEALTHY, "known"));
    for &from in FIVE_NODES {
        for to in run.cluster.others(from) {
            run.cluster.network.slow(from, to, 300 * MS);
        }
    }
    for id in FIVE_NODES {
        assert!(run.completes(&run.add_job(*id, "known")), "node {id}");
    }
    run.cluster.end();
}
