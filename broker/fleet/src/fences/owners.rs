//! The tenant that owns a fence, which follows from its id and its regions.
//!
//! `request ─► **owners** ─► record`. A fence of a tenant lists only regions of that tenant. Its id
//! begins with `NAME:`, unless it was there before the tenant took over a plain region. All other
//! fences are the provider's.

use std::sync::Arc;

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_geo_engine::{Fence, JsonMembers};
use meridian_shard::{FenceStore, log};
use serde_json::json;

const REGIONS: &str = "regions";

/// The entry of `regions` that stands for all regions `NAME:…`.
pub fn wildcard(tenant: &Tenant) -> String {
    format!("{}:*", tenant.name)
}

/// Whether an entry of `regions` has only regions of `tenant`.
pub fn is_region_of(tenant: &Tenant, region: &str) -> bool {
    tenant.owns_id(region) || tenant.has_region(region)
}

/// Whether `tenant` owns a fence.
pub fn belongs_to(fence: &Fence, tenant: &Tenant) -> bool {
    let regions = fence.regions();
    let has_moved_over = || regions.iter().any(|region| !region.contains(':'));
    !regions.is_empty()
        && regions.iter().all(|region| is_region_of(tenant, region))
        && (tenant.owns_id(fence.id()) || has_moved_over())
}

/// The owner of a fence; `None` for the provider.
pub(super) fn owner(accounts: &ClusterAccounts, fence: &Fence) -> Option<Arc<Tenant>> {
    let tenant = accounts.tenant_of_region(fence.regions().first()?);
    tenant.filter(|tenant| belongs_to(fence, tenant))
}

/// The `regions` of a stored fence that applies to all regions of `tenant`.
fn all_regions(tenant: &Tenant) -> Vec<String> {
    let plain = tenant.regions.iter().filter(|region| !region.contains(':'));
    let plain = plain.cloned();
    std::iter::once(wildcard(tenant)).chain(plain).collect()
}

/// The tenant in the id of a fence, if the fence applies to all regions of that tenant.
pub fn covered_tenant(accounts: &ClusterAccounts, fence: &Fence) -> Option<Arc<Tenant>> {
    let tenant = accounts.tenant_of_id(fence.id());
    tenant.filter(|tenant| fence.regions().first() == Some(&wildcard(tenant)))
}

/// Gives a Feature without regions all regions of `tenant`. A value that is not valid is left for
/// the parser of fences.
pub fn confine(feature: &mut JsonMembers<'_>, tenant: &Tenant) {
    if feature.get("properties").is_none_or(|text| text == "null") {
        feature.set("properties", "{}".to_owned());
    }
    feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        let listed = properties.get(REGIONS).unwrap_or("null");
        let listed: Option<Vec<String>> = serde_json::from_str(listed).ok()?;
        let listed = listed.unwrap_or_default();
        (listed.is_empty() || listed.contains(&wildcard(tenant))).then(|| {
            properties.set(REGIONS, json!(all_regions(tenant)).to_string());
            properties.to_string()
        })
    });
}

/// A valid Feature that has `regions`, with these in their place, or without the property.
pub fn with_regions(feature_json: &str, regions: &[String]) -> Option<String> {
    let mut feature = JsonMembers::read(feature_json).ok()?;
    let is_changed = feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        match regions {
            [] => properties.remove(REGIONS),
            _ => properties.set(REGIONS, json!(regions).to_string()),
        }
        Some(properties.to_string())
    });
    is_changed.then(|| feature.to_string())
}

/// The change by which the fences for all regions of a tenant get its present plain regions, which
/// `NAME:*` does not cover. A fence without regions that is older than the tenant in its id gets
/// them, too. `None` if all have them.
pub(super) fn outdated(accounts: &ClusterAccounts, fences: &FenceStore) -> Option<log::PutFences> {
    let updated = |(record, fence): (&log::FenceRecord, &Arc<Fence>)| {
        let tenant = accounts.tenant_of_id(fence.id())?;
        let listed = fence.regions();
        let is_for_all = listed.is_empty() || listed.contains(&wildcard(&tenant));
        if !is_for_all || listed == all_regions(&tenant) {
            return None;
        }
        let mut feature = JsonMembers::read(&record.feature_json).ok()?;
        confine(&mut feature, &tenant);
        Some(log::FenceRecord {
            id: record.id.clone(),
            feature_json: feature.to_string(),
            rev: 0,
            extended: record.extended,
        })
    };
    let all = fences.records().zip(fences.iter());
    let upserts: Vec<log::FenceRecord> = all.filter_map(updated).collect();
    (!upserts.is_empty()).then(|| log::PutFences {
        upserts,
        // Without effect if the fences change before.
        revision: fences.revision + 1,
        ..Default::default()
    })
}
