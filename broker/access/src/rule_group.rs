//! Rules of the cluster with the same tenant, effect, users and client ids.
//!
//! `rules ─► **groups** ─► index, sharing`. A client is compared with a group once. The filters of
//! a large group are merged when it changes, so that no CONNECT visits all its rules.

use std::sync::Arc;

use super::RuleClient;
use super::client_ids::Binding;
use super::cluster_rule::ClusterRule;
use super::file::{AccessRule, CheckedRule, FilterTemplate};
use super::rights::{GrantedFilter, GrantedLists};
use super::tenants::NamedClient;

/// A group with more rules and filters than this is merged.
const UNMERGED_MAX: usize = 32;

/// A rule with its id.
type NamedRule = (Arc<str>, Arc<ClusterRule>);

/// See the module.
#[derive(Debug)]
pub(super) struct RuleGroup {
    /// Never empty.
    rules: Box<[NamedRule]>,
    merged: Option<Box<MergedRules>>,
}

/// The filters that a large group gives each of its clients.
#[derive(Debug)]
pub(super) struct MergedRules {
    /// The filters without placeholders.
    pub(super) fixed: Arc<GrantedFilter>,
    /// The rules that have other filters.
    pub(super) with_placeholders: Vec<Arc<ClusterRule>>,
}

impl RuleGroup {
    /// `None` without any rule.
    pub(super) fn new(rules: Box<[NamedRule]>) -> Option<Self> {
        let mut group = RuleGroup {
            rules,
            merged: None,
        };
        let sizes = group
            .about_topics()
            .map(|rule| 1 + rule.templates().count());
        if sizes.sum::<usize>() > UNMERGED_MAX {
            group.merged = Some(Box::new(group.merge()));
        }
        (!group.rules.is_empty()).then_some(group)
    }

    fn merge(&self) -> MergedRules {
        // These filters use no name of the client.
        let anybody = RuleClient {
            id: "",
            user: None,
            region: None,
            own: None,
        };
        let (anybody, mut fixed) = (NamedClient::new(anybody, None), GrantedLists::default());
        for rule in self.about_topics() {
            rule.grant(anybody, FilterTemplate::is_fixed, &mut fixed);
        }
        let has_placeholders = |rule: &AccessRule| !rule.templates().all(FilterTemplate::is_fixed);
        let rules = self.rules.iter().map(|(_, rule)| rule);
        let rules = rules.filter(|rule| rule.about_topics().is_some_and(has_placeholders));
        MergedRules {
            fixed: Arc::new(fixed.sorted()),
            with_placeholders: rules.cloned().collect(),
        }
    }

    /// One of its rules, for all that they have in common.
    pub(super) fn first(&self) -> &ClusterRule {
        &self.rules[0].1
    }

    pub(super) fn rules(&self) -> &[NamedRule] {
        &self.rules
    }

    /// Its rules, unless they bind client ids.
    pub(super) fn about_topics(&self) -> impl Iterator<Item = &AccessRule> {
        (self.rules.iter()).filter_map(|(_, rule)| rule.about_topics())
    }

    /// Its bindings are all equal. `None` if its rules are about topics.
    pub(super) fn binding(&self) -> Option<&Binding> {
        match &self.first().checked {
            CheckedRule::ClientIds(binding) => Some(binding),
            CheckedRule::Topics(_) => None,
        }
    }

    /// `None` for a small group.
    pub(super) fn merged(&self) -> Option<&MergedRules> {
        self.merged.as_deref()
    }

    /// Whether its rules are about topics of `client`.
    pub(super) fn concerns(&self, client: NamedClient<'_>) -> bool {
        let rule = self.first().about_topics();
        rule.is_some_and(|rule| rule.patterns_for(client).is_some())
    }
}
