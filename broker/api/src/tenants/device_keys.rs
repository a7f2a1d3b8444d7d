//! Gives the devices of tenants keys of their own, before the first tenant is created.

use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::facts;

/// Switches on `Settings.devices_by_tenant` for good. The log must have the newest format.
pub(crate) async fn separate_tenant_devices(node: &Node) -> Result<(), HttpProblem> {
    let entry = facts::put_numbers(facts::DEVICES_BY_TENANT, &[1]);
    let changed = node.cluster.meta.change(entry).await;
    changed.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    Ok(())
}
