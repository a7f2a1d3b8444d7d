//! Counts the devices of each tenant.
//!
//! `positions of the shards ─► **census** ─► meters`. Each node has all shards, so it counts the
//! devices of the whole cluster. The part of a device's key before its `/` shows the owner.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::ClusterAccounts;
use meridian_base::runtime;
use meridian_core::broker::Broker;

const COUNT_DELAY_MIN: Duration = Duration::from_secs(1);
/// The pause is so many times as long as the count before it, which limits its share of a core.
const PAUSE_FACTOR: u32 = 50;
/// Keys that are copied while a shard is locked.
const CHUNK: usize = 2000;

/// The keys of devices by tenant. A device that is just moving is in two shards, and counts once.
type KeysByTenant = HashMap<Arc<str>, HashSet<Arc<str>>>;

/// Keeps the meters current, for ever.
pub(super) async fn run(broker: &Broker) {
    loop {
        let mut busy = Duration::ZERO;
        if broker.auth.cluster().has_tenants() {
            let mut keys = keys_by_tenant(broker, &mut busy).await;
            let usage = &broker.tenant_usage;
            for (tenant, meter) in usage.meters() {
                meter.set_devices(&keys.remove(&tenant).unwrap_or_default());
            }
            // Tenants that have had no client on this node.
            for (tenant, own) in keys {
                usage.meter(&tenant).set_devices(&own);
            }
        }
        runtime::sleep(COUNT_DELAY_MIN.max(busy * PAUSE_FACTOR)).await;
    }
}

/// Adds the time of its own work to `busy`.
async fn keys_by_tenant(broker: &Broker, busy: &mut Duration) -> KeysByTenant {
    let mut found = KeysByTenant::new();
    for shard in broker.shards.iter() {
        let mut after: Arc<str> = "".into();
        loop {
            let keys = shard.state.lock().positions().names_after(&after, CHUNK);
            let Some(last) = keys.last() else { break };
            after = Arc::clone(last);
            let begun = runtime::now();
            add_keys(broker.auth.cluster(), &keys, &mut found);
            *busy += runtime::since(begun);
            tokio::task::yield_now().await;
        }
    }
    found
}

fn add_keys(accounts: &ClusterAccounts, keys: &[Arc<str>], found: &mut KeysByTenant) {
    for group in keys.chunk_by(|one, next| prefix_of(one) == prefix_of(next)) {
        let owner = prefix_of(&group[0]).and_then(|prefix| {
            let of_plain_region = || accounts.tenant_of_region(prefix);
            accounts.tenant(prefix).or_else(of_plain_region)
        });
        if let Some(owner) = owner.filter(|owner| !owner.removed) {
            let own = found.entry(Arc::clone(&owner.name)).or_default();
            own.extend(group.iter().cloned());
        }
    }
}

fn prefix_of(key: &str) -> Option<&str> {
    key.split_once('/').map(|(prefix, _)| prefix)
}
