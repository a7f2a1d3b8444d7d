//! Gives the devices of tenants keys of their own, before the first tenant is created.

use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::random::random;
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_in_region::{device_in, shows_tenant};
use meridian_shard::facts;

/// How long the leaders of the groups may take for one step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two looks at this node's replicas and outlines.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Switches on `Settings.devices_by_tenant` for good, and returns when all shards have it. Also
/// makes the key for the cursors of tenants.
pub(crate) async fn separate_tenant_devices(node: &Node, scope: &Scope) -> Result<(), HttpProblem> {
    let meta = &node.cluster.meta;
    #[expect(clippy::disallowed_methods, reason = "it is a setting of the cluster")]
    let has_begun = meta.lock().facts().has_devices_by_tenant();
    if !has_begun {
        if !(meta.catch_up().await && node.broker.tracking.catch_up_all().await) {
            return Err(not_yet());
        }
        refuse_changed_keys(node, scope).await?;
        // First, so that it exists whenever a tenant does.
        let key = facts::put(facts::CURSOR_KEY, random::<32>().to_vec());
        meta.change_fact(key).await.map_err(|_| not_yet())?;
        let entry = facts::put_numbers(facts::DEVICES_BY_TENANT, &[1]);
        meta.change_fact(entry).await.map_err(|_| not_yet())?;
    }
    let deadline = runtime::now() + STEP_TIMEOUT;
    let switched = runtime::poll_until(deadline, POLL_INTERVAL, || are_shards_switched(node));
    switched.await.then_some(()).ok_or_else(not_yet)
}

fn are_shards_switched(node: &Node) -> bool {
    // All shards had switched before the first tenant was added.
    let has_tenants = node.broker.auth.cluster().has_tenants();
    let mut shards = node
        .shards
        .iter()
        .filter(|shard| !(has_tenants && shard.is_down()));
    shards.all(|shard| shard.outline().settings().devices_by_tenant)
}

fn not_yet() -> HttpProblem {
    HttpProblem::unavailable(
        "not all shards are prepared for tenants yet: try again when `meridian cluster status` \
         reports no problem",
    )
}

/// Refuses if a device or a vehicle would get another key: its data would stay under the old one.
async fn refuse_changed_keys(node: &Node, scope: &Scope) -> Result<(), HttpProblem> {
    let refusal = |key: &str, region: &str| {
        HttpProblem::conflict(format!(
            "the device \"{}\" is in the region \"{region}\", and a name with a colon will mean a \
             region of a tenant: before the first tenant, delete the devices and the vehicles of \
             such regions, or move them to a region without a colon",
            device_name(key)
        ))
    };
    if let Some([key, region]) = device_in(node, scope, None).await? {
        return Err(refusal(&key, &region));
    }
    #[expect(
        clippy::disallowed_methods,
        reason = "only an admin of the provider adds a tenant"
    )]
    let vehicles = node.cluster.meta.lock().vehicles().clone();
    for (key, vehicle) in vehicles.after("") {
        if let Some(region) = vehicle.region.as_deref().filter(|name| shows_tenant(name)) {
            return Err(refusal(key, region));
        }
    }
    Ok(())
}
