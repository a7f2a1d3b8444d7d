//! The route that takes many users and access rules at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::body::Body;
use axum::{Extension, Json};
use meridian_auth::ClusterUser;
use meridian_base::{free_pages, runtime};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::json_items;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::AccountAccess;
use super::fields::{self, ID_BYTES_MAX};
use super::plan::{AccountPlan, PlannedRule};
use super::rules::{AccessRuleBody, DenyOthers};
use super::user_list::UserList;
use super::users::{WantedUser, read_grant, read_hash, settle_tenant};
use super::{limits, store};
use crate::access::recording::AuditedObject;
use crate::http::request::{self, Parameters};

/// Largest body, bytes.
const BODY_MAX: usize = 32 << 20;
/// The set of rules that name none.
const DEFAULT_SET: &str = "import";
/// Hexadecimal digits of the hash of a rule in its id.
const ID_DIGITS: usize = 24;

/// Users and access rules to import.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AccountImport {
    #[expect(dead_code, reason = "the items are read one by one")]
    users: Option<Vec<UserToImport>>,
    /// Each rule gets the id `RULE_SET.HASH`, so equal rules are one.
    rules: Option<Vec<AccessRuleBody>>,
    /// With it, `rules` replace all rules of this set. Without it, they are added to the set
    /// `import`.
    rule_set: Option<String>,
    /// Leave users that exist as they are.
    keep_existing: Option<bool>,
    /// The tenant that gets all users and rules. The users keep their names, unless an admin of the
    /// tenant imports them: then `@TENANT` is added.
    tenant: Option<String>,
}

/// A user with the hash of its password.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserToImport {
    name: String,
    /// A hash of argon2id, or of a product that `meridian import` reads.
    password_hash: String,
    /// `viewer`, `dispatcher`, `operator`, `admin`, or `none`. A user that has a role gets a new
    /// hash only together with this member.
    role: Option<String>,
    /// Only with `role`: the regions that the user sees. Without it, all.
    regions: Option<Vec<String>>,
}

/// Numbers of the records of one kind.
#[derive(Default, Serialize, ToSchema)]
struct ImportedRecords {
    added: usize,
    changed: usize,
    unchanged: usize,
    removed: usize,
}

/// The result of an import of users and access rules.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct ImportedAccounts {
    users: ImportedRecords,
    rules: ImportedRecords,
    /// Imported users that `auth.users_file` of this node also has. Those of the file count.
    users_in_file: usize,
    /// The changed users that have a role, or had one, for the audit log.
    #[serde(skip)]
    roles: String,
    #[serde(skip)]
    role_count: usize,
}

/// A valid import.
#[derive(Default)]
pub(super) struct CheckedImport {
    tenant: Option<String>,
    /// Sorted by name.
    users: Vec<(Box<str>, WantedUser)>,
    keeps_existing: bool,
    rules: BTreeMap<RuleHash, Arc<PlannedRule>>,
    /// The beginning of the ids of the rules.
    set: String,
    replaces_set: bool,
}

type RuleHash = [u8; ID_DIGITS / 2];

impl CheckedImport {
    pub(super) fn of_users(users: UserList, tenant: Option<&str>) -> Self {
        CheckedImport {
            tenant: tenant.map(str::to_owned),
            users: users.sorted(),
            ..CheckedImport::default()
        }
    }

    fn read(body: &[u8], access: &AccountAccess) -> Result<Self, HttpProblem> {
        let (given, [users, rules]): (AccountImport, _) =
            request::with_lists(body, ["users", "rules"], |_| true)?;
        let (users_max, rules_max) = limits::importable(access);
        let set = given.rule_set.as_deref().unwrap_or(DEFAULT_SET);
        fields::check_id(set, "/rule_set")?;
        let set_bytes_max = ID_BYTES_MAX - ID_DIGITS - 1;
        if set.contains('.') || set.len() > set_bytes_max {
            let detail = format!("must have no `.`, and at most {set_bytes_max} characters");
            return Err(HttpProblem::invalid("/rule_set", detail));
        }
        let tenant = given.tenant.as_deref().or(access.tenant_name());
        let set = tenant.map_or_else(|| set.to_owned(), |tenant| format!("{tenant}:{set}"));
        let mut checked = CheckedImport {
            tenant: tenant.map(str::to_owned),
            users: Vec::new(),
            keeps_existing: given.keep_existing == Some(true),
            rules: BTreeMap::new(),
            set: format!("{set}."),
            replaces_set: given.rule_set.is_some() && given.rules.is_some(),
        };
        let mut list = UserList::with_capacity(json_items(users).take(users_max).count());
        for (place, user) in json_items(users).enumerate() {
            let at = format!("/users/{place}");
            let user: UserToImport = request::part(user, &at)?;
            limits::check_imported("users", place + 1, users_max)?;
            fields::check_name(&user.name, &format!("{at}/name"))?;
            let rights = (user.role.as_deref(), user.regions.as_deref());
            let wanted = WantedUser {
                hash: Some(read_hash(&user.password_hash, &at)?),
                grant: read_grant(&user.name, rights, &at)?,
            };
            list.push(user.name, wanted);
        }
        if let Some(place) = list.first_repetition() {
            let detail = "an earlier user has the same name";
            return Err(HttpProblem::invalid(format!("/users/{place}/name"), detail));
        }
        checked.users = list.sorted();
        for (place, rule) in json_items(rules).enumerate() {
            let at = format!("/rules/{place}");
            let rule: AccessRuleBody = request::part(rule, &at)?;
            if rule.tenant.is_some() && rule.tenant.as_deref() != tenant {
                let detail = "must be the tenant of the whole import";
                return Err(HttpProblem::invalid(format!("{at}/tenant"), detail));
            }
            let rule = rule.checked(tenant, &at)?;
            let hash = digest(&SHA256, rule.json().as_bytes());
            checked
                .rules
                .insert(std::array::from_fn(|at| hash.as_ref()[at]), rule);
            limits::check_imported("access rules", checked.rules.len(), rules_max)?;
        }
        Ok(checked)
    }

    fn rule_id(&self, hash: &RuleHash) -> String {
        let number = hash
            .iter()
            .fold(0, |number: u128, byte| (number << 8) | u128::from(*byte));
        [self.set.as_str(), &format!("{number:0ID_DIGITS$x}")].concat()
    }

    /// The record that the user `name` gets, if it had `former`.
    fn user_after(
        &self,
        access: &AccountAccess,
        (name, wanted): (&str, &WantedUser),
        former: Option<&ClusterUser>,
    ) -> Result<ClusterUser, HttpProblem> {
        fields::check_name(name, "/users")?;
        let named = self.tenant.as_deref();
        // Two customers may both have a device `truck-1`.
        let owner = former.and_then(|former| former.tenant.as_deref());
        if let Some(owner) = owner.filter(|owner| Some(*owner) != named) {
            let detail = format!("user {name} belongs to the tenant {owner}: leave the user out");
            return Err(HttpProblem::conflict(detail).at("/users"));
        }
        let is_in_file = access.api.node.broker.auth.is_in_file(name);
        let mut user = wanted.after(former, is_in_file).ok_or_else(|| {
            HttpProblem::conflict(format!(
                "user {name} was removed meanwhile: give it a password"
            ))
        })?;
        settle_tenant(access, (name, wanted), &mut user, (named, "/users"))?;
        Ok(user)
    }

    pub(super) fn plan(
        &self,
        access: &AccountAccess,
    ) -> Result<(AccountPlan, ImportedAccounts), HttpProblem> {
        let broker = &access.api.node.broker;
        let auth = &broker.auth;
        access.owner(self.tenant.as_deref(), "/tenant")?;
        let is_given = |name: &str| {
            self.users
                .binary_search_by(|(one, _)| (**one).cmp(name))
                .is_ok()
        };
        let (mut plan, mut result) = (AccountPlan::default(), ImportedAccounts::default());
        plan.users.reserve_exact(self.users.len());
        for (given, wanted) in &self.users {
            let name = &access.user_name(given);
            if **name != **given && is_given(name) && access.user_name(name) == *name {
                let detail = format!("two users have the name {name}");
                return Err(HttpProblem::invalid("/users", detail));
            }
            result.users_in_file += usize::from(auth.is_in_file(name));
            let former = auth.cluster().user(name);
            let user = Some(self.user_after(access, (name, wanted), former.as_ref())?);
            let is_same = user == former || self.keeps_existing;
            let had_role = former.as_ref().is_some_and(|former| former.grant.is_some());
            if !result.users.count(former.map(|_| is_same)) {
                continue;
            }
            // The password of a device must not become that of an admin with the same name.
            if had_role && wanted.grant.is_none() {
                let detail =
                    format!("user {name} has a role: name its role, or leave the user out");
                return Err(HttpProblem::conflict(detail).at("/users"));
            }
            let grant = wanted.grant.as_ref().and_then(Option::as_ref);
            if had_role || grant.is_some() {
                let role = grant.map_or("none", |grant| grant.role.as_str());
                result.roles.extend([" ", name, "=", role]);
                result.role_count += 1;
            }
            plan.users.push((name.clone(), user));
        }
        result.rules = self.plan_rules(access, &mut plan);
        Ok((plan, result))
    }

    fn plan_rules(&self, access: &AccountAccess, plan: &mut AccountPlan) -> ImportedRecords {
        let (rules, mut result) = (
            access.api.node.broker.access.cluster(),
            ImportedRecords::default(),
        );
        let mut gone = BTreeSet::new();
        if self.replaces_set {
            let of_set = rules.find("", usize::MAX, |id, _| id.starts_with(&self.set));
            gone.extend(of_set.into_iter().map(|(id, _)| id));
        }
        plan.rules.reserve_exact(self.rules.len());
        for (hash, rule) in &self.rules {
            let id = self.rule_id(hash);
            gone.remove(id.as_str());
            if result.count(rules.get(&id).map(|former| former.json() == rule.json())) {
                plan.rules.push((id, Some(Arc::clone(rule))));
            }
        }
        result.removed = gone.len();
        plan.rules
            .extend(gone.into_iter().map(|id| (id.to_string(), None)));
        result
    }
}

impl ImportedAccounts {
    pub(super) fn audited(&self) -> AuditedObject {
        let ImportedAccounts { users, rules, .. } = self;
        let mut object = format!(
            "users: {} added, {} changed; rules: {} added, {} changed, {} removed",
            users.added, users.changed, rules.added, rules.changed, rules.removed
        );
        if !self.roles.is_empty() {
            let (count, roles) = (self.role_count, &self.roles);
            object.push_str(&format!("; roles ({count}):{roles}"));
        }
        AuditedObject(object)
    }
}

impl ImportedRecords {
    /// Counts a record; `is_same` is `None` for a new one. Returns whether it must be written.
    fn count(&mut self, is_same: Option<bool>) -> bool {
        match is_same {
            None => self.added += 1,
            Some(false) => self.changed += 1,
            Some(true) => self.unchanged += 1,
        }
        is_same != Some(true)
    }
}

/// Add or change many users and access rules, or change nothing.
///
/// Other users stay. The body may have 32 MiB.
#[utoipa::path(
    post, path = "/api/v1/accounts", operation_id = "importAccounts",
    params(
        DenyOthers,
        ("dry_run" = Option<bool>, Query, description = "Check and count, and change nothing"),
    ),
    request_body = AccountImport,
    responses(
        (status = 200, body = ImportedAccounts, description = "The result"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn import(
    access: AccountAccess,
    parameters: Parameters,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<ImportedAccounts>), HttpProblem> {
    let body = read_body(body, BODY_MAX).await?;
    let denies_others = parameters.boolean("deny_others")? == Some(true);
    let is_trial = parameters.boolean("dry_run")? == Some(true);
    let reader = access.clone();
    let checked = runtime::blocking(move || {
        let (checked, size) = (CheckedImport::read(&body, &reader), body.len());
        // A trial changes nothing, so it is planned only once.
        let body = if is_trial { Default::default() } else { body };
        free_pages::release_after(size);
        checked.map(|checked| (Mutex::new(Some(checked)), body))
    });
    let (first, body) = checked.await?;
    let result = store::change(&access, move |access| {
        // Checked rules take several times their body, so a further plan reads the body again.
        let checked = first.lock().take();
        let checked = checked.map_or_else(|| CheckedImport::read(&body, access), Ok)?;
        let (mut plan, result) = checked.plan(access)?;
        (plan.denies_others, plan.is_trial) = (denies_others, is_trial);
        Ok((plan, result))
    });
    let result = result.await?;
    Ok((Extension(result.audited()), Json(result)))
}
