//! The access rules of the cluster. They have ids, and change one by one.
//!
//! `meta group ─► **cluster rules** ─► rights`. A fleet may have rules for each of its devices. So
//! they have an index by user and by client id, and a client costs only the rules that may name it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::RwLock;

use super::client_ids;
use super::client_limits::RuleLoad;
use super::file::{AccessRule, CheckedRule, RuleEffect, RuleText};
use super::index::NameIndex;
use super::tenants::NamedClient;

/// Client ids with `%u` in a rule that binds them. Each needs a pattern for each user of the rule.
const IDS_WITH_USER_MAX: usize = 8;
/// Rules that are read or changed while clients wait for the lock.
const LOCKED_RULES_MAX: usize = 1000;

/// A valid rule.
#[derive(Debug)]
pub struct ClusterRule {
    /// Smaller than the [`RuleText`], which only lists need.
    json: Box<str>,
    checked: CheckedRule,
}

impl ClusterRule {
    /// Checks a rule.
    ///
    /// # Errors
    /// The key, and what is wrong with it.
    pub fn new(text: &RuleText) -> Result<Self, String> {
        let ids = text.clients.iter().flatten();
        let with_user = ids.filter(|id| id.contains("%u") || id.contains("${username}"));
        if text.effect == RuleEffect::Bind && with_user.count() > IDS_WITH_USER_MAX {
            return Err(format!(
                "clients: more than {IDS_WITH_USER_MAX} client ids have %u: split the rule"
            ));
        }
        let json = serde_json::to_string(text).map_err(|error| error.to_string())?;
        Ok(ClusterRule {
            json: json.into(),
            checked: CheckedRule::new(0, text)?,
        })
    }

    /// Reads the text that [`ClusterRule::json`] returned.
    ///
    /// # Errors
    /// Says what is wrong.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        Self::new(&serde_json::from_slice(json).map_err(|error| error.to_string())?)
    }

    /// Stands in for a rule that cannot be read, which may have been any prohibition.
    ///
    /// # Panics
    /// Never: the filters are valid.
    #[must_use]
    pub fn forbidding_all() -> Self {
        let all = vec!["#".to_owned(), "$SYS/#".to_owned()];
        let text = RuleText {
            effect: RuleEffect::Deny,
            publish: all.clone(),
            subscribe: all,
            ..RuleText::default()
        };
        Self::new(&text).expect("the filters are valid")
    }

    /// The [`RuleText`] as JSON. Equal rules have equal texts.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    /// The tenant to whose clients it applies; `None` for a rule of the provider.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.checked.tenant()
    }

    /// Its share in the limits of a client; `None` if it binds client ids.
    #[must_use]
    pub fn load(&self) -> Option<RuleLoad> {
        RuleLoad::of(&self.checked)
    }
}

/// The rules of the provider, or of one tenant.
#[derive(Debug, Clone, Default)]
struct RuleIndex {
    by_user: NameIndex<ClusterRule>,
    by_client: NameIndex<ClusterRule>,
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
    fn index_of(&mut self, rule: &ClusterRule) -> &mut RuleIndex {
        match rule.tenant() {
            Some(tenant) => self.of_tenants.entry(tenant.into()).or_default(),
            None => &mut self.of_provider,
        }
    }

    /// Whether topics that no rule allows are forbidden to the clients of `tenant`, or else to
    /// those of the provider.
    pub(super) fn is_enforced_for(&self, tenant: Option<&str>) -> bool {
        self.is_enforced || tenant.is_some_and(|tenant| self.enforced_tenants.contains(tenant))
    }

    fn set(&mut self, id: Arc<str>, rule: Option<ClusterRule>) {
        if let Some(former) = self.by_id.remove(&id) {
            let (users, clients) = former.checked.starts();
            let index = self.index_of(&former);
            for start in users {
                index.by_user.remove(&start, &id);
            }
            for start in clients {
                index.by_client.remove(&start, &id);
            }
        }
        let Some(rule) = rule.map(Arc::new) else {
            return;
        };
        let (users, clients) = rule.checked.starts();
        let index = self.index_of(&rule);
        for start in users {
            index.by_user.insert(&start, &id, &rule);
        }
        for start in clients {
            index.by_client.insert(&start, &id, &rule);
        }
        self.by_id.insert(id, rule);
    }

    /// The rules that may concern `client`, by id.
    fn candidates(&self, client: NamedClient<'_>) -> BTreeMap<&str, &ClusterRule> {
        let mut found = BTreeMap::new();
        let of_tenant = client.tenant.and_then(|name| self.of_tenants.get(name));
        let short = client.tenant.map(|_| client.short);
        for index in std::iter::once(&self.of_provider).chain(of_tenant) {
            for names in std::iter::once(client.whole).chain(short) {
                let user = names.user.unwrap_or_default();
                index.by_user.find(user, &mut found);
                index.by_client.find(names.id, &mut found);
            }
        }
        found
    }

    /// The rules about topics that may concern `client`, with their ids.
    pub(super) fn of(&self, client: NamedClient<'_>) -> Vec<(&str, &AccessRule)> {
        let candidates = self.candidates(client).into_iter();
        let of_topics = candidates.filter_map(|(id, rule)| match &rule.checked {
            CheckedRule::Topics(rule) => Some((id, rule)),
            CheckedRule::ClientIds(_) => None,
        });
        of_topics.collect()
    }

    /// Whether `client` may connect with its client id, by these bindings and those of the `file`.
    pub(super) fn may_connect(
        &self,
        file: &[client_ids::Binding],
        client: NamedClient<'_>,
    ) -> bool {
        let candidates = self.candidates(client).into_values();
        let bindings = candidates.filter_map(|rule| match &rule.checked {
            CheckedRule::ClientIds(binding) => Some(binding),
            CheckedRule::Topics(_) => None,
        });
        client_ids::may_connect(file.iter().chain(bindings), client)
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

impl RuleChanges {
    fn make(self, rules: &mut IndexedRules) {
        rules.is_enforced |= self.enforces;
        rules.enforced_tenants.extend(self.enforced_tenants);
        for (id, rule) in self.rules {
            rules.set(id, rule);
        }
    }
}

/// This node's copy of the rules of the cluster.
#[derive(Debug, Default)]
pub struct ClusterRules(pub(super) RwLock<IndexedRules>);

impl ClusterRules {
    /// Makes all changes at once. Only one thread may change the rules.
    pub fn change(&self, changes: RuleChanges) {
        if changes.rules.len() > LOCKED_RULES_MAX {
            let copy = self.0.read().clone();
            self.swap(copy, changes);
        } else if !changes.rules.is_empty()
            || changes.enforces
            || !changes.enforced_tenants.is_empty()
        {
            changes.make(&mut self.0.write());
        }
    }

    /// Replaces all rules.
    pub fn replace(&self, all: RuleChanges) {
        self.swap(IndexedRules::default(), all);
    }

    fn swap(&self, mut rules: IndexedRules, changes: RuleChanges) {
        changes.make(&mut rules);
        // Freed after the lock is released.
        let _former = std::mem::replace(&mut *self.0.write(), rules);
    }

    /// Whether `tenant` has ever had a rule about topics.
    #[must_use]
    pub fn is_enforced_by(&self, tenant: &str) -> bool {
        self.0.read().enforced_tenants.contains(tenant)
    }

    /// Whether the provider has ever had a rule about topics in the cluster.
    #[must_use]
    pub fn is_enforced(&self) -> bool {
        self.0.read().is_enforced
    }

    /// Number of rules.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.read().by_id.len()
    }

    /// The rule with this id.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<ClusterRule>> {
        self.0.read().by_id.get(id).cloned()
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
        let rules = self.0.read();
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let part = rules.by_id.range::<str, _>(behind).take(LOCKED_RULES_MAX);
        let part = part.map(|(id, rule)| (Arc::clone(id), Arc::clone(rule)));
        part.collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_mqtt::topic::TopicName;

    use super::*;
    use crate::{Access, AccessRules, RuleClient, read_rules};

    const RULES: &str = r##"
        rule = [
            { users = ["truck-1", "truck-10"], publish = ["a"] },
            { users = ["truck-*"], publish = ["b"] },
            { users = ["*-1"], publish = ["c"] },
            { clients = ["%u-phone", "bus-7"], publish = ["d"] },
            { users = ["*"], clients = ["bus-*"], publish = ["e"] },
            { publish = ["f"] },
            { effect = "deny", users = ["truck-10"], publish = ["b"] },
            { effect = "bind", users = ["ann"], clients = ["%u-*"] },
            { effect = "bind", users = ["truck-1*"], clients = ["bus-7"] },
        ]"##;

    fn client<'a>(id: &'a str, user: Option<&'a str>) -> RuleClient<'a> {
        RuleClient {
            id,
            user,
            region: None,
            own: None,
        }
    }

    fn in_cluster() -> Access {
        let access = Access::new(None, false);
        let texts = read_rules(RULES).unwrap();
        let rules = texts.iter().enumerate();
        let rules = rules.map(|(at, text)| (at.to_string().into(), ClusterRule::new(text).ok()));
        access.cluster().change(RuleChanges {
            rules: rules.collect(),
            enforces: true,
            ..RuleChanges::default()
        });
        access
    }

    #[test]
    fn the_index_gives_the_same_answers_as_a_file_with_the_same_rules() {
        let file = Access::new(Some(Arc::new(AccessRules::parse(RULES).unwrap())), false);
        let cluster = in_cluster();
        let users = ["truck-1", "truck-10", "truck-100", "ann", "äö-1", "t"].map(Some);
        for user in users.into_iter().chain([None]) {
            for id in ["ann-phone", "bus-7", "bus-70", "truck-1-phone", "ä"] {
                let client = client(id, user);
                let answers = |access: &Access| {
                    let (rights, _) = access.rights(client);
                    let topics = ["a", "b", "c", "d", "e", "f", "g"].map(TopicName::from_static);
                    let allowed = topics.map(|topic| rights.may_publish(&topic));
                    (access.may_connect(client), allowed)
                };
                assert_eq!(answers(&cluster), answers(&file), "{client:?}");
            }
        }
    }

    #[test]
    fn nothing_is_allowed_when_the_last_rule_is_removed() {
        let access = in_cluster();
        let all = access.cluster().find("", usize::MAX, |_, _| true);
        access.cluster().change(RuleChanges {
            rules: all.into_iter().map(|(id, _)| (id, None)).collect(),
            ..RuleChanges::default()
        });
        let client = client("bus-7", Some("truck-1"));
        let named = NamedClient::new(client, None);
        assert!(access.cluster().0.read().candidates(named).is_empty());
        let (rights, _) = access.rights(client);
        assert!(!rights.may_publish(&TopicName::from_static("f")));
    }
}
