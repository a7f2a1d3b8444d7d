//! The rights of users in the HTTP API: a role, and the regions that the user sees.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Stands for all regions in a list of regions.
const ALL_REGIONS: &str = "*";

/// A role of the HTTP API. Each role includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Sees devices, alerts and fences.
    Viewer,
    /// Changes fences, and sends messages to devices.
    Dispatcher,
    /// Operates the cluster: nodes, shards, sinks, clients.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// All roles, the lowest first.
    pub const ALL: [Role; 4] = [Role::Viewer, Role::Dispatcher, Role::Operator, Role::Admin];

    /// Its name in the users file, the configuration and the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Dispatcher => "dispatcher",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut roles = Role::ALL.into_iter();
        let found = roles.find(|role| role.as_str() == text);
        found.ok_or_else(|| {
            let names = Role::ALL.map(Role::as_str).join(", ");
            format!("unknown role `{text}`; the roles are {names}")
        })
    }
}

/// The regions that a user sees. Default all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct VisibleRegions(Option<Arc<BTreeSet<String>>>);

impl VisibleRegions {
    pub(crate) const ALL: Self = VisibleRegions(None);

    /// Only these regions, or all of them if `*` is among them.
    pub fn only(names: impl IntoIterator<Item = String>) -> Self {
        let names: BTreeSet<String> = names.into_iter().collect();
        VisibleRegions((!names.contains(ALL_REGIONS)).then(|| Arc::new(names)))
    }

    /// Only these regions. No name stands for others.
    pub(crate) fn exactly(names: BTreeSet<String>) -> Self {
        VisibleRegions(Some(Arc::new(names)))
    }

    /// Whether `region` is one of them.
    #[must_use]
    pub fn has(&self, region: &str) -> bool {
        let names = self.0.as_ref();
        names.is_none_or(|names| names.contains(region))
    }

    /// The names of the regions; `None` if the user sees all.
    #[must_use]
    pub fn names(&self) -> Option<&BTreeSet<String>> {
        self.0.as_deref()
    }
}

/// A role with its regions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The role.
    pub role: Role,
    /// The regions.
    pub regions: VisibleRegions,
}

impl Grant {
    /// Creates a grant. An admin sees all regions.
    #[must_use]
    pub fn new(role: Role, regions: VisibleRegions) -> Self {
        let regions = match role {
            Role::Admin => VisibleRegions::default(),
            Role::Viewer | Role::Dispatcher | Role::Operator => regions,
        };
        Grant { role, regions }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_role_includes_the_ones_before_it_and_has_a_name() {
        assert!(Role::ALL.is_sorted());
        for role in Role::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
        }
        assert!("root".parse::<Role>().unwrap_err().contains("dispatcher"));
    }

    #[test]
    fn only_the_given_regions_are_seen_except_by_an_admin() {
        let names =
            |names: &[&str]| VisibleRegions::only(names.iter().map(|name| (*name).to_owned()));
        let viewer = Grant::new(Role::Viewer, names(&["hel"]));
        assert!(viewer.regions.has("hel") && !viewer.regions.has("oulu"));
        assert!(!names(&[]).has("hel"));
        assert!(names(&["hel", "*"]).has("oulu") && VisibleRegions::default().has("oulu"));
        assert!(Grant::new(Role::Admin, names(&["hel"])).regions.has("oulu"));
    }
}
