//! The keys among which a question searches, so that it reads no devices of other tenants.

use meridian_auth::Scope;
use meridian_geo_engine::KeySelection;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;

/// The keys that the devices of `scope` can have.
#[must_use]
pub fn keys_of_scope(node: &Node, scope: &Scope) -> KeySelection {
    node.cluster
        .agreed
        .device_keys()
        .selection(scope.regions().names())
}

/// The same for the caller of a query. Without regions, all keys are selected.
pub(crate) fn keys_of_caller(node: &Node, regions: Option<&v1::CallerRegions>) -> KeySelection {
    let names = regions
        .filter(|regions| !regions.has_all)
        .map(|regions| &regions.names);
    node.cluster.agreed.device_keys().selection(names)
}
