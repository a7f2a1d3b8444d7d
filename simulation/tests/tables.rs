//! The promises of `Table` and `Duty`, on three nodes.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{RecordOwner, Scope, Tenant, TenantRecord, VisibleRegions};
use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_cluster::table::{RoomLimit, TableError, TableRecord, put_entry};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_shard::{META_GROUP, facts};
use meridian_simulation::cluster::Cluster;
use meridian_simulation::sim::{SECOND, Sim, SimRuntime};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::support::failovers::{self, Failovers, call, leader, wait};
use crate::support::{WAIT_MAX, environment};

const ID: &str = "trips";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Counter {
    tenant: String,
    count: usize,
}

impl TableRecord for Counter {
    // A table needs a declared prefix, and the simulation makes no scrub.
    const PREFIX: &'static str = facts::SCRUBBED;
    const NOUN: &'static str = "counter";
    /// A test has at most two.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Regions {
            tenant: Some(&self.tenant),
            regions: VisibleRegions::only([format!("{}:north", self.tenant)]),
        }
    }
}

fn counter(tenant: &str, count: usize) -> Counter {
    let tenant = tenant.to_owned();
    Counter { tenant, count }
}

fn incremented(earlier: &Counter) -> Option<Counter> {
    Some(counter(&earlier.tenant, earlier.count + 1))
}

fn scope_of(tenant: &str) -> Scope {
    let record = TenantRecord {
        regions: [format!("{tenant}:north")].into(),
        ..TenantRecord::default()
    };
    let tenant = Arc::new(Tenant::new(tenant, &record, false));
    Scope::of_caller(
        Some("desk"),
        Some(tenant),
        &VisibleRegions::only(record.regions),
    )
}

/// Stores the counter of the tenant `acme`, with the count 0.
fn insert(cluster: &Cluster) {
    let node = leader(cluster, META_GROUP);
    call(&cluster.sim, node.id.0, async move {
        let scope = scope_of("acme");
        node.table(&scope)
            .insert_new(ID, counter("acme", 0))
            .await
            .unwrap();
    });
}

/// The counter after all changes that are under way.
fn stored(cluster: &Cluster) -> Arc<Counter> {
    cluster
        .sim
        .run_until(cluster.sim.now() + 5 * SECOND, || false);
    let node = leader(cluster, META_GROUP);
    node.table(&scope_of("acme")).get(ID).expect("it is stored")
}

#[derive(Default)]
struct Increments {
    are_wanted: bool,
    begun: usize,
    /// The nodes that wait for the result of an increment.
    waiting: BTreeSet<NodeId>,
    /// The counts that the acknowledged increments have returned.
    acknowledged: Vec<usize>,
}

async fn increment(node: Arc<Node>, increments: Arc<Mutex<Increments>>) {
    let table = node.table::<Counter>(Scope::cluster());
    loop {
        // All nodes begin at the same moments, so that their changes collide.
        let pause_ms = 200 - runtime::wall_ms().unsigned_abs() % 200;
        runtime::sleep(Duration::from_millis(pause_ms)).await;
        if !increments.lock().are_wanted || table.get(ID).is_none() {
            continue;
        }
        increments.lock().begun += 1;
        increments.lock().waiting.insert(node.id);
        let updated = table.update(ID, incremented).await;
        increments.lock().waiting.remove(&node.id);
        match updated {
            Ok(counter) => increments.lock().acknowledged.push(counter.unwrap().count),
            Err(error) => assert!(matches!(error, TableError::Refused { .. }), "{error}"),
        }
    }
}

fn run_increments(cluster: &Arc<Cluster>, failovers: &mut Failovers) -> Vec<String> {
    let (sim, increments) = (&cluster.sim, Arc::<Mutex<Increments>>::default());
    let shared = Arc::clone(&increments);
    failovers::start(cluster, move |node| {
        node.spawn(increment(Arc::clone(node), Arc::clone(&shared)));
    });
    insert(cluster);
    increments.lock().are_wanted = true;
    for _ in 0..3 {
        let wanted = increments.lock().acknowledged.len() + 20;
        let has_enough = wait(sim, WAIT_MAX, || {
            increments.lock().acknowledged.len() >= wanted
        });
        assert!(has_enough, "seed {}: the increments stall", sim.seed);
        failovers.interrupt(META_GROUP, |_| increments.lock().waiting.len() > 1);
    }
    increments.lock().are_wanted = false;
    let count = stored(cluster).count;
    let Increments {
        begun,
        acknowledged,
        ..
    } = &*increments.lock();
    let distinct = BTreeSet::from_iter(acknowledged);
    let is_right =
        distinct.len() == acknowledged.len() && distinct.last() <= Some(&&count) && count <= *begun;
    let violation = || format!("{begun} increments give {count}, and returned {acknowledged:?}");
    Vec::from_iter((!is_right).then(violation))
}

#[test]
fn updates_from_all_nodes_lose_no_increment_while_leaders_fail() {
    failovers::assert_seeds_pass(run_increments);
}

async fn act_as_other_tenant(node: Arc<Node>) {
    let scope = scope_of("bolt");
    let (table, own) = (node.table::<Counter>(&scope), counter("bolt", 7));
    table.put("own", |_| own.clone()).await.unwrap();
    assert!(node.table::<Counter>(&scope_of("acme")).get(ID).is_some());

    assert_eq!(table.get(ID), None);
    assert_eq!(table.list(), [Arc::new(own.clone())]);
    assert_eq!(table.update(ID, incremented).await.unwrap(), None);
    let put = table.put(ID, |_| own.clone()).await;
    assert!(matches!(put, Err(TableError::Taken { .. })), "{put:?}");
    let new = table.insert_new(ID, own).await;
    assert!(matches!(new, Err(TableError::Taken { .. })), "{new:?}");
    let foreign = table.put(ID, |_| counter("acme", 7)).await;
    assert!(matches!(foreign, Err(TableError::OutOfScope { .. })));
    let given_away = table.update("own", |_| Some(counter("acme", 7))).await;
    assert!(matches!(given_away, Err(TableError::OutOfScope { .. })));
    assert_eq!(table.remove(ID).await.unwrap(), None);
    table.remove_where(&|_, _| true).await.unwrap();
    assert_eq!(table.list(), []);
}

#[test]
fn a_tenant_neither_reads_nor_changes_the_record_of_another_one() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    insert(&cluster);
    for &id in cluster.ids {
        call(&sim, id, act_as_other_tenant(cluster.node(id).unwrap()));
        assert_eq!(*stored(&cluster), counter("acme", 0), "through node {id}");
    }
    cluster.end();
}

/// A duty that keeps the lead of its last round.
struct LeadKeeper(Arc<Mutex<Option<Lead>>>);

impl Duty for LeadKeeper {
    const NAME: &'static str = "leads";
    const INTERVAL: Duration = Duration::from_millis(100);
    type Error = Infallible;

    fn has_work(&mut self) -> bool {
        true
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), Infallible> {
        *self.0.lock() = Some(lead.clone());
        Ok(())
    }
}

fn hand_over(cluster: &Cluster, successor: u64) {
    let node = leader(cluster, META_GROUP);
    call(&cluster.sim, node.id.0, async move {
        let group = node.cluster.meta.group();
        group.transfer_leader(NodeId(successor)).await.unwrap();
    });
    let leads = || leader(cluster, META_GROUP).id.0 == successor;
    assert!(wait(&cluster.sim, WAIT_MAX, leads));
}

async fn set_count(lead: Lead, count: usize) -> Result<bool, LeadError> {
    let entry = put_entry(ID, &counter("acme", count));
    lead.change(&mut |_| Some(entry.clone())).await
}

async fn assert_cannot_write(lead: Lead) {
    let entries = vec![put_entry(ID, &counter("acme", 99))];
    assert!(lead.change_all(entries).await.is_err());
    assert!(matches!(set_count(lead, 99).await, Err(LeadError::Ended)));
}

#[test]
fn the_lead_of_an_ended_term_cannot_write_even_if_its_node_leads_again() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    let (node, kept) = (leader(&cluster, META_GROUP), Arc::default());
    let (id, duty) = (node.id.0, LeadKeeper(Arc::clone(&kept)));
    call(&sim, id, async move { node.start_duty(duty) });
    let next_lead = || {
        *kept.lock() = None;
        wait(&sim, WAIT_MAX, || kept.lock().is_some());
        kept.lock().take().expect("the duty has a round")
    };
    let first = next_lead();
    assert!(call(&sim, id, set_count(first.clone(), 1)).unwrap());

    hand_over(&cluster, cluster.others(id).next().unwrap());
    call(&sim, id, assert_cannot_write(first.clone()));

    hand_over(&cluster, id);
    let second = next_lead();
    assert!(call(&sim, id, set_count(second.clone(), 2)).unwrap());
    call(&sim, id, assert_cannot_write(first));
    assert!(second.is_current());
    assert_eq!(stored(&cluster).count, 2);
    cluster.end();
}
