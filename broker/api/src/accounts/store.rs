//! Checks changes of the accounts as a whole, and writes them into the meta group.
//!
//! `route ─► plan ─► **store** ─► meta group`. A plan follows from one revision of the accounts,
//! and is made again if another change came first. So two admins cannot remove each other.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_auth::{Role, TokenRecord};
use meridian_base::runtime;
use meridian_fleet::removal::change_accounts;
use meridian_gateways::http::HttpProblem;
use meridian_node::accounts::{newest_revision, record};
use meridian_shard::{accounts, log};
use prost::Message as _;

use super::access::AccountAccess;
use super::limits;
use super::plan::AccountPlan;
use crate::Api;
use crate::access::caller::must_sign_in;
use crate::http::body_budget::{charge, memory_of_records};

/// Size of one change, bytes. Nodes send each other at most 64 MiB in one message.
const CHANGE_BYTES_MAX: usize = 48 << 20;
/// How often a change is planned while other ones overtake it.
const PLANS_MAX: usize = 50;

impl AccountPlan {
    /// Refuses a change after which no caller could change the accounts any more. The admins of
    /// tenants do not count.
    fn check_admin(&self, api: &Api) -> Result<(), HttpProblem> {
        let (auth, known) = (&api.node.broker.auth, api.node.broker.auth.cluster());
        let stays = |name: &str| self.leaves_to_provider(name, known);
        if api.token.is_some() || auth.has_configured_admin(stays) {
            return Ok(());
        }
        let is_providers = |name: &str| known.tenant_of_user(name).is_none();
        let is_admin = |name: &str, token: &TokenRecord| {
            token.is_lasting_admin() && known.tenant_of_id(name).is_none()
        };
        let (mut users, mut tokens) = (known.admins(), known.tokens());
        users.retain(|name| !auth.is_in_file(name) && is_providers(name));
        tokens.retain(|token| is_admin(&token.name, &token.record));
        let had_admin =
            !users.is_empty() || !tokens.is_empty() || auth.has_configured_admin(is_providers);
        users.retain(|name| !self.names_tenant(name, known));
        let mut adds_admin = false;
        for (name, user) in &self.users {
            users.remove(name.as_str());
            let admin = user.as_ref().filter(|user| user.is_admin());
            adds_admin |= admin.is_some_and(|admin| admin.tenant.is_none())
                && !self.names_tenant(name, known)
                && !auth.is_in_file(name);
        }
        for (name, record) in &self.tokens {
            tokens.retain(|token| *token.name != **name);
            adds_admin |= record.as_ref().is_some_and(|token| is_admin(name, token));
        }
        let detail = if adds_admin || !users.is_empty() || !tokens.is_empty() {
            return Ok(());
        } else if had_admin {
            "this would remove the last admin: give another user the role admin first"
        } else if !must_sign_in(api) && self.closes_api() {
            "from the first role on, the HTTP API requires a sign-in, and it would have no admin: begin with \
             `meridian user add NAME --cluster --role admin`"
        } else {
            return Ok(());
        };
        Err(HttpProblem::conflict(detail))
    }

    /// The records that make the first rules about topics forbid all other topics.
    fn enforcements(&self, api: &Api) -> Result<Vec<log::AccountChange>, HttpProblem> {
        let known = api.node.broker.access.cluster();
        let rules = self.rules.iter().filter_map(|(_, rule)| rule.as_ref());
        let about_topics = rules.filter(|rule| rule.is_about_topics());
        let mut owners = BTreeSet::new();
        owners.extend(about_topics.map(|rule| rule.tenant()));
        let mut records = Vec::new();
        for owner in owners {
            let (key, name) = match owner {
                None if !known.is_enforced() => (accounts::RULES_ENFORCED, ""),
                Some(name) if !known.is_enforced_by(name) => (accounts::TENANT_ENFORCED, name),
                None | Some(_) => continue,
            };
            if api.acl_file.is_none() && !known.is_enforced() && !self.denies_others {
                let of = owner.map_or_else(String::new, |name| format!(" of the tenant {name}"));
                let detail = format!(
                    "this is the first access rule{of}: from then on, clients{of} may use only the topics that a \
                    rule allows. To confirm that, add deny_others=true, or --deny-others to the command"
                );
                return Err(HttpProblem::conflict(detail).at("deny_others"));
            }
            records.push(record(key, name, Some(&true)));
        }
        Ok(records)
    }

    /// The records of a valid plan.
    fn into_records(self, access: &AccountAccess) -> Result<Vec<log::AccountChange>, HttpProblem> {
        let (api, known) = (&*access.api, access.accounts());
        if access
            .scope()
            .tenant()
            .is_some_and(|tenant| !self.stays_in(tenant, known))
        {
            let detail = "only the operator of the cluster may make this change";
            return Err(HttpProblem::forbidden(detail));
        }
        limits::check(&self, access)?;
        self.check_admin(api)?;
        let mut records = self.enforcements(api)?;
        if self.closes_api() && !known.requires_sign_in() {
            records.push(record(accounts::SIGN_IN_REQUIRED, "", Some(&true)));
        }
        if let Some((name, tenant)) = &self.tenant {
            records.push(record(accounts::TENANT, name, Some(tenant)));
        }
        let users = self
            .users
            .into_iter()
            .map(|(name, user)| record(accounts::USER, &name, user.as_ref()));
        let tokens = self
            .tokens
            .into_iter()
            .map(|(name, token)| record(accounts::TOKEN, &name, token.as_ref()));
        let rules = self.rules.into_iter().map(|(id, rule)| log::AccountChange {
            key: [accounts::RULE, &id].concat(),
            json: rule.map(|rule| Bytes::copy_from_slice(rule.json().as_bytes())),
        });
        let all = records.into_iter().chain(users).chain(tokens).chain(rules);
        let (mut records, mut bytes) = (Vec::new(), 0);
        let all = all.inspect(|one| bytes += one.encoded_len());
        match self.is_trial {
            true => all.for_each(drop),
            false => records.extend(all),
        }
        if bytes > CHANGE_BYTES_MAX {
            let detail = format!(
                "the change has {bytes} bytes, and the limit is {CHANGE_BYTES_MAX}: split it"
            );
            return Err(HttpProblem::too_large("/", detail));
        }
        Ok(records)
    }
}

/// Makes all changes that `plan` returns, or none. Returns when they are in force on this node.
pub(crate) async fn change<T: Send + 'static>(
    access: &AccountAccess,
    plan: impl Fn(&AccountAccess) -> Result<(AccountPlan, T), HttpProblem> + Send + Sync + 'static,
) -> Result<T, HttpProblem> {
    let api = &access.api;
    let (node, plan) = (&*api.node, Arc::new(plan));
    for _ in 0..PLANS_MAX {
        let turn = api.account_turn.lock().await;
        let based_on = newest_revision(node).await?;
        // The guard has proved the caller before the body came, and by an older revision.
        let caller = access.proof.caller(api).await?;
        let tenant = caller.scope().tenant().map(|tenant| &*tenant.name);
        if caller.role < Role::Admin || tenant != access.tenant_name() {
            let detail = "the caller has lost the role admin, so nothing was changed";
            return Err(HttpProblem::forbidden(detail));
        }
        let (access, plan) = (access.clone(), Arc::clone(&plan));
        let planned = runtime::blocking(move || {
            let (plan, answer) = plan(&access)?;
            Ok::<_, HttpProblem>((plan.into_records(&access)?, answer))
        });
        let (changes, answer) = planned.await?;
        let _room = charge(caller.scope(), memory_of_records(&changes))?;
        let change = log::ChangeAccounts {
            changes,
            based_on,
            keeps_revision: false,
        };
        if change.changes.is_empty() || change_accounts(node, change, turn).await? {
            return Ok(answer);
        }
    }
    Err(HttpProblem::unavailable(
        "other changes of the accounts came first, so nothing was changed: try again",
    ))
}
