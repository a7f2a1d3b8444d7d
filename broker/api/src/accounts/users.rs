//! The routes of users: devices and people.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::{ClusterUser, Grant, Role, VisibleRegions, password};
use meridian_base::runtime;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use utoipa::{IntoParams, ToSchema};

use super::fields::{self, AccountSearch, BODY_MAX, LIMIT};
use super::store::{self, AccountPlan};
use crate::ApiState;
use crate::access::caller::CallerProof;
use crate::access::recording::AuditedObject;
use crate::access::sessions::random;
use crate::http::answer::Paged;
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Longest password, bytes.
const PASSWORD_BYTES_MAX: usize = 1024;
/// Passwords that are hashed at a time. Each takes 19 MiB.
static HASH_TURNS: Semaphore = Semaphore::const_new(2);

/// A user of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = User)]
pub(crate) struct UserAnswer {
    name: String,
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
}

type UserPage = Paged<UserAnswer>;

/// A change of a user. Absent members stay as they are.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserChange {
    /// A new user needs this member or `password_hash`.
    password: Option<String>,
    /// A hash of argon2id, or of a product that `meridian import` reads.
    password_hash: Option<String>,
    /// `viewer`, `dispatcher`, `operator`, `admin`, or `none`.
    role: Option<String>,
    /// Only with `role`: the regions that the user sees. Without it, all.
    regions: Option<Vec<String>>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct UserInPath {
    /// Name of the user.
    name: String,
}

/// A valid change of a user.
pub(super) struct WantedUser {
    pub(super) hash: Option<Arc<str>>,
    /// The outer `None` keeps the role.
    pub(super) grant: Option<Option<Grant>>,
}

impl WantedUser {
    /// The user after the change; `None` if a new one would have no password.
    pub(super) fn after(&self, former: Option<&ClusterUser>) -> Option<ClusterUser> {
        let hash = self.hash.as_ref().or(former.map(|former| &former.hash))?;
        let password_id = match former {
            Some(former) if former.hash == *hash => former.password_id.clone(),
            _ => password::is_foreign(hash).then(|| URL_SAFE_NO_PAD.encode(random::<16>()).into()),
        };
        let kept_grant = || former.and_then(|former| former.grant.clone());
        Some(ClusterUser {
            hash: Arc::clone(hash),
            password_id,
            grant: self.grant.clone().unwrap_or_else(kept_grant),
            tenant: former.and_then(|former| former.tenant.clone()),
        })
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

async fn hash_of(password: String) -> Result<Arc<str>, HttpProblem> {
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
    let grant = user.grant.as_ref();
    UserAnswer {
        name: name.to_owned(),
        role: grant.map(|grant| grant.role),
        regions: grant.map(|grant| grant.regions.clone()).unwrap_or_default(),
        imported_hash: password::is_foreign(&user.hash),
        in_file: node.broker.auth.is_in_file(name),
    }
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
        Paging<LIMIT>,
    ),
    responses((status = 200, body = UserPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    parameters: Parameters,
) -> Result<Json<UserPage>, HttpProblem> {
    let search = AccountSearch::read(&parameters)?;
    let has_role = parameters.boolean("has_role")?;
    let page = runtime::blocking(move || {
        let wanted = |name: &str, user: &ClusterUser| {
            has_role.is_none_or(|has_role| has_role == user.grant.is_some()) && search.finds(name)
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
    State(api): ApiState,
    Name(name): Name,
) -> Result<Json<UserAnswer>, HttpProblem> {
    Ok(Json(shown(&api.node, &name, &find(&api.node, &name)?)))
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
    State(api): ApiState,
    Extension(proof): Extension<CallerProof>,
    Name(name): Name,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<UserAnswer>), HttpProblem> {
    let given: UserChange = request::object(&read_body(body, BODY_MAX).await?)?;
    fields::check_name(&name, "name")?;
    let grant = read_grant(&name, (given.role.as_deref(), given.regions.as_deref()), "")?;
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
    let wanted = WantedUser { hash, grant };
    let answer = store::change(&api, &proof, move |node| {
        let former = node.broker.auth.cluster().user(&name);
        let user = wanted.after(former.as_ref()).ok_or_else(|| {
            let detail = format!("is required, because the cluster has no user {name} yet");
            HttpProblem::invalid("/password", detail)
        })?;
        let (answer, mut plan) = (shown(node, &name, &user), AccountPlan::default());
        if former.as_ref() != Some(&user) {
            plan.users.push((name.clone(), Some(user)));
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
    State(api): ApiState,
    Extension(proof): Extension<CallerProof>,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    let removed = store::change(&api, &proof, move |node| {
        find(node, &name)?;
        let plan = AccountPlan {
            users: vec![(name.clone(), None)],
            ..AccountPlan::default()
        };
        Ok((plan, StatusCode::NO_CONTENT))
    });
    removed.await
}
