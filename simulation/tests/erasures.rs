//! An erasure meets an alert at each moment of its way into the records of the meta group.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_fleet::notifications::{self, AlertRule, Channel, Channels, RuleRecipient};
use meridian_node::node::Node;
use meridian_shard::{facts, log};
use meridian_simulation::clients::Environment;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};

use crate::support::alert_feed;
use crate::support::device::Tracker;
use crate::support::failovers::{self, REGION, call, events, leader};

async fn save_rule(node: Arc<Node>) {
    let page = RuleRecipient {
        channel: Channel::Page,
        service: None,
        to: String::new(),
    };
    let rule = AlertRule {
        name: "alarms".to_owned(),
        types: vec!["alarm".to_owned()],
        recipients: vec![page],
        interval_s: 1,
        ..AlertRule::default()
    };
    let options = Channels::default().options;
    let saved = notifications::save_rule(&node, Scope::cluster(), &options, "alarms", rule);
    saved.await.unwrap();
}

async fn erase_events(node: Arc<Node>, device: String) {
    assert!(node.broker.tracking.catch_up_all().await);
    let mut erase = log::EraseEvents::default();
    for (offset, event) in events(&node, 0) {
        if matches!(&event.body, Some(log::event::Body::Alert(it)) if it.device == device) {
            let (offset, at_ms) = (offset.0, event.at_ms);
            erase.events.push(log::ErasedEvent { offset, at_ms });
        }
    }
    assert!(!erase.events.is_empty());
    let command = log::command::Body::EraseEvents(erase);
    let shard = node.shards.named(REGION).unwrap();
    shard.propose(command).await.unwrap();
}

/// The last steps of an erasure. Its earlier ones can raise alerts themselves.
async fn erase(node: Arc<Node>, device: String) {
    erase_events(Arc::clone(&node), device.clone()).await;
    assert!(node.cluster.meta.catch_up().await);
    for key in records_with(&node, &device) {
        if key.starts_with(facts::CRITICAL_ALERT) {
            let deletion = node.cluster.meta.change_fact(facts::delete(&key));
            deletion.await.unwrap();
        }
    }
    let keys = HashSet::from([device]);
    notifications::erase(&node, &keys).await.unwrap();
}

fn records_with(node: &Node, text: &str) -> BTreeSet<String> {
    let meta = node.cluster.meta.lock();
    let all = meta.facts().entries_below("");
    let found = all.filter(|(_, value)| String::from_utf8_lossy(value).contains(text));
    found.map(|(key, _)| key.to_owned()).collect()
}

/// Starts the nodes with the rule. Returns the leader of the region, too.
fn start_with_rule(cluster: &Arc<Cluster>) -> (Environment, Arc<Node>) {
    let environment = failovers::start(cluster, |node| {
        meridian_queries::answer_other_nodes(node);
        notifications::start(node, Arc::new(Channels::default()));
        meridian_fleet::critical_alerts::start(node);
        node.spawn(alert_feed::run(Arc::clone(node)));
    });
    let first = leader(cluster, REGION);
    call(&cluster.sim, first.id.0, save_rule(Arc::clone(&first)));
    (environment, first)
}

fn raise(environment: &Environment, device: String, alarm: &str) {
    let fix = format!(r#"{{"ts":1764000000,"lat":50,"lon":25,"alarm":"{alarm}"}}"#);
    let (sim, environment) = (&environment.cluster.sim, environment.clone());
    call(sim, CLIENTS, async move {
        let mut tracker = Tracker::connect(&environment, REGION, &device).await;
        tracker.send(&fix).await;
    });
}

#[test]
fn a_repeated_batch_takes_back_the_erased_alerts_of_its_first_attempt() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = Cluster::new(&sim, Layout::with_region(REGION), Plan::Ordinary);
    let ((environment, node), device) = (start_with_rule(&cluster), "erased-van");
    raise(&environment, device.to_owned(), "door");
    sim.run_until(sim.now() + 3 * SECOND, || false);
    let batch = alert_feed::alerts(&node, 0);
    // The erasure has searched the records before the first attempt stored the alert.
    let erasure = erase_events(Arc::clone(&node), device.to_owned());
    call(&sim, node.id.0, erasure);
    assert!(!records_with(&node, device).is_empty());
    let repetition = alert_feed::repeat(Arc::clone(&node), batch);
    call(&sim, node.id.0, repetition);
    assert_eq!(records_with(&node, device), BTreeSet::new());
    cluster.end();
}

#[test]
fn the_next_writer_takes_back_the_erased_alerts_of_one_that_crashed() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = Cluster::new(&sim, Layout::with_region(REGION), Plan::Ordinary);
    let (environment, node) = start_with_rule(&cluster);
    let [erased, kept] = ["erased-van", "kept-van"];
    for device in [erased, kept] {
        raise(&environment, device.to_owned(), "door");
    }
    sim.run_until(sim.now() + 5 * SECOND, || false);
    // The erasure has searched the records before the crashed writer stored the alert.
    let erasure = erase_events(Arc::clone(&node), erased.to_owned());
    call(&sim, node.id.0, erasure);
    assert!(!records_with(&node, erased).is_empty());
    call(&sim, node.id.0, alert_feed::take_over(Arc::clone(&node)));
    assert_eq!(records_with(&node, erased), BTreeSet::new());
    assert!(!records_with(&node, kept).is_empty());
    cluster.end();
}

#[test]
fn an_alert_on_its_way_to_the_next_record_is_erased_too() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = Cluster::new(&sim, Layout::with_region(REGION), Plan::Ordinary);
    let (environment, first) = start_with_rule(&cluster);
    for id in cluster.ids {
        cluster.disks.slow(*id, 40 * MS);
    }
    raise(&environment, "kept".to_owned(), "sos");
    let (mut rng, mut left) = (sim.rng("erasures"), Vec::new());
    for round in 0..60 {
        let device = format!("erased-{round:02}");
        raise(&environment, device.clone(), ["sos", "door"][round % 2]);
        // The sink takes the alert in the first moments, so many erasures begin at once.
        let delay = rng.u64(..SECOND).saturating_sub(250 * MS);
        sim.run_until(sim.now() + delay, || false);
        let node = cluster.node(cluster.any_node(&mut rng)).unwrap();
        call(&sim, node.id.0, erase(node, device.clone()));
        sim.run_until(sim.now() + 2 * SECOND, || false);
        let records = records_with(&first, &device).into_iter();
        left.extend(records.map(|key| format!("{key} after {} ms", delay / MS)));
    }
    assert!(left.is_empty(), "{left:#?}");
    let kept = records_with(&first, "\"kept\"");
    for kind in [facts::RULE_MESSAGES, facts::CRITICAL_ALERT] {
        assert!(kept.iter().any(|key| key.starts_with(kind)), "{kept:?}");
    }
    cluster.end();
}
