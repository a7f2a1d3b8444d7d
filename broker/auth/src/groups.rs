//! The role and the regions that the groups of a company's directory give their members.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{Grant, Role, VisibleRegions};

/// Roles and regions, by the names of groups.
#[derive(Debug, Clone, Default, Serialize)]
pub struct GroupGrants {
    /// The role of each group.
    pub roles: BTreeMap<String, Role>,
    /// The regions of each group. If there are none, each member sees all regions.
    pub regions: BTreeMap<String, Vec<String>>,
}

impl GroupGrants {
    /// The highest role of `groups`, with the regions of all of them.
    #[must_use]
    pub fn grant(&self, groups: &[impl AsRef<str>]) -> Option<Grant> {
        let groups = || groups.iter().map(AsRef::<str>::as_ref);
        let role = groups().filter_map(|group| self.roles.get(group)).max()?;
        let regions = if self.regions.is_empty() {
            VisibleRegions::default()
        } else {
            let regions = groups().filter_map(|group| self.regions.get(group));
            VisibleRegions::only(regions.flatten().cloned())
        };
        Some(Grant::new(*role, regions))
    }

    /// The highest role that a group gives.
    #[must_use]
    pub fn highest_role(&self) -> Option<Role> {
        self.roles.values().copied().max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_role_counts_with_the_regions_of_all_groups() {
        let mut grants = GroupGrants::default();
        grants.roles.insert("staff".into(), Role::Viewer);
        grants.roles.insert("desk".into(), Role::Dispatcher);
        assert_eq!(grants.grant(&["admin"]), None);
        assert!(grants.grant(&["staff"]).unwrap().regions.has("hel"));
        grants.regions.insert("north".into(), vec!["oulu".into()]);
        assert!(!grants.grant(&["staff"]).unwrap().regions.has("oulu"));
        assert_eq!(grants.grant(&["north"]), None);
        let grant = grants.grant(&["desk", "north", "staff"]).unwrap();
        assert_eq!(grant.role, Role::Dispatcher);
        assert!(grant.regions.has("oulu") && !grant.regions.has("hel"));
    }
}
