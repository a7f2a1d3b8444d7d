//! The part of the cluster's data that one reader may see.
//!
//! `guard of the API, or background work ─► **scope** ─► tables, queries`. Each read of records,
//! devices and history takes a scope, and returns only the data that the scope covers.

use std::sync::Arc;

use crate::roles::VisibleRegions;
use crate::tenants::Tenant;

/// Characters of a user name that a record keeps.
const AUTHOR_CHARS_MAX: usize = 100;

/// See the module.
#[derive(Debug, Clone)]
pub struct Scope {
    reader: ScopeReader,
    tenant: Option<Arc<Tenant>>,
    /// With a tenant, always a list of regions of that tenant.
    regions: VisibleRegions,
}

#[derive(Debug, Clone)]
enum ScopeReader {
    /// The cluster's own work.
    Cluster,
    /// Work for the owner of a record, such as a job.
    Owner,
    /// A caller of the API, which has no name if the API asks for no sign-in.
    Caller(Option<Arc<str>>),
}

/// The owner of a record, which decides the scopes that cover the record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordOwner<'a> {
    /// The cluster's own bookkeeping: only [`Scope::cluster`] covers it.
    Cluster,
    /// Each scope with this region covers it.
    Region(&'a str),
    /// A scope covers it if the scope has all these regions, and belongs to no other tenant.
    Regions {
        /// `None` for the provider.
        tenant: Option<&'a str>,
        /// The regions whose data the record reaches.
        regions: VisibleRegions,
    },
    /// The scope of the caller with this name covers it.
    User(Option<&'a str>),
}

impl Scope {
    /// Covers everything. It is for the cluster's own work, and never for a request.
    #[must_use]
    pub fn cluster() -> &'static Scope {
        static CLUSTER: Scope = Scope {
            reader: ScopeReader::Cluster,
            tenant: None,
            regions: VisibleRegions::ALL,
        };
        &CLUSTER
    }

    /// The scope of a proved caller. Of `regions`, a tenant keeps only its own ones.
    #[must_use]
    pub fn of_caller(
        user: Option<&str>,
        tenant: Option<Arc<Tenant>>,
        regions: &VisibleRegions,
    ) -> Self {
        Scope {
            reader: ScopeReader::Caller(user.map(Arc::from)),
            ..Scope::of_owner(tenant, regions)
        }
    }

    /// The scope of background work for the owner of a record. Of `regions`, a tenant keeps only
    /// those that it has now.
    #[must_use]
    pub fn of_owner(tenant: Option<Arc<Tenant>>, regions: &VisibleRegions) -> Self {
        let own = tenant.as_ref().map(|tenant| tenant.own_regions(regions));
        Scope {
            reader: ScopeReader::Owner,
            regions: own.unwrap_or_else(|| regions.clone()),
            tenant,
        }
    }

    /// The tenant; `None` for the provider.
    #[must_use]
    pub fn tenant(&self) -> Option<&Arc<Tenant>> {
        self.tenant.as_ref()
    }

    /// The regions that it covers.
    #[must_use]
    pub fn regions(&self) -> &VisibleRegions {
        &self.regions
    }

    /// Whether it covers the devices and events of `region`.
    #[must_use]
    pub fn has_region(&self, region: &str) -> bool {
        self.regions.has(region)
    }

    /// Whether it covers each region of its tenant, or else of the cluster.
    #[must_use]
    pub fn has_all_regions(&self) -> bool {
        match self.tenant() {
            Some(tenant) => tenant.regions.iter().all(|one| self.has_region(one)),
            None => self.regions.names().is_none(),
        }
    }

    /// The name of the caller; `None` for background work, and if the API asks for no sign-in.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        match &self.reader {
            ScopeReader::Caller(user) => user.as_deref(),
            ScopeReader::Cluster | ScopeReader::Owner => None,
        }
    }

    /// The name of the caller as a record keeps it.
    #[must_use]
    pub fn author(&self) -> Option<String> {
        Some(self.user()?.chars().take(AUTHOR_CHARS_MAX).collect())
    }

    /// The stored form of an id from a request: that of a tenant begins with `NAME:`.
    #[must_use]
    pub fn whole_id(&self, id: &str) -> String {
        self.tenant()
            .map_or_else(|| id.to_owned(), |tenant| tenant.own_id(id))
    }

    /// Whether it covers the records of `owner`.
    #[must_use]
    pub fn covers(&self, owner: &RecordOwner<'_>) -> bool {
        match (owner, &self.reader) {
            (_, ScopeReader::Cluster) => true,
            (RecordOwner::Cluster, _) | (RecordOwner::User(_), ScopeReader::Owner) => false,
            (RecordOwner::User(name), ScopeReader::Caller(own)) => *name == own.as_deref(),
            (RecordOwner::Region(region), _) => self.has_region(region),
            (RecordOwner::Regions { tenant, regions }, _) => {
                let has_all = match regions.names() {
                    Some(names) => names.iter().all(|region| self.has_region(region)),
                    None => self.regions.names().is_none(),
                };
                has_all && self.tenant().is_none_or(|own| *tenant == Some(&own.name))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::TenantRecord;

    fn only(names: &[&str]) -> VisibleRegions {
        VisibleRegions::only(names.iter().map(ToString::to_string))
    }

    fn acme() -> Option<Arc<Tenant>> {
        let record = TenantRecord {
            regions: ["acme:north", "acme:south"].map(str::to_owned).into(),
            ..TenantRecord::default()
        };
        Some(Arc::new(Tenant::new("acme", &record, false)))
    }

    #[test]
    fn each_owner_is_covered_by_exactly_these_scopes() {
        let scopes = [
            ("cluster", Scope::cluster().clone()),
            ("provider", Scope::of_caller(None, None, &only(&["*"]))),
            ("hel", Scope::of_caller(Some("desk"), None, &only(&["hel"]))),
            (
                "acme",
                Scope::of_caller(Some("desk@acme"), acme(), &only(&["*"])),
            ),
            (
                "north",
                Scope::of_owner(acme(), &only(&["acme:north", "hel"])),
            ),
        ];
        let of = |tenant, names: &[&str]| RecordOwner::Regions {
            tenant,
            regions: only(names),
        };
        for (owner, expected) in [
            (RecordOwner::Cluster, "cluster"),
            (RecordOwner::Region("hel"), "cluster provider hel"),
            (RecordOwner::Region("acme:south"), "cluster provider acme"),
            (RecordOwner::Region("other:north"), "cluster provider"),
            (of(None, &["*"]), "cluster provider"),
            (of(None, &["hel"]), "cluster provider hel"),
            (of(None, &["acme:north"]), "cluster provider"),
            (of(Some("other"), &[]), "cluster provider hel"),
            (
                of(Some("acme"), &["acme:north"]),
                "cluster provider acme north",
            ),
            (
                of(Some("acme"), &["acme:north", "acme:south"]),
                "cluster provider acme",
            ),
            (RecordOwner::User(Some("desk")), "cluster hel"),
            (RecordOwner::User(None), "cluster provider"),
        ] {
            let covering = scopes.iter().filter(|(_, scope)| scope.covers(&owner));
            let names: Vec<&str> = covering.map(|(name, _)| *name).collect();
            assert_eq!(names.join(" "), expected, "{owner:?}");
        }
    }
}
