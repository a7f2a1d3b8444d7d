//! The fences that a scope covers, and the effects that other fences would have.

pub mod new_fence;
pub mod rehearsal;
pub mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_auth::{Scope, VisibleRegions};
use meridian_geo_engine::{Coordinate, Fence};
use meridian_node::node::Node;
use meridian_shard::{FenceStore, log};

/// The fences of one revision that apply to a region of a scope.
pub struct VisibleFences {
    all: FenceStore,
    regions: VisibleRegions,
}

impl VisibleFences {
    /// The present ones. It locks the state of the meta group.
    pub fn read(node: &Node, scope: &Scope) -> Self {
        Self::among(node.cluster.meta.lock().fences(), scope)
    }

    pub fn among(all: &FenceStore, scope: &Scope) -> Self {
        VisibleFences {
            all: all.clone(),
            regions: scope.regions().clone(),
        }
    }

    /// The fence with this whole id.
    pub fn get(&self, id: &str) -> Option<(&log::FenceRecord, &Arc<Fence>)> {
        self.all.get(id).filter(|(_, fence)| self.covers(fence))
    }

    /// The fences, by id.
    pub fn iter(&self) -> impl Iterator<Item = (&log::FenceRecord, &Arc<Fence>)> {
        let all = self.all.records().zip(self.all.iter());
        all.filter(|(_, fence)| self.covers(fence))
    }

    /// Those that apply in `region` and contain `at`, by id. Other tenants' fences cost nothing.
    pub fn containing(&self, region: &str, at: Coordinate) -> Vec<Arc<Fence>> {
        let index = self.all.index();
        let concerns = |fence: &Fence| fence.applies_in(region) && self.covers(fence);
        let found = index.containing_where(region, at, concerns).fences;
        found.into_iter().cloned().collect()
    }

    /// The revision of all fences. It counts the changes of others, so it is not for a tenant.
    pub fn cluster_revision(&self) -> u64 {
        self.all.revision
    }

    /// The size of all fences, which tells how long it takes to visit or to free these.
    pub fn cluster_bytes(&self) -> usize {
        self.all.bytes()
    }

    fn covers(&self, fence: &Fence) -> bool {
        let applies = |names: &BTreeSet<String>| names.iter().any(|name| fence.applies_in(name));
        fence.regions().is_empty() || self.regions.names().is_none_or(applies)
    }
}

/// The whole id of the fence in a filter: a caller with regions of a tenant may leave out `NAME:`.
/// The id of no such fence is returned as it is.
pub fn whole_id(node: &Node, scope: &Scope, id: &str) -> String {
    let first = scope.regions().names().and_then(|names| names.first());
    let tenant = first.and_then(|region| node.broker.auth.cluster().tenant_of_region(region));
    let Some(own) = tenant.map(|tenant| tenant.own_id(id)) else {
        return id.to_owned();
    };
    let fences = VisibleFences::read(node, scope);
    match fences.get(id).is_none() && fences.get(&own).is_some() {
        true => own,
        false => id.to_owned(),
    }
}
