//! The routes that list, add, change and remove tenants.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::{Tenant, TenantLimits};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_queries::device_in_region::device_in;
use meridian_queries::fences::VisibleFences;
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::change::{TenantChange, removal};
use super::device_keys::separate_tenant_devices;
use crate::access::recording::AuditedObject;
use crate::accounts::access::AccountAccess;
use crate::accounts::store;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Largest body, bytes.
const BODY_MAX: usize = 64 << 10;
const ANONYMOUS_WARNING: &str = "auth.allow_anonymous is true on this node: a client without a \
    user belongs to no tenant, and can use the topics of all tenants unless access rules forbid it";

/// A customer that sees only its own regions, users and fences.
#[derive(Serialize, ToSchema)]
#[schema(as = Tenant)]
pub(crate) struct TenantAnswer {
    name: String,
    #[schema(value_type = Vec<String>)]
    regions: BTreeSet<String>,
    limits: TenantLimits,
    /// Whether its clients and its users of the API are refused.
    suspended: bool,
}

type TenantPage = Paged<TenantAnswer>;

/// A tenant after a change.
#[derive(Serialize, ToSchema)]
pub(crate) struct SavedTenant {
    #[serde(flatten)]
    tenant: TenantAnswer,
    /// Settings and fences that weaken the separation of tenants.
    warnings: Vec<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct TenantInPath {
    /// Name of the tenant: up to 32 small letters, digits and `-`.
    name: String,
}

fn shown(tenant: &Tenant) -> TenantAnswer {
    TenantAnswer {
        name: tenant.name.to_string(),
        regions: BTreeSet::clone(&tenant.regions),
        limits: tenant.limits,
        suspended: tenant.suspended,
    }
}

fn find(access: &AccountAccess, name: &str) -> Result<Arc<Tenant>, HttpProblem> {
    let tenant = access.known_tenant(name);
    tenant.ok_or_else(|| HttpProblem::not_found(format!("there is no tenant {name}")))
}

/// The tenants, by name.
///
/// A user of a tenant gets only that one.
#[utoipa::path(
    get, path = "/api/v1/tenants", operation_id = "listTenants", params(Paging<LIMIT_MAX>),
    responses((status = 200, body = TenantPage, description = "One page")),
)]
pub(crate) async fn list(
    access: AccountAccess,
    parameters: Parameters,
) -> Result<Json<TenantPage>, HttpProblem> {
    let tenants = match access.scope().tenant() {
        Some(own) => vec![Arc::clone(own)],
        None => access.accounts().tenants(),
    };
    let entries = tenants.iter().map(|one| (one.name.to_string(), shown(one)));
    request::page(&parameters, entries.collect()).map(Json)
}

/// One tenant.
#[utoipa::path(
    get, path = "/api/v1/tenants/{name}", operation_id = "getTenant", params(TenantInPath),
    responses((status = 200, body = TenantAnswer, description = "The tenant"), (status = 404)),
)]
pub(crate) async fn get(
    access: AccountAccess,
    Name(name): Name,
) -> Result<Json<TenantAnswer>, HttpProblem> {
    Ok(Json(shown(&*find(&access, &name)?)))
}

/// Add a tenant, or change its regions, its limits or its suspension.
///
/// The API must require a sign-in, and does so on all nodes from then on. A region stays with its
/// tenant for good.
#[utoipa::path(
    put, path = "/api/v1/tenants/{name}", operation_id = "putTenant",
    params(
        TenantInPath,
        ("adopt" = Option<bool>, Query,
            description = "Confirms that a new tenant gets the users `…@NAME`, the fences \
            `NAME:…` and the region `NAME` that exist. Without it, the answer is then 409"),
    ),
    request_body = TenantChange,
    responses(
        (status = 200, body = SavedTenant, description = "The tenant"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn put(
    access: AccountAccess,
    Name(name): Name,
    parameters: Parameters,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<SavedTenant>), HttpProblem> {
    let wanted: TenantChange = request::object(&read_body(body, BODY_MAX).await?)?;
    let adopts = parameters.boolean("adopt")? == Some(true);
    let object = AuditedObject(wanted.describe(&name));
    let save = |is_trial| save(&access, (wanted.clone(), name.clone()), (adopts, is_trial));
    if access.accounts().tenant(&name).is_none() {
        // The keys of devices change for good, so a wrong request must fail before that.
        save(true).await?;
        separate_tenant_devices(&access.api.node, access.scope()).await?;
    }
    let tenant = shown(&save(false).await?);
    let is_open = access.api.node.broker.auth.allows_anonymous();
    let mut warnings = Vec::from_iter(is_open.then(|| ANONYMOUS_WARNING.to_owned()));
    warnings.extend(shared_fences_warning(&access));
    Ok((Extension(object), Json(SavedTenant { tenant, warnings })))
}

fn shared_fences_warning(access: &AccountAccess) -> Option<String> {
    let fences = VisibleFences::read(&access.api.node, access.scope());
    let mut shared = fences
        .iter()
        .filter(|(_, fence)| fence.regions().is_empty());
    let (_, first) = shared.next()?;
    Some(format!(
        "each tenant sees the provider's fences that have no regions ({} in all, such as {}): set \
         `regions` in those that tenants must not see",
        1 + shared.count(),
        first.id()
    ))
}

/// Changes a tenant, or with `is_trial` only checks the change.
async fn save(
    access: &AccountAccess,
    (wanted, name): (TenantChange, String),
    (adopts, is_trial): (bool, bool),
) -> Result<Tenant, HttpProblem> {
    let is_new = access.accounts().tenant(&name).is_none();
    let node = &access.api.node;
    let has_namesake = is_new
        && !adopts
        && device_in(node, access.scope(), Some(&name))
            .await?
            .is_some();
    let change = move |access: &AccountAccess| {
        let (mut plan, tenant) = wanted.plan(access, &name, (adopts, has_namesake))?;
        plan.is_trial = is_trial;
        Ok((plan, tenant))
    };
    store::change(access, change).await
}

/// Remove a tenant that has no users, tokens, access rules and fences.
///
/// Its sessions, vehicles, rules and all other records are deleted. Its name and its regions stay
/// reserved, and its users of files and providers are refused. The call can be repeated.
#[utoipa::path(
    delete, path = "/api/v1/tenants/{name}", operation_id = "removeTenant",
    params(
        TenantInPath,
        ("erase_devices" = Option<bool>, Query,
            description = "Also erases its devices, their history, and its messages"),
    ),
    responses(
        (status = 204, description = "The tenant was removed"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn remove(
    access: AccountAccess,
    Name(name): Name,
    parameters: Parameters,
) -> Result<StatusCode, HttpProblem> {
    let erases_devices = parameters.boolean("erase_devices")? == Some(true);
    let removed = store::change(&access, move |access| {
        // A removed tenant may still have its devices, and after release 0.3 all its records.
        let removed = access
            .accounts()
            .tenant(&name)
            .filter(|tenant| tenant.removed);
        let tenant = removed.map_or_else(|| find(access, &name), Ok)?;
        let plan = removal(access, &tenant, erases_devices)?;
        Ok((plan, StatusCode::NO_CONTENT))
    });
    removed.await
}
