//! The access rules of the cluster. They have ids, and change one by one.
//!
//! `meta group ─► **cluster rules** ─► rights`. A fleet may have rules for each of its devices. So
//! they have an index by user and by client id, and a client costs only the
//! [groups of rules](super::rule_group) that may name it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::client_ids;
use super::client_limits::{ClientLimitError, LoadBounds, RuleLoad, check_client_limits};
use super::cluster_rule::ClusterRule;
use super::file::AccessRule;
use super::index::{NameIndex, id_with_user};
use super::rule_group::RuleGroup;
use super::tenants::NamedClient;

/// Rules that are read or changed while clients wait for the lock.
const LOCKED_RULES_MAX: usize = 1000;

/// The tenants whose clients a change concerns. `None` stands for all clients.
pub type ChangedTenants = BTreeSet<Option<Arc<str>>>;

/// Groups of rules, each under its audience.
#[derive(Debug, Clone, Default)]
struct GroupIndex {
    by_user: NameIndex<RuleGroup>,
    by_client: NameIndex<RuleGroup>,
}

/// The rules of the provider, or of one tenant.
#[derive(Debug, Clone, Default)]
struct RuleIndex {
    topics: GroupIndex,
    bindings: GroupIndex,
}

/// The rules with their indexes.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexedRules {
    by_id: BTreeMap<Arc<str>, Arc<ClusterRule>>,
    of_provider: RuleIndex,
    /// Kept apart, so that the rules of a tenant cost other clients nothing.
    of_tenants: BTreeMap<Box<str>, RuleIndex>,
    /// Whether topics that no rule allows are forbidden.
    is_enforced: bool,
    /// The tenants for whose clients they are forbidden in any case.
    enforced_tenants: BTreeSet<Arc<str>>,
}

impl IndexedRules {
    /// Whether topics that no rule allows are forbidden to the clients of `tenant`, or else to
    /// those of the provider.
    pub(super) fn is_enforced_for(&self, tenant: Option<&str>) -> bool {
        self.is_enforced || tenant.is_some_and(|tenant| self.enforced_tenants.contains(tenant))
    }

    /// The group with the audience of `rule`.
    fn group_of(&self, rule: &ClusterRule) -> Option<&Arc<RuleGroup>> {
        let index = match rule.tenant() {
            Some(tenant) => self.of_tenants.get(tenant)?,
            None => &self.of_provider,
        };
        let index = match rule.about_topics() {
            Some(_) => &index.topics,
            None => &index.bindings,
        };
        let (users, clients) = rule.checked.starts();
        match users.first() {
            Some(start) => index.by_user.get(start, &rule.audience),
            None => index.by_client.get(clients.first()?, &rule.audience),
        }
    }

    /// Replaces or deletes the group with the audience of `rule`.
    fn set_group(&mut self, rule: &ClusterRule, group: Option<&Arc<RuleGroup>>) {
        let index = match rule.tenant() {
            Some(tenant) => self.of_tenants.entry(tenant.into()).or_default(),
            None => &mut self.of_provider,
        };
        let index = match rule.about_topics() {
            Some(_) => &mut index.topics,
            None => &mut index.bindings,
        };
        let (users, clients) = rule.checked.starts();
        for (names, starts) in [(&mut index.by_user, users), (&mut index.by_client, clients)] {
            for start in starts {
                match group {
                    Some(group) => names.insert(&start, &rule.audience, group),
                    None => names.remove(&start, &rule.audience),
                }
            }
        }
    }

    /// The groups of one `kind` that may concern `client`: those for its user, and those for its
    /// client id. A group may come repeatedly.
    fn candidates<'a>(
        &'a self,
        client: NamedClient<'a>,
        kind: fn(&RuleIndex) -> &GroupIndex,
    ) -> (
        impl Iterator<Item = &'a RuleGroup>,
        impl Iterator<Item = &'a RuleGroup>,
    ) {
        let of_tenant = client.tenant.and_then(|name| self.of_tenants.get(name));
        let indexes = std::iter::once(&self.of_provider)
            .chain(of_tenant)
            .map(kind);
        let names = std::iter::once(client.whole).chain(client.tenant.map(|_| client.short));
        let users = names.map(|names| names.user.unwrap_or_default());
        let pairs = indexes.flat_map(move |index| users.clone().map(move |user| (index, user)));
        let of_user = (pairs.clone()).flat_map(|(index, user)| index.by_user.find(user));
        let of_id = pairs.flat_map(move |(index, user)| {
            (client.ids()).flat_map(move |id| index.by_client.find(id_with_user(id, user)))
        });
        (of_user, of_id)
    }

    /// The groups of rules about topics that concern `client`, each once.
    pub(super) fn groups_of<'a>(&'a self, client: NamedClient<'a>) -> Vec<&'a RuleGroup> {
        let (of_user, of_id) = self.candidates(client, |index| &index.topics);
        let mut groups = Vec::from_iter(of_user.chain(of_id));
        groups.sort_unstable_by_key(|group| &group.first().audience);
        groups.dedup_by(|one, other| std::ptr::eq(*one, *other));
        groups.retain(|group| group.concerns(client));
        groups
    }

    /// The rules about topics that concern `client`, by id.
    pub(super) fn of<'a>(&'a self, client: NamedClient<'a>) -> BTreeMap<&'a str, &'a AccessRule> {
        let rules = self
            .groups_of(client)
            .into_iter()
            .flat_map(RuleGroup::rules);
        let of_topics = rules.filter_map(|(id, rule)| Some((&**id, rule.about_topics()?)));
        of_topics.collect()
    }

    /// Whether `client` may connect with its client id, by these bindings and those of the `file`.
    pub(super) fn may_connect(
        &self,
        file: &[client_ids::Binding],
        client: NamedClient<'_>,
    ) -> bool {
        let (of_user, of_id) = self.candidates(client, |index| &index.bindings);
        let of_user = file.iter().chain(of_user.filter_map(RuleGroup::binding));
        client_ids::may_connect(of_user, of_id.filter_map(RuleGroup::binding), client)
    }
}

/// Rules that are set or deleted together.
#[derive(Debug, Default)]
pub struct RuleChanges {
    /// By id; `None` deletes the rule.
    pub rules: Vec<(Arc<str>, Option<ClusterRule>)>,
    /// From now on, topics that no rule allows are forbidden.
    pub enforces: bool,
    /// The same, only for the clients of these tenants.
    pub enforced_tenants: Vec<Arc<str>>,
}

/// A group that a change replaces.
struct ChangedGroup {
    /// A rule with its audience.
    rule: Arc<ClusterRule>,
    /// Kept, so that it is not freed while clients wait for the lock.
    _before: Option<Arc<RuleGroup>>,
    after: Option<Arc<RuleGroup>>,
}

/// Changes with their new groups, which may take long to merge.
struct PreparedChanges {
    /// Sorted by id, each id once.
    rules: Vec<(Arc<str>, Option<Arc<ClusterRule>>)>,
    groups: Vec<ChangedGroup>,
    enforces: bool,
    enforced_tenants: Vec<Arc<str>>,
}

impl PreparedChanges {
    fn new(changes: RuleChanges, known: &IndexedRules) -> Self {
        // The last change of an id counts.
        let newest_first = changes.rules.into_iter().rev();
        let mut rules = Vec::from_iter(newest_first.map(|(id, rule)| (id, rule.map(Arc::new))));
        rules.sort_by(|(one, _), (other, _)| one.cmp(other));
        rules.dedup_by(|(later, _), (first, _)| later == first);
        // The former rules have no id here.
        let mut touched = Vec::new();
        for (id, rule) in &rules {
            touched.extend(known.by_id.get(id).map(|former| (None, former)));
            touched.extend(rule.as_ref().map(|rule| (Some(id), rule)));
        }
        touched.sort_by_key(|(_, rule)| &rule.audience);
        let stays = |id: &Arc<str>| rules.binary_search_by(|(one, _)| one.cmp(id)).is_err();
        let alike = touched.chunk_by(|(_, one), (_, other)| one.audience == other.audience);
        let groups = alike.map(|alike| {
            let before = known.group_of(alike[0].1);
            let members = before.into_iter().flat_map(|group| group.rules());
            let kept = members.filter(|(id, _)| stays(id)).cloned();
            let new =
                (alike.iter()).filter_map(|(id, rule)| Some(((*id)?.clone(), (*rule).clone())));
            ChangedGroup {
                rule: Arc::clone(alike[0].1),
                _before: before.cloned(),
                after: RuleGroup::new(kept.chain(new).collect()).map(Arc::new),
            }
        });
        PreparedChanges {
            groups: groups.collect(),
            rules,
            enforces: changes.enforces,
            enforced_tenants: changes.enforced_tenants,
        }
    }

    fn tenants(&self) -> ChangedTenants {
        let mut tenants = ChangedTenants::new();
        tenants.extend((self.groups.iter()).map(|group| group.rule.tenant().map(Arc::from)));
        tenants.extend(self.enforced_tenants.iter().cloned().map(Some));
        tenants.extend(self.enforces.then_some(None));
        tenants
    }

    fn make(&self, rules: &mut IndexedRules) {
        rules.is_enforced |= self.enforces;
        (rules.enforced_tenants).extend(self.enforced_tenants.iter().cloned());
        for (id, rule) in &self.rules {
            match rule {
                Some(rule) => rules.by_id.insert(Arc::clone(id), Arc::clone(rule)),
                None => rules.by_id.remove(id),
            };
        }
        for group in &self.groups {
            rules.set_group(&group.rule, group.after.as_ref());
        }
    }
}

/// This node's copy of the rules of the cluster.
#[derive(Debug, Default)]
pub struct ClusterRules {
    pub(super) indexed: RwLock<IndexedRules>,
    pub(super) bounds: Mutex<LoadBounds>,
}

impl ClusterRules {
    /// Makes all changes at once. Only one thread may change the rules.
    pub fn change(&self, changes: RuleChanges) -> ChangedTenants {
        let changes = PreparedChanges::new(changes, &self.indexed.read());
        let tenants = changes.tenants();
        if changes.rules.len() > LOCKED_RULES_MAX {
            let copy = self.indexed.read().clone();
            self.swap(copy, changes);
        } else if !tenants.is_empty() {
            changes.make(&mut self.indexed.write());
            for rule in changes.rules.iter().filter_map(|(_, rule)| rule.as_ref()) {
                self.bounds.lock().add(&rule.load());
            }
        }
        tenants
    }

    /// Replaces all rules.
    pub fn replace(&self, all: RuleChanges) {
        let none = IndexedRules::default();
        let all = PreparedChanges::new(all, &none);
        self.swap(none, all);
    }

    fn swap(&self, mut rules: IndexedRules, changes: PreparedChanges) {
        changes.make(&mut rules);
        // Freed after the lock is released.
        let _former = std::mem::replace(&mut *self.indexed.write(), rules);
        self.bounds.lock().exhaust();
    }

    /// Checks `new` rules of a tenant, or else of the provider. They come instead of the stored
    /// rules whose ids are `changed`.
    ///
    /// # Errors
    /// One client could get more than a limit allows, and more than before.
    pub fn check_client_limits(
        &self,
        owner: Option<&str>,
        changed: impl Fn(&str) -> bool,
        new: &[&RuleLoad],
    ) -> Result<(), ClientLimitError> {
        if self.bounds.lock().has_room(owner, new) {
            return Ok(());
        }
        let added = self.bounds.lock().added();
        let stored = self.find("", usize::MAX, |_, rule| rule.tenant() == owner);
        let loads = Vec::from_iter(stored.iter().map(|(id, rule)| (&**id, rule.load())));
        let kept = loads.iter().filter(|(id, _)| !changed(id));
        let after = kept.map(|(_, load)| load).chain(new.iter().copied());
        let most = check_client_limits(loads.iter().map(|(_, load)| load), after)?;
        self.bounds.lock().note(owner, most, added);
        Ok(())
    }

    /// Whether `tenant` has ever had a rule about topics.
    #[must_use]
    pub fn is_enforced_by(&self, tenant: &str) -> bool {
        self.indexed.read().enforced_tenants.contains(tenant)
    }

    /// Whether the provider has ever had a rule about topics in the cluster.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.indexed.read().is_enforced
    }

    /// Number of rules.
    #[must_use]
    pub fn count(&self) -> usize {
        self.indexed.read().by_id.len()
    }

    /// Number of the rules whose ids begin with `prefix`. It reads no others.
    #[must_use]
    pub fn count_with_prefix(&self, prefix: &str) -> usize {
        let rules = self.indexed.read();
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let ids = rules.by_id.range::<str, _>(from).map(|(id, _)| id);
        ids.take_while(|id| id.starts_with(prefix)).count()
    }

    /// The rule with this id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<ClusterRule>> {
        self.indexed.read().by_id.get(id).cloned()
    }

    /// The first `limit` rules behind the id `after` that are `wanted`, by id.
    pub fn find(
        &self,
        after: &str,
        limit: usize,
        wanted: impl Fn(&str, &ClusterRule) -> bool,
    ) -> Vec<(Arc<str>, Arc<ClusterRule>)> {
        let (mut found, mut after) = (Vec::new(), Arc::<str>::from(after));
        while found.len() < limit {
            let part = self.rules_after(&after);
            let Some((last, _)) = part.last() else { break };
            after = Arc::clone(last);
            found.extend(part.into_iter().filter(|(id, rule)| wanted(id, rule)));
        }
        found.truncate(limit);
        found
    }

    /// A search holds the lock for one part only: behind a waiting change, clients would wait too.
    fn rules_after(&self, after: &str) -> Vec<(Arc<str>, Arc<ClusterRule>)> {
        let rules = self.indexed.read();
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let part = rules.by_id.range::<str, _>(behind).take(LOCKED_RULES_MAX);
        let part = part.map(|(id, rule)| (Arc::clone(id), Arc::clone(rule)));
        part.collect()
    }
}

#[cfg(test)]
mod tests;
