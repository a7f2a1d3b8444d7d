//! The fences as one caller has them: their ids, their texts, and those that it may change.
//!
//! `visible, owners ─► **scope** ─► routes, GraphQL`. In a cluster without tenants, only the
//! regions of the caller count.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::Hasher as _;

use meridian_auth::{ClusterAccounts, Scope, Tenant};
use meridian_fleet::fences::owners::{self, belongs_to, is_region_of, wildcard, with_regions};
use meridian_geo_engine::{Fence, JsonMembers};
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;
use meridian_shard::{FenceStore, log};
use serde_json::json;
use siphasher::sip::SipHasher13;

use super::own_properties::{self, as_given};

/// See the module.
#[derive(Clone, Copy)]
pub(crate) struct FenceScope<'a> {
    pub(super) accounts: &'a ClusterAccounts,
    pub(super) caller: &'a Scope,
}

impl<'a> FenceScope<'a> {
    pub(crate) fn new(node: &'a Node, caller: &'a Scope) -> Self {
        FenceScope {
            accounts: node.broker.auth.cluster(),
            caller,
        }
    }

    pub(super) fn tenant(self) -> Option<&'a Tenant> {
        self.caller.tenant().map(|tenant| &**tenant)
    }

    pub(super) fn has_all_regions(self) -> bool {
        self.caller.regions().names().is_none()
    }

    /// The id of the fence that the caller names, whether it exists or not. A tenant names a fence
    /// that it sees as the list shows it; every other id gets the prefix.
    pub(crate) fn whole_id(self, fences: &VisibleFences, id: &str) -> String {
        match self.tenant() {
            Some(tenant) if !id.is_empty() && fences.get(id).is_none() => tenant.own_id(id),
            _ => id.to_owned(),
        }
    }

    /// Gives a Feature of a request its whole id. A fence of a tenant also gets the regions of that
    /// tenant if it lists none, also when the provider puts it. Returns whether it is such a fence.
    pub(super) fn adopt(self, feature: &mut JsonMembers<'_>, fences: &VisibleFences) -> bool {
        let Some(given) = own_properties::id(feature) else {
            return false;
        };
        let id = self.whole_id(fences, &given);
        let named = self.accounts.tenant_of_id(&id);
        let Some(tenant) = self.tenant().or(named.as_deref()) else {
            return false;
        };
        if id != given {
            feature.set("id", json!(id).to_string());
        }
        owners::confine(feature, tenant);
        true
    }

    /// Whether the caller may change a fence: it applies to no other region, and the caller's
    /// tenant owns it.
    pub(super) fn may_change(self, fence: &Fence) -> bool {
        let is_allowed = |region: &String| match self.tenant() {
            Some(tenant) if *region == wildcard(tenant) => {
                tenant.regions.iter().all(|one| self.caller.has_region(one))
            }
            _ => self.caller.has_region(region),
        };
        let listed = fence.regions();
        self.has_all_regions()
            || !listed.is_empty()
                && listed.iter().all(is_allowed)
                && self.tenant().is_none_or(|tenant| belongs_to(fence, tenant))
    }

    /// A stored Feature as its author gave it. A tenant is not told the other regions in it.
    pub(crate) fn text<'r>(
        self,
        fences: &VisibleFences,
        record: &'r log::FenceRecord,
    ) -> Cow<'r, str> {
        let text = as_given(&record.feature_json);
        let found = self.accounts.has_tenants().then(|| fences.get(&record.id));
        let Some((_, fence)) = found.flatten() else {
            return text;
        };
        let mut shown = fence.regions().to_vec();
        if owners::covered_tenant(self.accounts, fence).is_some() {
            shown.clear();
        } else if let Some(tenant) = self.tenant() {
            shown.retain(|region| is_region_of(tenant, region));
        }
        if shown.len() == fence.regions().len() {
            return text;
        }
        Cow::Owned(with_regions(&text, &shown).expect("a fence with regions has properties"))
    }

    /// Turns a tenant's replacement of all fences into one of those that the caller may change.
    pub(super) fn narrow(self, change: &mut log::PutFences, fences: &FenceStore) {
        if self.tenant().is_none() || !std::mem::take(&mut change.replace_all) {
            return;
        }
        let mut kept: Vec<&str> = change.upserts.iter().map(|record| &*record.id).collect();
        kept.sort_unstable();
        let own = fences.iter().filter(|fence| self.may_change(fence));
        let gone = own.filter(|fence| kept.binary_search(&fence.id()).is_err());
        change.removes = gone.map(|fence| fence.id().to_owned()).collect();
    }

    /// The revision of the list of fences. That of a tenant is a checksum of the fences that the
    /// caller sees, so the changes of other tenants neither show nor fail a condition.
    pub(crate) fn revision(self, fences: &VisibleFences) -> u64 {
        self.revision_after(
            fences,
            &log::PutFences::default(),
            fences.cluster_revision(),
        )
    }

    /// The same after the caller's `change`, which has made `revision` of `fences`.
    pub(super) fn revision_after(
        self,
        fences: &VisibleFences,
        change: &log::PutFences,
        revision: u64,
    ) -> u64 {
        if self.tenant().is_none() {
            return revision;
        }
        let seen = fences.iter().map(|(_, fence)| (fence.id(), fence.rev()));
        let mut seen: BTreeMap<&str, u64> = seen.collect();
        for id in &change.removes {
            seen.remove(id.as_str());
        }
        seen.extend(change.upserts.iter().map(|record| (&*record.id, revision)));
        checksum(&seen)
    }
}

/// The checksum of ids with their revisions. Clients compare those of all nodes and releases, so
/// neither the algorithm nor the bytes are left to the standard library.
fn checksum(revisions: &BTreeMap<&str, u64>) -> u64 {
    let mut hasher = SipHasher13::new_with_keys(0, 0);
    hasher.write(&(revisions.len() as u64).to_le_bytes());
    for (id, revision) in revisions {
        hasher.write(id.as_bytes());
        hasher.write(&[0xff]);
        hasher.write(&revision.to_le_bytes());
    }
    // JavaScript reads integers of 53 bits exactly.
    hasher.finish() >> 11
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_of_a_list_is_that_of_release_0_3() {
        let revisions = BTreeMap::from([("acme:yard", 7), ("city", 300)]);
        assert_eq!(checksum(&revisions), 2_655_269_207_919_297);
    }
}
