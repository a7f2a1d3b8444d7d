//! Counts the devices of each tenant.
//!
//! `positions of the shards ─► **census** ─► meters`. Each node counts the devices of the whole
//! cluster: by their keys if it stores all shards, and otherwise with `shard_census`. The part of a
//! device's key before its `/` shows the owner.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::ClusterAccounts;
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::shards::Shard;

use super::shard_census::{CHUNK, Counts, PAUSE_FACTOR, ShardCensus, has_taken_over, prefix_of};

const COUNT_DELAY_MIN: Duration = Duration::from_secs(1);
/// New devices for which one count asks. Further ones count twice for some seconds.
const NEW_KEYS_MAX: usize = 10_000;

/// The keys of devices by tenant. A device that is just moving is in two shards, and counts once.
type KeysByTenant = HashMap<Arc<str>, HashSet<Arc<str>>>;

/// Keeps the meters current, for ever.
pub(super) async fn run(broker: &Broker) {
    let (census, mut counts) = (ShardCensus::default(), Counts::new());
    broker.shards.questions.register(census.clone());
    loop {
        let mut busy = Duration::ZERO;
        census.forget_old();
        if broker.auth.cluster().has_tenants() {
            match keys_by_tenant(broker, &mut busy).await {
                Some(keys) => note_keys(broker, keys),
                None => count_by_shard(broker, &census, &mut counts).await,
            }
        }
        runtime::sleep(COUNT_DELAY_MIN.max(busy * PAUSE_FACTOR)).await;
    }
}

fn note_keys(broker: &Broker, mut keys: KeysByTenant) {
    let usage = &broker.tenant_usage;
    for (tenant, meter) in usage.meters() {
        meter.set_devices(&keys.remove(&tenant).unwrap_or_default());
    }
    // Tenants that have had no client on this node.
    for (tenant, own) in keys {
        usage.meter(&tenant).set_devices(&own);
    }
}

/// Updates `counts`, and the meters with their sums.
async fn count_by_shard(broker: &Broker, census: &ShardCensus, counts: &mut Counts) {
    let (shards, usage) = (&broker.shards, &broker.tenant_usage);
    let meters = usage.meters().into_values();
    let new_keys = meters.flat_map(|meter| meter.new_devices());
    let new_keys: Vec<String> = new_keys.take(NEW_KEYS_MAX).collect();
    census.update(shards, &new_keys, counts).await;

    let map = shards.map();
    let is_counted = |shard: &&Shard| {
        let sources = map.sources(shard.index).into_iter();
        let sources: Vec<&str> = sources.map(|of| map.names()[of.at()].as_str()).collect();
        has_taken_over(counts, &shard.name, &sources)
    };
    let tenants = usage.meters().into_keys();
    let mut by_tenant: HashMap<Arc<str>, u64> = tenants.map(|tenant| (tenant, 0)).collect();
    let mut found: HashSet<&str> = HashSet::new();
    let counted = shards.iter().filter(is_counted);
    for count in counted.filter_map(|shard| counts.get(&shard.name)) {
        found.extend(count.new_keys.iter().map(String::as_str));
        for (prefix, devices) in &count.devices {
            if let Some(owner) = owner_of(broker.auth.cluster(), prefix) {
                *by_tenant.entry(owner).or_default() += devices;
            }
        }
    }
    for (tenant, count) in by_tenant {
        let meter = usage.meter(&tenant);
        meter.set_device_count(count, |key| found.contains(key));
    }
}

/// Adds the time of its own work to `busy`. Returns `None` unless this node stores all shards.
async fn keys_by_tenant(broker: &Broker, busy: &mut Duration) -> Option<KeysByTenant> {
    if !broker.shards.iter().all(Shard::has_replica) {
        return None;
    }
    let mut found = KeysByTenant::new();
    for shard in broker.shards.iter() {
        let mut after: Arc<str> = "".into();
        loop {
            let keys = shard.replica()?.positions().names_after(&after, CHUNK);
            let Some(last) = keys.last() else { break };
            after = Arc::clone(last);
            let begun = runtime::now();
            add_keys(broker.auth.cluster(), &keys, &mut found);
            *busy += runtime::since(begun);
            tokio::task::yield_now().await;
        }
    }
    Some(found)
}

fn add_keys(accounts: &ClusterAccounts, keys: &[Arc<str>], found: &mut KeysByTenant) {
    for group in keys.chunk_by(|one, next| prefix_of(one) == prefix_of(next)) {
        if let Some(owner) = prefix_of(&group[0]).and_then(|prefix| owner_of(accounts, prefix)) {
            let own = found.entry(owner).or_default();
            own.extend(group.iter().cloned());
        }
    }
}

/// The tenant of the devices whose keys begin with `prefix`.
fn owner_of(accounts: &ClusterAccounts, prefix: &str) -> Option<Arc<str>> {
    let of_plain_region = || accounts.tenant_of_region(prefix);
    let owner = accounts.tenant(prefix).or_else(of_plain_region)?;
    (!owner.removed).then(|| Arc::clone(&owner.name))
}
