//! The routes of named tokens for programs.

use axum::body::Body;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::{NamedToken, Role, TokenRecord, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_base::random::random;
use meridian_gateways::http::{HttpProblem, read_body};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::AccountAccess;
use super::fields::{self, BODY_MAX};
use super::plan::AccountPlan;
use super::store;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Highest rate of a token.
const REQUESTS_PER_S_MAX: u32 = 1_000_000;
/// The end of the year 9999, epoch milliseconds. RFC 3339 has no later time.
const EXPIRES_MS_MAX: i64 = 253_402_300_799_999;

/// A token for a program, without its secret.
#[derive(Serialize, ToSchema)]
#[schema(as = ApiToken)]
pub(crate) struct TokenAnswer {
    name: String,
    /// Its tenant; absent for a token of the provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    tenant: Option<String>,
    role: Role,
    /// Regions that the program sees; null for all.
    #[schema(required, value_type = Option<Vec<String>>)]
    regions: VisibleRegions,
    /// Time of its creation, epoch milliseconds.
    created: i64,
    /// Its end, epoch milliseconds; null for none.
    #[schema(required)]
    expires: Option<i64>,
    /// Requests that each node answers in a second; null for no limit.
    #[schema(required)]
    requests_per_s: Option<u32>,
}

type TokenPage = Paged<TokenAnswer>;

/// A new token with its secret.
#[derive(Serialize, ToSchema)]
pub(crate) struct CreatedToken {
    #[serde(flatten)]
    description: TokenAnswer,
    /// To be sent as `Authorization: Bearer TOKEN`. No later answer has it.
    token: String,
}

/// The rights of a new token.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct WantedToken {
    /// Letters, digits, `-`, `_` and `.`.
    name: String,
    /// The tenant that the program belongs to. The name of the token then begins with `TENANT:`.
    tenant: Option<String>,
    role: Role,
    /// Regions that the program sees. Without it, all.
    regions: Option<Vec<String>>,
    /// Its end, epoch milliseconds. Without it, none.
    expires: Option<i64>,
    /// Requests that each node answers in a second, and twice as many at once. Further ones get
    /// 429 with `Retry-After`. Without it, no limit.
    requests_per_s: Option<u32>,
}

impl WantedToken {
    fn record(&self, hash: String) -> Result<TokenRecord, HttpProblem> {
        let now_ms = wall_ms();
        if (self.expires).is_some_and(|at_ms| at_ms <= now_ms || at_ms > EXPIRES_MS_MAX) {
            let detail = "must be a time in the future, in epoch milliseconds";
            return Err(HttpProblem::invalid("/expires", detail));
        }
        if (self.requests_per_s).is_some_and(|rate| !(1..=REQUESTS_PER_S_MAX).contains(&rate)) {
            let detail = format!("must be from 1 to {REQUESTS_PER_S_MAX}");
            return Err(HttpProblem::invalid("/requests_per_s", detail));
        }
        Ok(TokenRecord {
            hash,
            grant: fields::grant(self.role, self.regions.as_deref(), "/regions")?,
            created_ms: now_ms,
            expires_ms: self.expires,
            requests_per_s: self.requests_per_s,
        })
    }
}

fn shown(name: &str, record: &TokenRecord) -> TokenAnswer {
    TokenAnswer {
        name: name.to_owned(),
        tenant: name.split_once(':').map(|(tenant, _)| tenant.to_owned()),
        role: record.grant.role,
        regions: record.grant.regions.clone(),
        created: record.created_ms,
        expires: record.expires_ms,
        requests_per_s: record.requests_per_s,
    }
}

/// The tokens for programs, by name.
///
/// Expired ones are listed until they are removed.
#[utoipa::path(
    get, path = "/api/v1/tokens", operation_id = "listTokens",
    params(
        ("tenant" = Option<String>, Query, description = "Only those of this tenant"),
        Paging<LIMIT_MAX>,
    ),
    responses((status = 200, body = TokenPage, description = "One page")),
)]
pub(crate) async fn list(
    access: AccountAccess,
    parameters: Parameters,
) -> Result<Json<TokenPage>, HttpProblem> {
    let (tenant, tokens) = (access.listed(&parameters)?, access.accounts().tokens());
    let tokens = (tokens.iter()).filter(|one| {
        tenant
            .as_ref()
            .is_none_or(|tenant| tenant.owns_id(&one.name))
    });
    let entries = tokens.map(|one| (one.name.to_string(), shown(&one.name, &one.record)));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Create a token for a program.
///
/// Only this answer has its secret. From the first token on, the API requires credentials. The
/// answer is 409 if the name is taken, or if the API would be left without an admin.
#[utoipa::path(
    post, path = "/api/v1/tokens", operation_id = "addToken", request_body = WantedToken,
    responses(
        (status = 201, body = CreatedToken, description = "The token"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn add(
    access: AccountAccess,
    body: Body,
) -> Result<(StatusCode, Extension<AuditedObject>, Json<CreatedToken>), HttpProblem> {
    let wanted: WantedToken = request::object(&read_body(body, BODY_MAX).await?)?;
    let created = store::change(&access, move |access| {
        let (name, tenant) = access.new_id((&wanted.name, "/name"), wanted.tenant.as_deref())?;
        let (token, hash) = NamedToken::text_and_hash(&name, random());
        let record = wanted.record(hash)?;
        if let Some(tenant) = &tenant {
            fields::check_regions_of(tenant, &record.grant, "/regions")?;
        }
        if access.accounts().token(&name).is_some() {
            let detail = format!("there is a token {name}: remove it, or choose another name");
            return Err(HttpProblem::conflict(detail).at("/name"));
        }
        let mut object = format!("{name} role={}", wanted.role);
        object.extend(wanted.expires.map(|end_ms| format!(" expires={end_ms}")));
        object.extend((wanted.regions.as_ref()).map(|all| format!(" regions={}", all.join(","))));
        let description = shown(&name, &record);
        let plan = AccountPlan {
            tokens: vec![(name, Some(record))],
            ..AccountPlan::default()
        };
        Ok((plan, (object, CreatedToken { description, token })))
    });
    let (object, created) = created.await?;
    let object = Extension(AuditedObject(object));
    Ok((StatusCode::CREATED, object, Json(created)))
}

/// Revoke a token.
#[utoipa::path(
    delete, path = "/api/v1/tokens/{name}", operation_id = "removeToken",
    params(("name" = String, Path, description = "Name of the token")),
    responses(
        (status = 204, description = "The token was revoked"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn remove(
    access: AccountAccess,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    let removed = store::change(&access, move |access| {
        let name = access.id(&name);
        if access.accounts().token(&name).is_none() {
            return Err(HttpProblem::not_found(format!("there is no token {name}")));
        }
        let plan = AccountPlan {
            tokens: vec![(name, None)],
            ..AccountPlan::default()
        };
        Ok((plan, StatusCode::NO_CONTENT))
    });
    removed.await
}
