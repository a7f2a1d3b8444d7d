//! A change of the accounts, before it is checked as a whole and stored.

use std::sync::Arc;

use meridian_access::{ClusterRule, RuleLoad};
use meridian_auth::{ClusterAccounts, ClusterUser, Tenant, TenantRecord, TokenRecord};

/// A valid rule without its patterns and filters, which need many times the memory of its text.
pub(crate) struct PlannedRule {
    json: Box<str>,
    tenant: Option<Box<str>>,
    pub(super) load: RuleLoad,
}

impl PlannedRule {
    pub(super) fn of(rule: &ClusterRule) -> Self {
        PlannedRule {
            json: rule.json().into(),
            tenant: rule.tenant().map(Into::into),
            load: rule.load(),
        }
    }

    pub(super) fn json(&self) -> &str {
        &self.json
    }

    pub(super) fn tenant(&self) -> Option<&str> {
        self.tenant.as_deref()
    }

    /// Whether it allows or forbids topics, instead of binding client ids.
    pub(super) fn is_about_topics(&self) -> bool {
        self.load.is_about_topics
    }
}

/// Records to set, or with `None` to delete. It has each name at most once.
#[derive(Default)]
pub(crate) struct AccountPlan {
    pub(crate) users: Vec<(String, Option<ClusterUser>)>,
    pub(crate) tokens: Vec<(String, Option<TokenRecord>)>,
    pub(crate) rules: Vec<(String, Option<Arc<PlannedRule>>)>,
    pub(crate) tenant: Option<(String, TenantRecord)>,
    /// The caller knows that the first rule forbids all other topics.
    pub(crate) denies_others: bool,
    /// The plan is only checked.
    pub(crate) is_trial: bool,
}

impl AccountPlan {
    /// Whether all nodes must require a sign-in afterwards.
    pub(super) fn closes_api(&self) -> bool {
        let mut users = self.users.iter().filter_map(|(_, user)| user.as_ref());
        users.any(|user| user.grant.is_some())
            || self.tokens.iter().any(|(_, new)| new.is_some())
            || self.tenant.is_some()
    }

    /// Whether all records are those of `tenant`, before the change and after it.
    pub(super) fn stays_in(&self, tenant: &Tenant, known: &ClusterAccounts) -> bool {
        let is_own = |(name, user): &(String, Option<ClusterUser>)| {
            let former = known.user(name);
            let keeps_tenant = former.as_ref().and_then(|former| former.tenant.as_ref())
                == user.as_ref().and_then(|user| user.tenant.as_ref());
            let mut records = former.iter().chain(user);
            keeps_tenant && records.all(|user| tenant.has_user(name, user))
        };
        self.tenant.is_none()
            && self.users.iter().all(is_own)
            && self.tokens.iter().all(|(name, _)| tenant.owns_id(name))
            && self.rules.iter().all(|(id, _)| tenant.owns_id(id))
    }

    /// Whether a user of this name belongs to no tenant afterwards.
    pub(super) fn leaves_to_provider(&self, name: &str, known: &ClusterAccounts) -> bool {
        let changed = self.users.iter().find(|(changed, _)| changed == name);
        let user = changed.map_or_else(|| known.user(name), |(_, user)| user.clone());
        user.is_none_or(|user| user.tenant.is_none()) && !self.names_tenant(name, known)
    }

    /// Whether the name of a user ends with that of a tenant afterwards.
    pub(super) fn names_tenant(&self, user: &str, known: &ClusterAccounts) -> bool {
        Tenant::name_in_user(user).is_some_and(|name| {
            known.tenant(&name).is_some() || self.tenant.iter().any(|(new, _)| *new == name)
        })
    }
}
