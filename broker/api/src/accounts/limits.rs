//! The numbers of users, tokens and access rules that the cluster and each tenant may have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_auth::{ClusterUser, Tenant};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;

use super::access::AccountAccess;
use super::plan::AccountPlan;

/// Numbers of records. Each node has all of them in memory.
const USERS_MAX: usize = 200_000;
const RULES_MAX: usize = 200_000;
/// The tokens of tenants do not count for this one.
const TOKENS_MAX: usize = 1000;
const TENANT_TOKENS_MAX: usize = 100;
const TENANT_RULES_MAX: usize = 20_000;
/// For a tenant without the limit `users`.
const TENANT_USERS_MAX: usize = 20_000;
/// The last users and rules of the cluster, which only the provider may add.
const RESERVED_RECORDS: usize = 20_000;

/// Numbers of the records of one tenant.
pub(crate) struct TenantRecordCounts {
    pub(crate) users: usize,
    pub(crate) tokens: usize,
    pub(crate) rules: usize,
}

impl TenantRecordCounts {
    pub(crate) fn of(node: &Node, tenant: &Tenant) -> Self {
        let (known, rules) = (node.broker.auth.cluster(), node.broker.access.cluster());
        let tokens = known.tokens().into_iter();
        TenantRecordCounts {
            users: known.user_count_of(tenant),
            tokens: tokens.filter(|token| tenant.owns_id(&token.name)).count(),
            rules: rules.count_with_prefix(&tenant.own_id("")),
        }
    }
}

/// Refuses a plan that exceeds a limit.
pub(super) fn check(plan: &AccountPlan, access: &AccountAccess) -> Result<(), HttpProblem> {
    let node = &access.api.node;
    for tenant in growing_tenants(plan, node).values() {
        check_tenant(plan, node, tenant)?;
    }
    let (known, rules) = (node.broker.auth.cluster(), node.broker.access.cluster());
    let users = growth(&plan.users, |name| known.user(name).is_some(), |_, _| true);
    let rule_growth = growth(&plan.rules, |id| rules.get(id).is_some(), |_, _| true);
    let is_providers = |name: &str| !name.contains(':');
    let has_token = |name: &str| is_providers(name) && known.token(name).is_some();
    let tokens = growth(&plan.tokens, has_token, |name, _| is_providers(name));
    let token_count = (known.tokens().iter())
        .filter(|token| is_providers(&token.name))
        .count();
    let reserved = access.scope().tenant().map_or(0, |_| RESERVED_RECORDS);
    for (kind, before, added, limit) in [
        ("users", known.user_count(), users, USERS_MAX - reserved),
        ("tokens", token_count, tokens, TOKENS_MAX),
        (
            "access rules",
            rules.count(),
            rule_growth,
            RULES_MAX - reserved,
        ),
    ] {
        let count = before + added;
        if added == 0 || count <= limit {
            continue;
        }
        return Err(HttpProblem::conflict(match access.scope().tenant() {
            Some(_) => format!("the cluster has no room for more {kind}: ask its operator"),
            None => format!("there would be {count} {kind}, and the limit is {limit}: remove some"),
        }));
    }
    check_clients(plan, node)
}

/// Refuses rules that would give one client too many filters, or its CONNECT too much work.
fn check_clients(plan: &AccountPlan, node: &Node) -> Result<(), HttpProblem> {
    let added = || plan.rules.iter().filter_map(|(_, rule)| rule.as_deref());
    let known = node.broker.access.cluster();
    let ids = plan.rules.iter().map(|(id, _)| id.as_str());
    let changed = BTreeSet::from_iter(ids.filter(|id| known.get(id).is_some()));
    // Unlike `collect`, `extend` makes no list of all items first.
    let mut owners = BTreeSet::new();
    owners.extend(added().map(|rule| rule.tenant()));
    for owner in owners {
        let new = added().filter(|rule| rule.tenant() == owner);
        let new = Vec::from_iter(new.map(|rule| &rule.load));
        (known.check_client_limits(owner, |id| changed.contains(id), &new))
            .map_err(|error| HttpProblem::conflict(error.to_string()))?;
    }
    Ok(())
}

/// The numbers of users and of rules beyond which no import of the caller can be stored.
pub(super) fn importable(access: &AccountAccess) -> (usize, usize) {
    let Some(tenant) = access.scope().tenant() else {
        return (USERS_MAX, RULES_MAX);
    };
    let stored = TenantRecordCounts::of(&access.api.node, tenant);
    (
        stored.users.max(users_max(tenant)),
        stored.rules.max(TENANT_RULES_MAX),
    )
}

/// Refuses an import as soon as it has more than `limit` records of a kind.
pub(super) fn check_imported(kind: &str, count: usize, limit: usize) -> Result<(), HttpProblem> {
    match count > limit {
        true => Err(HttpProblem::conflict(format!(
            "the import has at least {count} {kind}, and the limit is {limit}: remove some"
        ))),
        false => Ok(()),
    }
}

fn users_max(tenant: &Tenant) -> usize {
    let own = (tenant.limits.users).and_then(|limit| usize::try_from(limit).ok());
    own.unwrap_or(TENANT_USERS_MAX)
}

/// The tenants that get a record that they did not have, by name.
fn growing_tenants(plan: &AccountPlan, node: &Node) -> BTreeMap<Arc<str>, Arc<Tenant>> {
    let known = node.broker.auth.cluster();
    let of_user = |(name, user): &(String, Option<ClusterUser>)| {
        let tenant = known.tenant(&Tenant::owner_name(name, user.as_ref()?)?)?;
        let was_there = (known.user(name)).is_some_and(|former| tenant.has_user(name, &former));
        (!was_there).then_some(tenant)
    };
    let rules = plan.rules.iter().filter(|(_, rule)| rule.is_some());
    let tokens = plan.tokens.iter().filter(|(_, token)| token.is_some());
    let ids = rules.map(|(id, _)| id).chain(tokens.map(|(name, _)| name));
    let of_ids = ids.filter_map(|id| known.tenant_of_id(id));
    let tenants = plan.users.iter().filter_map(of_user).chain(of_ids);
    let mut by_name = BTreeMap::new();
    by_name.extend(tenants.map(|one| (Arc::clone(&one.name), one)));
    by_name
}

/// A tenant above a limit that was lowered can still change and remove its records.
fn check_tenant(plan: &AccountPlan, node: &Node, tenant: &Tenant) -> Result<(), HttpProblem> {
    let (known, rules) = (node.broker.auth.cluster(), node.broker.access.cluster());
    let before = TenantRecordCounts::of(node, tenant);
    let has_user = |name: &str| (known.user(name)).is_some_and(|user| tenant.has_user(name, &user));
    let has_token = |name: &str| tenant.owns_id(name) && known.token(name).is_some();
    let has_rule = |id: &str| tenant.owns_id(id) && rules.get(id).is_some();
    let users = growth(&plan.users, has_user, |name, new| {
        tenant.has_user(name, new)
    });
    let tokens = growth(&plan.tokens, has_token, |name, _| tenant.owns_id(name));
    let rules = growth(&plan.rules, has_rule, |id, _| tenant.owns_id(id));
    for (kind, before, added, limit) in [
        ("users", before.users, users, users_max(tenant)),
        ("tokens", before.tokens, tokens, TENANT_TOKENS_MAX),
        ("access rules", before.rules, rules, TENANT_RULES_MAX),
    ] {
        let (name, count) = (&tenant.name, before + added);
        if added > 0 && count > limit {
            return Err(HttpProblem::conflict(format!(
                "the tenant {name} would have {count} {kind}, and its limit is {limit}: remove some"
            )));
        }
    }
    Ok(())
}

/// By how many records `changes` raise a count; 0 if they lower it.
fn growth<T>(
    changes: &[(String, Option<T>)],
    counted_before: impl Fn(&str) -> bool,
    counts: impl Fn(&str, &T) -> bool,
) -> usize {
    let set =
        (changes.iter()).filter(|(name, new)| new.as_ref().is_some_and(|new| counts(name, new)));
    let replaced = changes.iter().filter(|(name, _)| counted_before(name));
    set.count().saturating_sub(replaced.count())
}
