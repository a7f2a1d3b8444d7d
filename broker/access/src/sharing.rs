//! Lets all clients with the same rules share the filters that have no placeholder.
//!
//! `rules ─► **sharing** ─► rights`. A client's rules are grouped by the patterns that name it.
//! So the rules for all clients stay one shared group when each device also has a rule of its own.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::file::AccessRule;
use super::rights::{GrantedFilter, GrantedLists};
use super::rule_group::RuleGroup;
use super::tenants::NamedClient;

/// A client keeps a copy of so few filters.
const COPIED_MAX: usize = 8;
/// Groups of one client that are kept apart, beside the large ones of the cluster, which are merged
/// already. Each publication searches all of them.
const GROUPS_MAX: usize = 8;

/// The filters that clients use, by the serial numbers of their rules.
#[derive(Debug, Default)]
pub(super) struct SharedFilters(Mutex<HashMap<Box<[u64]>, Weak<GrantedFilter>>>);

impl SharedFilters {
    /// The filters that `client` gets from the rules of the file, from the groups of the cluster
    /// that concern it, and from its `own` rules.
    pub(super) fn grant<'a>(
        &self,
        client: NamedClient<'_>,
        of_file: impl Iterator<Item = &'a AccessRule>,
        of_cluster: &[&'a RuleGroup],
        own: &[AccessRule],
    ) -> Box<[Arc<GrantedFilter>]> {
        let mut copied = GrantedLists::default();
        for rule in own
            .iter()
            .filter(|rule| rule.patterns_for(client).is_some())
        {
            rule.grant(client, |_| true, &mut copied);
        }
        let merged = of_cluster.iter().filter_map(|group| group.merged());
        let with_placeholders = merged.clone().flat_map(|group| &group.with_placeholders);
        for rule in with_placeholders.filter_map(|rule| rule.about_topics()) {
            rule.grant(client, |filter| !filter.is_fixed(), &mut copied);
        }
        let unmerged = of_cluster.iter().filter(|group| group.merged().is_none());
        let mut groups: BTreeMap<_, Vec<&AccessRule>> = BTreeMap::new();
        for rule in of_file.chain(unmerged.flat_map(|group| group.about_topics())) {
            if let Some(patterns) = rule.patterns_for(client) {
                rule.grant(client, |filter| !filter.is_fixed(), &mut copied);
                groups.entry(patterns).or_default().push(rule);
            }
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_cached_key(|rules| Reverse(fixed_count(rules)));
        let large = groups.partition_point(|rules| fixed_count(rules) > COPIED_MAX);
        let others = groups.split_off(large.min(GROUPS_MAX)).concat();
        match fixed_count(&others) > COPIED_MAX {
            true => groups.push(others),
            false => add_fixed(client, &others, &mut copied),
        }
        let shared = groups.iter().map(|rules| self.of(client, rules));
        std::iter::once(Arc::new(copied.sorted()))
            .chain(shared)
            .chain(merged.map(|group| Arc::clone(&group.fixed)))
            .collect()
    }

    fn of(&self, client: NamedClient<'_>, rules: &[&AccessRule]) -> Arc<GrantedFilter> {
        let key: Box<[u64]> = rules.iter().map(|rule| rule.serial).collect();
        if let Some(known) = self.0.lock().get(&key).and_then(Weak::upgrade) {
            return known;
        }
        // Without the lock, which the clients of all tenants need. Clients that come in the same
        // moment may each make a copy.
        let mut lists = GrantedLists::default();
        add_fixed(client, rules, &mut lists);
        let filters = Arc::new(lists.sorted());
        let mut known = self.0.lock();
        if known.len() == known.capacity() {
            known.retain(|_, filters| filters.strong_count() > 0);
            let used = known.len();
            known.reserve(used);
        }
        known.insert(key, Arc::downgrade(&filters));
        filters
    }
}

fn fixed_count(rules: &[&AccessRule]) -> usize {
    let filters = rules.iter().flat_map(|rule| rule.templates());
    filters.filter(|filter| filter.is_fixed()).count()
}

fn add_fixed(client: NamedClient<'_>, rules: &[&AccessRule], lists: &mut GrantedLists) {
    for rule in rules {
        rule.grant(client, |filter| filter.is_fixed(), lists);
    }
}
