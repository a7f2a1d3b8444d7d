//! The routes of users: devices and people.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::{ClusterUser, Grant, Role, Tenant, VisibleRegions, password};
use meridian_base::random::random;
use meridian_base::runtime;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use utoipa::{IntoParams, ToSchema};

use super::access::AccountAccess;
use super::fields::{self, AccountSearch, BODY_MAX, LIMIT};
use super::plan::AccountPlan;
use super::store;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Longest password, bytes.
pub(super) const PASSWORD_BYTES_MAX: usize = 1024;
/// Passwords that are hashed at a time. Each takes 19 MiB.
static HASH_TURNS: Semaphore = Semaphore::const_new(2);

/// A user of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = User)]
pub(crate) struct UserAnswer {
    name: String,
    /// Its tenant; absent for a user of the provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tenant: Option<String>,
    /// Role in the HTTP API; absent for a user that may only use MQTT.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    role: Option<Role>,
    /// Regions that the user sees; null for all.
    #[schema(required, value_type = Option<Vec<String>>)]
    regions: VisibleRegions,
    /// The password still has the hash of another product. The next sign-in replaces it.
    imported_hash: bool,
    /// `auth.users_file` of this node has a user of this name, which counts instead of this one.
    in_file: bool,
    /// Only after a change: says that the regions of the user do not hold over MQTT.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    warnings: Option<Vec<String>>,
}

type UserPage = Paged<UserAnswer>;

/// A change of a user. Absent members stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserChange {
    /// A new user needs this member or `password_hash`. With a role, it needs 8 characters.
    password: Option<String>,
    /// A hash of argon2id, or of a product that `meridian import` reads.
    password_hash: Option<String>,
    /// `viewer`, `dispatcher`, `operator`, `admin`, or `none`.
    role: Option<String>,
    /// Only with `role`: the regions that the user sees. Without it, all.
    regions: Option<Vec<String>>,
    /// The tenant of a user whose name does not end with `@TENANT`. An empty text gives the user
    /// back to the provider. Only an admin of the cluster changes it. A user that leaves a tenant
    /// needs a password in the same request, and `role` if it has one.
    tenant: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct UserInPath {
    /// Name of the user. For an admin of a tenant, `@TENANT` is added if it is missing.
    name: String,
}

/// A valid change of a user.
pub(super) struct WantedUser {
    pub(super) hash: Option<Arc<str>>,
    /// The outer `None` keeps the role.
    pub(super) grant: Option<Option<Grant>>,
}

impl WantedUser {
    /// The user after the change; `None` if a new one would have no password. A user that
    /// `is_in_file` keeps its sessions when it moves to the cluster with the same hash.
    pub(super) fn after(
        &self,
        former: Option<&ClusterUser>,
        is_in_file: bool,
    ) -> Option<ClusterUser> {
        let hash = self.hash.as_ref().or(former.map(|former| &former.hash))?;
        let kept_grant = || former.and_then(|former| former.grant.clone());
        let grant = self.grant.clone().unwrap_or_else(kept_grant);
        // The sessions of the API that have ended must not return with an imported hash. A user
        // may get its role later, and a new id would then end its connections.
        let needs_id = password::is_foreign(hash) || !is_in_file;
        let password_id = match former {
            Some(former) if former.hash == *hash => former.password_id.clone(),
            _ => needs_id.then(|| URL_SAFE_NO_PAD.encode(random::<16>()).into()),
        };
        Some(ClusterUser {
            hash: Arc::clone(hash),
            password_id,
            grant,
            tenant: former.and_then(|former| former.tenant.clone()),
        })
    }
}

/// Gives `user` to the tenant `named`, if there is one, and checks the user against its tenant.
/// The members of the user are below the pointer `at`.
pub(super) fn settle_tenant(
    access: &AccountAccess,
    (name, wanted): (&str, &WantedUser),
    user: &mut ClusterUser,
    (named, at): (Option<&str>, &str),
) -> Result<(), HttpProblem> {
    let tenant_of = |name: &str| access.accounts().tenant(name);
    let in_name = Tenant::name_in_user(name).and_then(|name| tenant_of(&name));
    if let Some(named) = named {
        let owner = access.owner(Some(named).filter(|name| !name.is_empty()), "/tenant")?;
        let owner = owner.map(|tenant| Arc::clone(&tenant.name));
        match &in_name {
            Some(tenant) if Some(&tenant.name) == owner.as_ref() => {}
            Some(tenant) => {
                let detail = format!("by its name, the user {name} belongs to {}", tenant.name);
                return Err(HttpProblem::invalid("/tenant", detail));
            }
            None if user.tenant == owner => {}
            None => {
                check_departure(name, wanted, user)?;
                user.tenant = owner;
            }
        }
    }
    if user.tenant.is_some() {
        // The caller with the API token has such a name, and must stay the provider's.
        fields::check_name_with_role(name, "/tenant")?;
    }
    match (
        in_name.or_else(|| tenant_of(user.tenant.as_deref()?)),
        &wanted.grant,
    ) {
        (Some(tenant), _) if tenant.removed => Err(HttpProblem::conflict(format!(
            "the user {name} would belong to the removed tenant {}: choose another name",
            tenant.name
        ))),
        (Some(tenant), Some(Some(grant))) => {
            fields::check_regions_of(&tenant, grant, &format!("{at}/regions"))
        }
        _ => Ok(()),
    }
}

/// The admin of a tenant may have chosen the password and the role of a user. With them, that admin
/// must not follow the user to the provider or to another tenant.
fn check_departure(name: &str, wanted: &WantedUser, user: &ClusterUser) -> Result<(), HttpProblem> {
    let keeps_role = wanted.grant.is_none() && user.grant.is_some();
    match &user.tenant {
        Some(tenant) if wanted.hash.is_none() || keeps_role => Err(HttpProblem::conflict(format!(
            "the user {name} would leave the tenant {tenant}, whose admins may know its password: \
             give it a new password too, and name its role if it has one"
        ))),
        _ => Ok(()),
    }
}

/// Reads `role` and `regions` of the user `name`, whose members are below the pointer `at`.
pub(super) fn read_grant(
    name: &str,
    (role, regions): (Option<&str>, Option<&[String]>),
    at: &str,
) -> Result<Option<Option<Grant>>, HttpProblem> {
    let role: Role = match role {
        None | Some("none") if regions.is_some() => {
            let field = format!("{at}/regions");
            return Err(HttpProblem::invalid(field, "has no effect without a role"));
        }
        None => return Ok(None),
        Some("none") => return Ok(Some(None)),
        Some(role) => (role.parse())
            .map_err(|error: String| HttpProblem::invalid(format!("{at}/role"), error))?,
    };
    fields::check_name_with_role(name, &format!("{at}/role"))?;
    let grant = fields::grant(role, regions, &format!("{at}/regions"))?;
    Ok(Some(Some(grant)))
}

/// Checks the member `password_hash` below the pointer `at`.
pub(super) fn read_hash(hash: &str, at: &str) -> Result<Arc<str>, HttpProblem> {
    let checked = password::check_hash(hash);
    checked.map_err(|error| HttpProblem::invalid(format!("{at}/password_hash"), error))?;
    Ok(hash.into())
}

pub(super) async fn hash_of(password: String) -> Result<Arc<str>, HttpProblem> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        let detail = format!("must have 1 to {PASSWORD_BYTES_MAX} bytes");
        return Err(HttpProblem::invalid("/password", detail));
    }
    let turn = HASH_TURNS.acquire().await;
    let hash = runtime::blocking(move || {
        let _turn = turn;
        password::hash(password.as_bytes())
    });
    hash.await.map(Into::into).map_err(HttpProblem::unavailable)
}

fn shown(node: &Node, name: &str, user: &ClusterUser) -> UserAnswer {
    let known = node.broker.auth.cluster();
    let tenant = Tenant::owner_name(name, user).and_then(|owner| known.tenant(&owner));
    let grant = user.grant.as_ref().map(|grant| match &tenant {
        // A user that has moved over may still list regions of others.
        Some(tenant) if grant.regions.names().is_some() => tenant.confine(grant),
        _ => grant.clone(),
    });
    UserAnswer {
        name: name.to_owned(),
        tenant: tenant.map(|tenant| tenant.name.to_string()),
        role: grant.as_ref().map(|grant| grant.role),
        regions: grant.map(|grant| grant.regions).unwrap_or_default(),
        imported_hash: password::is_foreign(&user.hash),
        in_file: node.broker.auth.is_in_file(name),
        warnings: None,
    }
}

/// Warns of a user with regions that the access rules let into another region. It tries the usual
/// topics of positions and commands.
fn mqtt_warning(node: &Node, user: &UserAnswer) -> Option<String> {
    let (name, own) = (&user.name, user.regions.names()?);
    let accounts = node.broker.auth.cluster();
    let mut others = match user.tenant.as_ref().and_then(|name| accounts.tenant(name)) {
        Some(tenant) => tenant.regions.iter().map(ToString::to_string).collect(),
        None => vec!["another-region".to_owned()],
    };
    others.retain(|region| !own.contains(region));
    let (rights, _) = node.broker.rights(name, Some(name), None);
    let is_open = |region: &String| {
        ["gps", "geo", "cmd"].iter().any(|root| {
            let topic = format!("{root}/{region}/any-device/position").parse();
            topic.is_ok_and(|topic| rights.may_receive(&topic) || rights.may_publish(&topic))
        })
    };
    others.iter().any(is_open).then(|| {
        format!(
            "over MQTT, user {name} can also use the topics of other regions, because regions \
             limit only the HTTP API: write access rules for the user (`meridian acl`)"
        )
    })
}

fn find(node: &Node, name: &str) -> Result<ClusterUser, HttpProblem> {
    let auth = &node.broker.auth;
    auth.cluster().user(name).ok_or_else(|| {
        let hint = match auth.is_in_file(name) {
            true => "; auth.users_file has one, which `meridian user` changes with --file",
            false => "",
        };
        HttpProblem::not_found(format!("the cluster has no user {name}{hint}"))
    })
}

/// The users of the cluster, by name.
///
/// Those of `auth.users_file` are not listed.
#[utoipa::path(
    get, path = "/api/v1/users", operation_id = "listUsers",
    params(
        ("q" = Option<String>, Query, description = "Only users whose name contains this text"),
        ("has_role" = Option<bool>, Query,
            description = "Only users with a role in the HTTP API, or only those without one"),
        ("tenant" = Option<String>, Query, description = "Only those of this tenant"),
        Paging<LIMIT>,
    ),
    responses((status = 200, body = UserPage, description = "One page")),
)]
pub(crate) async fn list(
    access: AccountAccess,
    parameters: Parameters,
) -> Result<Json<UserPage>, HttpProblem> {
    let search = AccountSearch::read(&parameters)?;
    let has_role = parameters.boolean("has_role")?;
    let (tenant, api) = (access.listed(&parameters)?, access.api);
    let page = runtime::blocking(move || {
        let wanted = |name: &str, user: &ClusterUser| {
            tenant
                .as_ref()
                .is_none_or(|tenant| tenant.has_user(name, user))
                && has_role.is_none_or(|has_role| has_role == user.grant.is_some())
                && search.finds(name)
        };
        let users = api.node.broker.auth.cluster();
        let found = users.find_users(&search.after, search.wanted_count(), wanted);
        let found = found
            .iter()
            .map(|(name, user)| shown(&api.node, name, user));
        search.page(found.collect(), |user: &UserAnswer| &user.name)
    });
    Ok(Json(page.await))
}

/// One user of the cluster.
#[utoipa::path(
    get, path = "/api/v1/users/{name}", operation_id = "getUser", params(UserInPath),
    responses((status = 200, body = UserAnswer, description = "The user"), (status = 404)),
)]
pub(crate) async fn get(
    access: AccountAccess,
    Name(name): Name,
) -> Result<Json<UserAnswer>, HttpProblem> {
    let (node, name) = (&access.api.node, access.user_name(&name));
    Ok(Json(shown(node, &name, &find(node, &name)?)))
}

/// Add a user, or change its password or its role.
///
/// A new password ends the connections and the sessions of the user. From the first role on, the
/// API requires credentials. The answer is 409 if it would be left without an admin.
#[utoipa::path(
    put, path = "/api/v1/users/{name}", operation_id = "putUser", params(UserInPath),
    request_body = UserChange,
    responses(
        (status = 200, body = UserAnswer, description = "The user"), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn put(
    access: AccountAccess,
    Name(name): Name,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<UserAnswer>), HttpProblem> {
    let given: UserChange = request::object(&read_body(body, BODY_MAX).await?)?;
    fields::check_name(&name, "name")?;
    let grant = read_grant(&name, (given.role.as_deref(), given.regions.as_deref()), "")?;
    let is_short = given.password.as_deref().is_some_and(password::is_short);
    let hash = match (given.password, given.password_hash) {
        (Some(_), Some(_)) => {
            let detail = "must not be given together with password";
            return Err(HttpProblem::invalid("/password_hash", detail));
        }
        (Some(password), None) => Some(hash_of(password).await?),
        (None, Some(hash)) => Some(read_hash(&hash, "")?),
        (None, None) => None,
    };
    let mut object = name.clone();
    object.extend(hash.as_ref().map(|_| " password"));
    object.extend(given.role.map(|role| format!(" role={role}")));
    object.extend(
        given
            .regions
            .map(|all| format!(" regions={}", all.join(","))),
    );
    object.extend(given.tenant.as_ref().map(|name| format!(" tenant={name}")));
    let wanted = WantedUser { hash, grant };
    let answer = store::change(&access, move |access| {
        let (node, name) = (&access.api.node, access.user_name(&name));
        fields::check_name(&name, "name")?;
        let former = access.accounts().user(&name);
        let is_in_file = node.broker.auth.is_in_file(&name);
        let mut user = wanted.after(former.as_ref(), is_in_file).ok_or_else(|| {
            let detail = format!("is required, because the cluster has no user {name} yet");
            HttpProblem::invalid("/password", detail)
        })?;
        let named = (given.tenant.as_deref(), "");
        settle_tenant(access, (&name, &wanted), &mut user, named)?;
        let (mut answer, mut plan) = (shown(node, &name, &user), AccountPlan::default());
        if is_short && user.grant.is_some() {
            return Err(HttpProblem::invalid(
                "/password",
                password::short_refusal(&name),
            ));
        }
        answer.warnings = mqtt_warning(node, &answer).map(|warning| vec![warning]);
        if former.as_ref() != Some(&user) {
            plan.users.push((name, Some(user)));
        }
        Ok((plan, answer))
    });
    Ok((Extension(AuditedObject(object)), Json(answer.await?)))
}

/// Remove a user, and end its connections and sessions.
#[utoipa::path(
    delete, path = "/api/v1/users/{name}", operation_id = "removeUser", params(UserInPath),
    responses(
        (status = 204, description = "The user was removed"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn remove(
    access: AccountAccess,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    let removed = store::change(&access, move |access| {
        let name = access.user_name(&name);
        let user = find(&access.api.node, &name)?;
        // A certificate or a token with this name would then prove a user of the provider.
        if access.scope().tenant().is_some() && user.tenant.is_some() {
            return Err(HttpProblem::forbidden(format!(
                "only the operator of the cluster can remove the user {name}, because its name \
                 does not show its tenant: give it a new password instead"
            )));
        }
        let plan = AccountPlan {
            users: vec![(name, None)],
            ..AccountPlan::default()
        };
        Ok((plan, StatusCode::NO_CONTENT))
    });
    removed.await
}
