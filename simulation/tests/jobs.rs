//! Jobs publish one command to each device, while the leaders of `meta` and of the region fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt as _;
use meridian_auth::Scope;
use meridian_fleet::commands::{self, CommandRecord, IdSuffix};
use meridian_fleet::jobs::{self, JobCondition, JobError, NewJob};
use meridian_mqtt::packet::{Packet, QoS};
use meridian_node::node::Node;
use meridian_shard::{META_GROUP, log};
use meridian_simulation::clients::{Client, Environment, Received};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Defect;
use meridian_simulation::sim::{CLIENTS, MS, SECOND};
use parking_lot::Mutex;

use crate::support::WAIT_MAX;
use crate::support::device::{Tracker, connect};
use crate::support::failovers::{self, Failovers, REGION, TARGETS, call, events, leader, wait};

const DEVICES: usize = 6;
const JOBS: u32 = 6;
pub(crate) const SESSION_EXPIRY_S: u32 = 3600;

#[derive(Default)]
struct Observations {
    subscribed: BTreeSet<String>,
    /// By topic, the arrivals without the flag DUP, which marks a resend of MQTT.
    arrivals: BTreeMap<String, u32>,
}

pub(crate) fn devices() -> impl Iterator<Item = String> {
    (0..DEVICES).map(|number| format!("truck-{number}"))
}

/// Reports a position, and then takes commands in a persistent session. The device is often away,
/// because a prompt PUBACK would also tell the next leader that a command was published.
async fn obey(environment: Environment, name: String, observed: Arc<Mutex<Observations>>) {
    let sim = &environment.cluster.sim;
    let mut tracker = Tracker::connect(&environment, REGION, &name).await;
    tracker.send(r#"{"ts":1764000000,"lat":50,"lon":25}"#).await;
    drop(tracker);
    let take = |client: &mut Client, packet| {
        if let Packet::Publish(publish) = packet {
            let topic = publish.topic.unwrap().to_string();
            *observed.lock().arrivals.entry(topic).or_default() += u32::from(!publish.dup);
            client.acknowledge(Packet::PubAck, publish.packet_id.unwrap());
        }
    };
    let (filters, mut rng) = ([format!("cmd/{REGION}/{name}/+")], sim.rng(&name));
    loop {
        let mut client = connect(&environment, &name, SESSION_EXPIRY_S).await;
        if client.subscribe(&filters, QoS::AtLeastOnce, take).await {
            observed.lock().subscribed.insert(name.clone());
            let until = sim.now() + rng.u64(2 * SECOND..10 * SECOND);
            while let Received::Packet(packet) = client.receive(until).await {
                take(&mut client, packet);
            }
        }
        drop(client);
        sim.sleep(rng.u64(..6 * SECOND)).await;
    }
}

/// Adds a job for all devices, as a careful operator does: each attempt that may have added a job
/// has its own name. Returns the name of the acknowledged job.
pub(crate) fn add_job(cluster: &Cluster, number: u32, only_while: &[JobCondition]) -> String {
    let (sim, mut name) = (&cluster.sim, format!("job-{number}"));
    let end = sim.now() + WAIT_MAX;
    loop {
        let new = NewJob {
            name: name.clone(),
            devices: Some(devices().collect()),
            wait_for_connection: Some(number.is_multiple_of(2)),
            only_while: only_while.to_vec(),
            ..NewJob::default()
        };
        let node = leader(cluster, REGION);
        let added = call(sim, node.id.0, async move {
            jobs::add(&node, Scope::cluster(), new, IdSuffix(number)).await
        });
        match added {
            Ok(_) => return name,
            Err(error) if sim.now() > end => panic!("seed {}: {error}", sim.seed),
            Err(JobError::MayBeAdded { .. }) => name.push_str("-again"),
            Err(error) => sim.record(|| format!("{name} is refused: {error}")),
        }
        sim.run_until(sim.now() + 200 * MS, || false);
    }
}

/// Whether a command is stored, and its publication is not confirmed.
pub(crate) fn is_sending(node: &Node) -> bool {
    let commands = node.table::<CommandRecord>(Scope::cluster()).list();
    commands.iter().any(|command| command.sending)
}

/// Counts the publications in the event log, which has no resends, and the arrivals at the devices.
fn violations(node: &Node, topics: &[String], observed: &Observations) -> Vec<String> {
    let mut published = BTreeMap::from_iter(topics.iter().map(|topic| (topic.clone(), 0)));
    for (_, event) in events(node, 0) {
        if let Some(log::event::Body::Message(message)) = &event.body
            && message.topic.starts_with("cmd/")
        {
            *published.entry(message.topic.clone()).or_default() += 1;
        }
    }
    let mut violations = Vec::new();
    for (topic, count) in published {
        let violation = match (count, observed.arrivals.get(&topic)) {
            (0, _) => "is never published",
            (1, Some(0 | 1)) => continue,
            (1, None) => "does not reach its device",
            (1, Some(_)) => "reaches its device again without DUP",
            _ => "is published more than once",
        };
        violations.push(format!("{topic} {violation}"));
    }
    violations
}

pub(crate) fn start(cluster: &Arc<Cluster>) -> Environment {
    failovers::start(cluster, |node| {
        meridian_queries::answer_other_nodes(node);
        commands::start(node);
        jobs::start(node);
    })
}

fn run_jobs(cluster: &Arc<Cluster>, failovers: &mut Failovers) -> Vec<String> {
    let environment = start(cluster);
    let (sim, observed) = (&cluster.sim, Arc::<Mutex<Observations>>::default());
    for name in devices() {
        sim.spawn(
            CLIENTS,
            obey(environment.clone(), name, Arc::clone(&observed)).boxed(),
        );
    }
    assert!(wait(sim, WAIT_MAX, || observed.lock().subscribed.len()
        == DEVICES));
    let mut topics = Vec::new();
    for (number, group) in (0..JOBS).zip(TARGETS.into_iter().cycle()) {
        let job = add_job(cluster, number, &[]);
        topics.extend(devices().map(|device| format!("cmd/{REGION}/{device}/{job}")));
        failovers.interrupt(group, is_sending);
    }
    let have_ended = wait(sim, WAIT_MAX, || {
        let node = leader(cluster, META_GROUP);
        let all = jobs::list(&node, Scope::cluster());
        !all.iter().any(|job| job.is_running()) && !is_sending(&node)
    });
    // Each device returns in this time, and a late second publication would come.
    sim.run_until(sim.now() + 20 * SECOND, || false);
    let mut violations = violations(&leader(cluster, REGION), &topics, &observed.lock());
    violations.extend((!have_ended).then(|| "a job does not end".to_owned()));
    violations
}

#[test]
fn each_device_of_a_job_is_sent_its_command_once_while_leaders_fail() {
    failovers::assert_seeds_pass(run_jobs);
}

#[test]
fn a_shard_that_forgets_the_ids_of_commands_is_found() {
    failovers::assert_finds(
        run_jobs,
        Defect::ForgetsJobIds,
        "is published more than once",
    );
}
