//! Checks changes of the accounts as a whole, and writes them into the meta group.
//!
//! `route ─► plan ─► **store** ─► meta group`. A plan follows from one revision of the accounts,
//! and is made again if another change came first. So two admins cannot remove each other.

use std::sync::Arc;

use bytes::Bytes;
use meridian_access::ClusterRule;
use meridian_auth::{ClusterUser, Role, TokenRecord};
use meridian_base::runtime;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::{MetaReply, accounts, log};
use prost::Message as _;
use serde::Serialize;

use crate::Api;
use crate::access::caller::{CallerProof, must_sign_in};
use crate::fences::groups::catch_up;

/// Numbers of records. Each node has all of them in memory.
const USERS_MAX: usize = 200_000;
const RULES_MAX: usize = 200_000;
const TOKENS_MAX: usize = 1000;
/// Size of one change, bytes. Nodes send each other at most 64 MiB in one message.
const CHANGE_BYTES_MAX: usize = 48 << 20;
/// How often a change is planned while other ones overtake it.
const PLANS_MAX: usize = 50;
/// How often this node waits for its own copy of a change. A large one takes seconds to apply.
const CATCH_UP_ATTEMPTS_MAX: usize = 5;

/// Records to set, or with `None` to delete. It has each name at most once.
#[derive(Default)]
pub(super) struct AccountPlan {
    pub(super) users: Vec<(String, Option<ClusterUser>)>,
    pub(super) tokens: Vec<(String, Option<TokenRecord>)>,
    pub(super) rules: Vec<(String, Option<Arc<ClusterRule>>)>,
    /// The caller knows that the first rule forbids all other topics.
    pub(super) denies_others: bool,
    /// The plan is only checked.
    pub(super) is_trial: bool,
}

impl AccountPlan {
    fn gives_role(&self) -> bool {
        let mut users = self.users.iter().filter_map(|(_, user)| user.as_ref());
        users.any(|user| user.grant.is_some()) || self.tokens.iter().any(|(_, new)| new.is_some())
    }

    fn has_topic_rule(&self) -> bool {
        let mut rules = self.rules.iter().filter_map(|(_, rule)| rule.as_ref());
        rules.any(|rule| rule.is_about_topics())
    }

    fn check_limits(&self, node: &Node) -> Result<(), HttpProblem> {
        let (known, rules) = (node.broker.auth.cluster(), node.broker.access.cluster());
        let has_user = |name: &str| known.user(name).is_some();
        let has_token = |name: &str| known.token(name).is_some();
        let has_rule = |id: &str| rules.get(id).is_some();
        let users = count_after(known.user_count(), &self.users, has_user);
        let tokens = count_after(known.tokens().len(), &self.tokens, has_token);
        let rules = count_after(rules.count(), &self.rules, has_rule);
        for (kind, count, limit) in [
            ("users", users, USERS_MAX),
            ("tokens", tokens, TOKENS_MAX),
            ("access rules", rules, RULES_MAX),
        ] {
            if count > limit {
                return Err(HttpProblem::conflict(format!(
                    "there would be {count} {kind}, and the limit is {limit}: remove some"
                )));
            }
        }
        Ok(())
    }

    /// Refuses a change after which no caller could change the accounts any more.
    fn check_admin(&self, api: &Api) -> Result<(), HttpProblem> {
        let auth = &api.node.broker.auth;
        if api.token.is_some() || auth.has_configured_admin() {
            return Ok(());
        }
        let (mut users, mut tokens) = (auth.cluster().admins(), auth.cluster().tokens());
        users.retain(|name| !auth.is_in_file(name));
        tokens.retain(|token| token.record.is_lasting_admin());
        let had_admin = !users.is_empty() || !tokens.is_empty();
        let mut adds_admin = false;
        for (name, user) in &self.users {
            users.remove(name.as_str());
            adds_admin |=
                user.as_ref().is_some_and(ClusterUser::is_admin) && !auth.is_in_file(name);
        }
        for (name, record) in &self.tokens {
            tokens.retain(|token| *token.name != **name);
            adds_admin |= record.as_ref().is_some_and(TokenRecord::is_lasting_admin);
        }
        let detail = if adds_admin || !users.is_empty() || !tokens.is_empty() {
            return Ok(());
        } else if had_admin {
            "this would remove the last admin: give another user the role admin first"
        } else if !must_sign_in(api) && self.gives_role() {
            "from the first role on, the HTTP API requires a sign-in, and it would have no admin: begin with \
             `meridian user add NAME --cluster --role admin`"
        } else {
            return Ok(());
        };
        Err(HttpProblem::conflict(detail))
    }

    /// The records of a valid plan.
    fn into_records(self, api: &Api) -> Result<Vec<log::AccountChange>, HttpProblem> {
        self.check_limits(&api.node)?;
        self.check_admin(api)?;
        let broker = &api.node.broker;
        let mut records = Vec::new();
        if self.has_topic_rule() && !broker.access.cluster().is_enforced() {
            if api.acl_file.is_none() && !self.denies_others {
                let detail = "this is the first access rule: from then on, clients may use only the topics that a \
                    rule allows. To confirm that, add deny_others=true, or --deny-others to the command";
                return Err(HttpProblem::conflict(detail).at("deny_others"));
            }
            records.push(record(accounts::RULES_ENFORCED, "", Some(&true)));
        }
        if self.gives_role() && !broker.auth.cluster().requires_sign_in() {
            records.push(record(accounts::SIGN_IN_REQUIRED, "", Some(&true)));
        }
        for (name, user) in &self.users {
            records.push(record(accounts::USER, name, user.as_ref()));
        }
        for (name, token) in &self.tokens {
            records.push(record(accounts::TOKEN, name, token.as_ref()));
        }
        records.extend(self.rules.iter().map(|(id, rule)| log::AccountChange {
            key: format!("{}{id}", accounts::RULE),
            json: (rule.as_ref()).map(|rule| Bytes::copy_from_slice(rule.json().as_bytes())),
        }));
        let bytes: usize = records.iter().map(|one| one.encoded_len()).sum();
        if bytes > CHANGE_BYTES_MAX {
            let detail = format!(
                "the change has {bytes} bytes, and the limit is {CHANGE_BYTES_MAX}: split it"
            );
            return Err(HttpProblem::too_large("/", detail));
        }
        Ok(if self.is_trial { Vec::new() } else { records })
    }
}

fn count_after<T>(
    before: usize,
    changes: &[(String, Option<T>)],
    exists: impl Fn(&str) -> bool,
) -> usize {
    let set = changes.iter().filter(|(_, new)| new.is_some()).count();
    let replaced = changes.iter().filter(|(name, _)| exists(name)).count();
    (before + set).saturating_sub(replaced)
}

/// The change that sets a record, or deletes it.
pub(super) fn record(kind: &str, name: &str, value: Option<&impl Serialize>) -> log::AccountChange {
    let json = value.map(|value| serde_json::to_vec(value).expect("an account is valid JSON"));
    log::AccountChange {
        key: format!("{kind}{name}"),
        json: json.map(Into::into),
    }
}

/// Makes all changes that `plan` returns, or none. Returns when they are in force on this node.
pub(super) async fn change<T: Send + 'static>(
    api: &Arc<Api>,
    proof: &CallerProof,
    plan: impl Fn(&Node) -> Result<(AccountPlan, T), HttpProblem> + Send + Sync + 'static,
) -> Result<T, HttpProblem> {
    let (node, plan) = (&*api.node, Arc::new(plan));
    if !node.broker.tracking.log_format.may_write_newest().await {
        return Err(HttpProblem::unavailable(
            "users, access rules and tokens of the cluster need the newest release on all nodes, so nothing was \
             changed: try again when all nodes are upgraded and running",
        ));
    }
    let _turn = api.account_turn.lock().await;
    for _ in 0..PLANS_MAX {
        let based_on = newest_revision(node).await?;
        // The guard has proved the caller before the body came, and by an older revision.
        if proof.caller(api).await?.grant.role < Role::Admin {
            let detail = "the caller has lost the role admin, so nothing was changed";
            return Err(HttpProblem::forbidden(detail));
        }
        let (api, plan) = (Arc::clone(api), Arc::clone(&plan));
        let planned = runtime::blocking(move || {
            let (plan, answer) = plan(&api.node)?;
            Ok::<_, HttpProblem>((plan.into_records(&api)?, answer))
        });
        let (changes, answer) = planned.await?;
        let change = log::ChangeAccounts {
            changes,
            based_on,
            keeps_revision: false,
        };
        if change.changes.is_empty() || propose(node, change).await? {
            return Ok(answer);
        }
    }
    Err(HttpProblem::unavailable(
        "other changes of the accounts came first, so nothing was changed: try again",
    ))
}

/// Catches up, and returns the revision for a plan that is made afterwards.
pub(super) async fn newest_revision(node: &Node) -> Result<u64, HttpProblem> {
    catch_up(node).await?;
    Ok(node.cluster.meta.lock().accounts.0)
}

/// Returns false if another change came first.
pub(super) async fn propose(node: &Node, change: log::ChangeAccounts) -> Result<bool, HttpProblem> {
    let entry = log::MetaEntry {
        change_accounts: Some(Box::new(change)),
        ..Default::default()
    };
    let meta = &node.cluster.meta;
    let reply = meta.change(entry).await.map_err(|error| {
        HttpProblem::unavailable(format!(
            "it is unknown whether the accounts have changed ({error}): look at them, and repeat the request"
        ))
    })?;
    if reply != MetaReply::Done {
        return Ok(false);
    }
    // The change is made, also if this node does not get it in time.
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        if meta.catch_up().await {
            break;
        }
    }
    Ok(true)
}
