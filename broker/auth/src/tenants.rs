//! The tenants of the cluster: customers that see only their own regions, users and fences.
//!
//! `meta group ─► accounts ─► **tenants** ─► rights of clients, callers of the API`. Names show
//! their owner: regions and ids begin with `NAME:`, and users end with `@NAME`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::cluster_user::ClusterUser;
use crate::roles::{Grant, VisibleRegions};

/// Longest name of a tenant, bytes.
const NAME_BYTES_MAX: usize = 32;

/// The limits of a tenant. An absent one does not apply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantLimits {
    /// Open connections on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub connections: Option<u32>,
    /// Messages that its clients publish in a second, on each node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub publish_rate: Option<u32>,
    /// Devices in its regions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub devices: Option<u32>,
    /// Its own fences.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub fences: Option<u32>,
    /// Its users in the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub users: Option<u32>,
}

/// A tenant, as it is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantRecord {
    /// The regions that it was given.
    pub regions: BTreeSet<String>,
    /// Its limits.
    pub limits: TenantLimits,
    /// See [`Tenant::suspended`].
    pub suspended: bool,
    /// See [`Tenant::removed`].
    pub removed: bool,
    /// Whether its removal also erases its devices, their history and its messages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erases_devices: bool,
}

/// A tenant, as it is in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tenant {
    /// Its name.
    pub name: Arc<str>,
    /// Its regions, written whole. Plain ones count only with `geo.device_scope = "region"`.
    pub regions: Arc<BTreeSet<String>>,
    /// Its limits.
    pub limits: TenantLimits,
    /// Its clients and its users of the API are refused.
    pub suspended: bool,
    /// The same for good. The name and the regions stay reserved.
    pub removed: bool,
}

impl Tenant {
    /// The tenant that a record describes. `has_plain_regions`: `geo.device_scope` is `region`.
    #[must_use]
    pub fn new(name: &str, record: &TenantRecord, has_plain_regions: bool) -> Self {
        let mut regions = record.regions.clone();
        if has_plain_regions {
            // The devices of this region have the same keys as those of `NAME:…`.
            regions.insert(name.to_owned());
        } else {
            regions.retain(|region| region.contains(':'));
        }
        Tenant {
            name: name.into(),
            regions: Arc::new(regions),
            limits: record.limits,
            suspended: record.suspended,
            removed: record.removed,
        }
    }

    /// Stands in for a tenant whose record is missing. Its users must not become the provider's.
    pub(crate) fn missing(name: &str) -> Self {
        let record = TenantRecord {
            removed: true,
            ..TenantRecord::default()
        };
        Tenant::new(name, &record, false)
    }

    /// Whether a tenant may have this name: `[a-z0-9][a-z0-9-]{0,31}`.
    #[must_use]
    pub fn is_valid_name(name: &str) -> bool {
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && !name.starts_with('-')
            && name.chars().all(is_allowed)
    }

    /// The name of the tenant that `user` ends with, whether that tenant exists or not.
    ///
    /// Directories and services may ignore case and spaces. So `ann@ACME` must not be a way for
    /// `ann@acme` to leave the tenant.
    #[must_use]
    pub fn name_in_user(user: &str) -> Option<String> {
        let name = user.rsplit_once('@')?.1.trim().to_ascii_lowercase();
        Tenant::is_valid_name(&name).then_some(name)
    }

    /// The name of the tenant that a user belongs to, if a tenant of that name exists.
    #[must_use]
    pub fn owner_name(name: &str, user: &ClusterUser) -> Option<String> {
        let given = user.tenant.as_deref().map(str::to_owned);
        given.or_else(|| Tenant::name_in_user(name))
    }

    /// Whether it is neither suspended nor removed.
    #[must_use]
    pub fn is_active(&self) -> bool {
        !self.suspended && !self.removed
    }

    /// Whether `region` is one of [`Tenant::regions`].
    #[must_use]
    pub fn has_region(&self, region: &str) -> bool {
        self.regions.contains(region)
    }

    /// Whether the user of the cluster with this name and this record is one of its users.
    #[must_use]
    pub fn has_user(&self, name: &str, user: &ClusterUser) -> bool {
        match &user.tenant {
            Some(given) => *given == self.name,
            None => self.short_user(name) != name,
        }
    }

    /// Whether `id` begins with `NAME:`.
    #[must_use]
    pub fn owns_id(&self, id: &str) -> bool {
        let rest = id.strip_prefix(&*self.name);
        rest.is_some_and(|rest| rest.starts_with(':'))
    }

    /// Returns `id`, with `NAME:` before it if it lacks that.
    #[must_use]
    pub fn own_id(&self, id: &str) -> String {
        match self.owns_id(id) {
            true => id.to_owned(),
            false => format!("{}:{id}", self.name),
        }
    }

    /// Returns `id` without `NAME:`.
    #[must_use]
    pub fn short_id<'a>(&self, id: &'a str) -> &'a str {
        match self.owns_id(id) {
            true => &id[self.name.len() + 1..],
            false => id,
        }
    }

    /// Returns `user` without `@NAME`.
    #[must_use]
    pub fn short_user<'a>(&self, user: &'a str) -> &'a str {
        match user.rsplit_once('@') {
            Some((short, name)) if name.trim().eq_ignore_ascii_case(&self.name) => short,
            _ => user,
        }
    }

    /// The rights that `grant` gives inside the tenant. Its regions are always a list.
    #[must_use]
    pub fn confine(&self, grant: &Grant) -> Grant {
        Grant {
            role: grant.role,
            regions: self.own_regions(&grant.regions),
        }
    }

    /// Those of `regions` that it has, always as a list.
    pub(crate) fn own_regions(&self, regions: &VisibleRegions) -> VisibleRegions {
        let shared = self.regions.iter().filter(|name| regions.has(name));
        VisibleRegions::exactly(shared.cloned().collect())
    }
}

/// All tenants, with an index of their regions.
#[derive(Debug, Default)]
pub(crate) struct TenantTable {
    pub(crate) records: BTreeMap<Arc<str>, TenantRecord>,
    pub(crate) by_name: BTreeMap<Arc<str>, Arc<Tenant>>,
    by_plain_region: HashMap<String, Arc<Tenant>>,
    pub(crate) has_plain_regions: bool,
}

impl TenantTable {
    /// Adds or replaces a tenant. No tenant ever loses a region.
    pub(crate) fn set(&mut self, name: Arc<str>, record: TenantRecord) {
        let tenant = Arc::new(Tenant::new(&name, &record, self.has_plain_regions));
        for region in tenant.regions.iter().filter(|name| !name.contains(':')) {
            self.by_plain_region
                .insert(region.clone(), Arc::clone(&tenant));
        }
        self.by_name.insert(Arc::clone(&name), tenant);
        self.records.insert(name, record);
    }

    pub(crate) fn set_plain_regions(&mut self, has_plain_regions: bool) {
        self.has_plain_regions = has_plain_regions;
        self.by_plain_region.clear();
        for (name, record) in std::mem::take(&mut self.records) {
            self.set(name, record);
        }
    }

    pub(crate) fn of_id(&self, id: &str) -> Option<&Arc<Tenant>> {
        self.by_name.get(id.split_once(':')?.0)
    }

    pub(crate) fn of_region(&self, region: &str) -> Option<&Arc<Tenant>> {
        let of_plain_region = || self.by_plain_region.get(region);
        self.of_id(region).or_else(of_plain_region)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Role;

    fn acme() -> TenantTable {
        let record = TenantRecord {
            regions: ["acme:hel", "south"].map(String::from).into(),
            ..TenantRecord::default()
        };
        let mut table = TenantTable::default();
        table.set("acme".into(), record);
        table
    }

    #[test]
    fn plain_regions_have_an_owner_only_while_devices_are_kept_by_region() {
        let mut table = acme();
        let owned = |table: &TenantTable| {
            ["acme:hel", "south", "acme", "acme2:hel"].map(|name| table.of_region(name).is_some())
        };
        assert_eq!(owned(&table), [true, false, false, false]);
        table.set_plain_regions(true);
        assert_eq!(owned(&table), [true, true, true, false]);
        table.set_plain_regions(false);
        assert_eq!(owned(&table), [true, false, false, false]);
    }

    #[test]
    fn an_admin_of_a_tenant_sees_only_its_regions() {
        let admin = Grant::new(Role::Admin, VisibleRegions::default());
        let regions = acme().by_name["acme"].confine(&admin).regions;
        assert_eq!(regions, VisibleRegions::only(["acme:hel".to_owned()]));
    }

    #[test]
    fn the_end_of_a_user_names_its_tenant_in_any_case() {
        for user in ["ann@acme", "ann@ACME ", "ann@other@acme"] {
            assert_eq!(Tenant::name_in_user(user).as_deref(), Some("acme"));
        }
        assert_eq!(Tenant::name_in_user("ann@acme.example"), None);
    }
}
