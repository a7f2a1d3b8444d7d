//! Checks a change of a tenant against the other tenants, the users and the fences.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_auth::{Tenant, TenantLimits, TenantRecord};
use meridian_config::{region_mistake, unusual_character};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;

use crate::access::caller::must_sign_in;
use crate::accounts::access::AccountAccess;
use crate::accounts::limits::TenantRecordCounts;
use crate::accounts::plan::AccountPlan;

const TENANTS_MAX: usize = 1000;
/// The same together with the removed ones, whose records stay.
const RECORDS_MAX: usize = 10_000;
/// Regions of one tenant.
const REGIONS_MAX: usize = 100;

type TenantRecords = BTreeMap<Arc<str>, TenantRecord>;

/// A change of a tenant. Absent members stay as they are.
#[derive(Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TenantChange {
    /// All its regions, each written `NAME:REGION`. With `geo.device_scope = "region"`, also
    /// regions without a colon. None that the tenant has may be missing.
    regions: Option<Vec<String>>,
    /// Replaces all its limits.
    limits: Option<TenantLimits>,
    /// Whether its clients and its users of the API are refused.
    suspended: Option<bool>,
}

impl TenantChange {
    /// Its text in the audit log.
    pub(super) fn describe(&self, name: &str) -> String {
        let mut text = name.to_owned();
        text.extend(self.suspended.map(|is| format!(" suspended={is}")));
        text.extend(self.limits.map(|all| format!(" limits={}", json!(all))));
        text.extend((self.regions.as_ref()).map(|all| format!(" regions={}", all.join(","))));
        text
    }

    /// Returns the plan, and the tenant after it. `has_namesake`: a device is in the region that
    /// has the name of the tenant.
    pub(super) fn plan(
        &self,
        access: &AccountAccess,
        name: &str,
        (adopts, has_namesake): (bool, bool),
    ) -> Result<(AccountPlan, Tenant), HttpProblem> {
        let records = access.accounts().tenant_records();
        let settings = access.api.node.cluster.agreed.settings();
        let by_region = settings.shards.devices_by_region;
        let former = records.get(name);
        let mut record = former.cloned().unwrap_or_default();
        let before = Tenant::new(name, &record, by_region);
        if record.removed {
            let detail = format!("the tenant {name} was removed for good: choose another name");
            return Err(HttpProblem::conflict(detail));
        }
        if former.is_none() {
            check_new(access, &records, name)?;
            check_adopted(&access.api.node, &before, adopts)?;
            if !adopts && !self.regions.iter().flatten().any(|region| region == name) {
                check_namesake(name, has_namesake)?;
            }
        }
        if let Some(regions) = &self.regions {
            check_regions(&records, &before, regions, by_region)?;
            record.regions.extend(regions.iter().cloned());
        }
        if by_region {
            record.regions.insert(name.to_owned());
        }
        if record.regions.len() > REGIONS_MAX {
            let detail = format!("a tenant may have at most {REGIONS_MAX} regions");
            return Err(HttpProblem::invalid("/regions", detail));
        }
        record.limits = self.limits.unwrap_or(record.limits);
        if record.limits.publish_rate == Some(0) {
            let detail = "must be at least 1; to stop all messages, suspend the tenant";
            return Err(HttpProblem::invalid("/limits/publish_rate", detail));
        }
        record.suspended = self.suspended.unwrap_or(record.suspended);
        let (tenant, mut plan) = (
            Tenant::new(name, &record, by_region),
            AccountPlan::default(),
        );
        if former != Some(&record) {
            plan.tenant = Some((name.to_owned(), record));
        }
        Ok((plan, tenant))
    }
}

fn check_new(
    access: &AccountAccess,
    records: &TenantRecords,
    name: &str,
) -> Result<(), HttpProblem> {
    if !Tenant::is_valid_name(name) {
        let detail = "must have 1 to 32 small letters, digits and `-`, and not begin with `-`";
        return Err(HttpProblem::invalid("name", detail));
    }
    let present = records.values().filter(|record| !record.removed);
    let detail = if !must_sign_in(&access.api) {
        "tenants need an HTTP API that requires a sign-in: begin with `meridian user add NAME \
         --cluster --role admin`"
            .to_owned()
    } else if present.count() >= TENANTS_MAX || records.len() >= RECORDS_MAX {
        format!(
            "the cluster may have {TENANTS_MAX} tenants, and {RECORDS_MAX} with the removed ones"
        )
    } else if let Some(owner) = owner_of(records, name) {
        // The devices of that region have the keys that those of this tenant would get.
        format!("the tenant {owner} has a region {name}: choose another name")
    } else {
        return Ok(());
    };
    Err(HttpProblem::conflict(detail))
}

/// A new tenant gets the users and the fences whose names show it as their owner.
fn check_adopted(node: &Node, tenant: &Tenant, adopts: bool) -> Result<(), HttpProblem> {
    let (auth, name) = (&node.broker.auth, &tenant.name);
    let is_named = |user: &str| tenant.short_user(user) != user;
    let users = (auth.cluster()).find_users("", usize::MAX, |user, _| is_named(user));
    if let Some((user, _)) = users.iter().find(|(_, user)| user.tenant.is_some()) {
        let detail = format!("the user {user} belongs to another tenant: choose another name");
        return Err(HttpProblem::conflict(detail));
    }
    let users = users.len() + auth.count_in_file(is_named);
    let fences = fence_count(node, tenant);
    if adopts || users + fences == 0 {
        return Ok(());
    }
    let detail = format!(
        "the tenant would get the users that end with @{name} ({users}), and the fences that begin \
         with {name}: ({fences}). To confirm that, add adopt=true, or --adopt to the command"
    );
    Err(HttpProblem::conflict(detail).at("adopt"))
}

/// Refuses a name that would silently give the tenant a region with devices of the provider.
fn check_namesake(name: &str, has_namesake: bool) -> Result<(), HttpProblem> {
    if !has_namesake {
        return Ok(());
    }
    let detail = format!(
        "the region {name} has devices, and belongs to a tenant of that name whenever \
         geo.device_scope is \"region\". To confirm that, add adopt=true, or --adopt to the command"
    );
    Err(HttpProblem::conflict(detail).at("adopt"))
}

fn check_regions(
    records: &TenantRecords,
    tenant: &Tenant,
    regions: &[String],
    by_region: bool,
) -> Result<(), HttpProblem> {
    let name = &*tenant.name;
    let mut kept = tenant.regions.iter().filter(|region| *region != name);
    if let Some(missing) = kept.find(|region| !regions.contains(region)) {
        let detail = format!("the region {missing} stays with its tenant for good: list it too");
        return Err(HttpProblem::conflict(detail).at("/regions"));
    }
    for (at, region) in regions.iter().enumerate() {
        if tenant.has_region(region) {
            continue;
        }
        let field = format!("/regions/{at}");
        if let Some(mistake) = mistake_in(tenant, region, by_region) {
            return Err(HttpProblem::invalid(field, mistake));
        }
        if let Some(owner) = owner_of(records, region).filter(|owner| *owner != name) {
            let detail = format!("the region {region} belongs to the tenant {owner}");
            return Err(HttpProblem::conflict(detail).at(field));
        }
    }
    Ok(())
}

fn mistake_in(tenant: &Tenant, region: &str, by_region: bool) -> Option<String> {
    let (name, short) = (&tenant.name, tenant.short_id(region));
    let mistake = if let Some(mistake) = region_mistake(region) {
        mistake
    } else if tenant.owns_id(region) {
        if !short.is_empty() && unusual_character(short).is_none() {
            return None;
        }
        format!("after `{name}:`, it must have letters, digits, `-`, `_` and `.` only")
    } else if region.contains([':', '*']) {
        format!("must begin with `{name}:`, or have no `:` and no `*`")
    } else if !by_region {
        format!("write {name}:{region}; other regions need geo.device_scope = \"region\"")
    } else {
        return None;
    };
    Some(mistake)
}

/// The tenant that has `region`, or has its name. Removed tenants count.
fn owner_of<'a>(records: &'a TenantRecords, region: &str) -> Option<&'a str> {
    let mut all = records.iter();
    let found = all.find(|(name, record)| ***name == *region || record.regions.contains(region));
    found.map(|(name, _)| &**name)
}

fn fence_count(node: &Node, tenant: &Tenant) -> usize {
    #[expect(
        clippy::disallowed_methods,
        reason = "it counts the ids of one tenant, in any region"
    )]
    let fences = node.cluster.meta.lock().fences().clone();
    let own = fences.iter().filter(|fence| tenant.owns_id(fence.id()));
    own.count()
}

/// The plan that removes a tenant.
pub(super) fn removal(
    access: &AccountAccess,
    tenant: &Tenant,
    erases_devices: bool,
) -> Result<AccountPlan, HttpProblem> {
    let (node, name) = (&access.api.node, &tenant.name);
    let counts = TenantRecordCounts::of(node, tenant);
    let left = [
        ("users", counts.users),
        ("tokens", counts.tokens),
        ("access rules", counts.rules),
        ("fences", fence_count(node, tenant)),
    ];
    let left = left.iter().filter(|(_, count)| *count > 0);
    let left: Vec<String> = left
        .map(|(kind, count)| format!("{kind} ({count})"))
        .collect();
    if !left.is_empty() {
        return Err(HttpProblem::conflict(format!(
            "the tenant {name} still has {}: remove them first, or suspend the tenant",
            left.join(", ")
        )));
    }
    let mut records = access.accounts().tenant_records();
    let mut record = records.remove(name).unwrap_or_default();
    record.removed = true;
    record.erases_devices |= erases_devices;
    Ok(AccountPlan {
        tenant: Some((name.to_string(), record)),
        ..AccountPlan::default()
    })
}
