//! Subscriptions of browsers to alerts; see [`meridian_node::push`].

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::Tenant;
use meridian_fleet::push::{
    self, BrowserKeys, BrowserReport, Endpoint, PushOptions, PushSubscription, SaveError, Units,
    subscriptions,
};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::AlertKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::access::sessions::now_s;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::notifications::saved::fence_id;
use crate::{Api, ApiState};

/// Largest subscription, bytes. The address of a browser needs up to 700 of them.
const BODY_BYTES_MAX: usize = 4 << 10;
/// Longest name of a language, such as `en` or `es-MX`.
const LANGUAGE_BYTES_MAX: usize = 35;
/// Browsers of one tenant. After that, the one that was silent for longest is deleted.
const OF_TENANT_MAX: usize = 100;

/// The body of `POST push/subscriptions`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = BrowserRequest)]
struct Wanted {
    subscription: BrowserSubscription,
    /// Types of alerts; empty for all.
    #[serde(default)]
    types: Vec<String>,
    /// Patterns of devices, regardless of case: `*` matches any characters, `?` matches one. Empty
    /// for all.
    #[serde(default)]
    devices: Vec<String>,
    /// Ids of fences; empty for all alerts, also those without a fence.
    #[serde(default)]
    fences: Vec<String>,
    /// Only the messages of rules that name the user, and no alerts by the lists above.
    #[serde(default)]
    only_rules: bool,
    /// Language of the notifications. Default: `en`.
    language: Option<String>,
    #[serde(default)]
    units: Units,
}

/// The `PushSubscription` of a browser, as JSON. Browsers add other members.
#[derive(Deserialize, ToSchema)]
struct BrowserSubscription {
    endpoint: String,
    keys: BrowserKeys,
}

#[derive(Serialize, ToSchema)]
#[schema(as = PushKey)]
pub(crate) struct PushKeyAnswer {
    /// The public key of the cluster in Base64 for URLs; null if the configuration has no section
    /// `push`.
    #[schema(required)]
    public_key: Option<String>,
}

type BrowserPage = Paged<BrowserReport>;

/// The key with which a page subscribes at its browser (`applicationServerKey`).
#[utoipa::path(
    get, path = "/api/v1/push", operation_id = "getPushKey",
    responses((status = 200, body = PushKeyAnswer, description = "The key")),
)]
pub(crate) async fn key(State(api): ApiState) -> Json<PushKeyAnswer> {
    let key = api.push.as_ref().map(|push| push.key.public());
    Json(PushKeyAnswer {
        public_key: key.map(|key| key.to_string()),
    })
}

/// The browsers of the user that get notifications of alerts, by id.
#[utoipa::path(
    get, path = "/api/v1/push/subscriptions", operation_id = "listBrowsers",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = BrowserPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<BrowserPage>, HttpProblem> {
    let known = subscriptions(&api.node.cluster.meta.lock()).into_iter();
    let own = known.filter(|known| known.user == caller.user);
    let entries = own.map(|own| (own.id(), own.report()));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Send notifications of alerts to a browser, or renew this.
///
/// `push.hosts` must allow its push service. The browser gets the alerts of the regions that the
/// user sees. An alert that is older than an hour is not sent. A subscription ends when the browser
/// unsubscribes, and when its user loses the role. If the user has no password here, it also
/// ends 30 days after the last request.
#[utoipa::path(
    post, path = "/api/v1/push/subscriptions", operation_id = "subscribeBrowser",
    request_body = Wanted,
    responses(
        (status = 200, body = BrowserReport, description = "The subscription"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn subscribe(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<BrowserReport>), HttpProblem> {
    let options = api.push.as_ref().ok_or_else(|| {
        let detail =
            "the node sends no notifications: an administrator sets push.key_file, on all nodes";
        HttpProblem::conflict(detail)
    })?;
    // The subscription would outlast the token.
    if caller.token.is_some() {
        let detail = "a named token cannot subscribe a browser: sign in as a user";
        return Err(HttpProblem::forbidden(detail));
    }
    let body = read_body(body, BODY_BYTES_MAX).await?;
    let mut wanted: Wanted = request::object(&body)?;
    check(&wanted, options)?;
    if let Some(tenant) = &caller.tenant {
        make_room(&api, tenant, &wanted.subscription.endpoint).await?;
        for fence in &mut wanted.fences {
            *fence = fence_id(&api, tenant, fence);
        }
    }
    let user = caller.user.as_deref();
    let is_listed = user.is_some_and(|name| api.node.broker.auth.api_user(name).is_some());
    let subscription = PushSubscription {
        place: 0,
        endpoint: wanted.subscription.endpoint,
        keys: wanted.subscription.keys,
        types: wanted.types,
        devices: wanted.devices,
        fences: wanted.fences,
        only_rules: wanted.only_rules,
        language: wanted.language.unwrap_or_else(|| "en".to_owned()),
        units: wanted.units,
        is_listed,
        regions: caller.regions().clone(),
        user: caller.user,
        renewed_s: now_s(),
    };
    let answer = subscription.report();
    let object = AuditedObject(subscription.id());
    let saved = push::save(&api.node.cluster.meta, subscription).await;
    saved.map_err(|error| match error {
        SaveError::Refused(_) => HttpProblem::unavailable(error.to_string()),
        SaveError::Full => HttpProblem::conflict(error.to_string()),
    })?;
    Ok((Extension(object), Json(answer)))
}

/// Keeps a tenant within its share of the browsers when the one with `endpoint` subscribes.
async fn make_room(api: &Api, tenant: &Tenant, endpoint: &str) -> Result<(), HttpProblem> {
    let accounts = api.node.broker.auth.cluster();
    let mut others = subscriptions(&api.node.cluster.meta.lock());
    others.retain(|one| {
        let owner = one.tenant(accounts);
        one.endpoint != endpoint && owner.is_some_and(|owner| owner.name == tenant.name)
    });
    let oldest = others.iter().min_by_key(|one| one.renewed_s);
    let Some(oldest) = oldest.filter(|_| others.len() >= OF_TENANT_MAX) else {
        return Ok(());
    };
    let removed = push::remove(&api.node.cluster.meta, oldest).await;
    removed.map_err(|error| HttpProblem::unavailable(error.to_string()))
}

fn check(wanted: &Wanted, options: &PushOptions) -> Result<(), HttpProblem> {
    let BrowserSubscription { endpoint, keys } = &wanted.subscription;
    if let Err(detail) = Endpoint::read(endpoint, &options.hosts) {
        return Err(HttpProblem::invalid("/subscription/endpoint", detail));
    }
    if !keys.are_valid() {
        let detail = "must have p256dh and auth, as the browser gives them";
        return Err(HttpProblem::invalid("/subscription/keys", detail));
    }
    let is_known = |kind: &String| AlertKind::ALL.iter().any(|known| known.as_str() == kind);
    if let Some(at) = wanted.types.iter().position(|kind| !is_known(kind)) {
        let known = AlertKind::ALL.map(AlertKind::as_str).join(", ");
        let detail = format!("must be one of {known}");
        return Err(HttpProblem::invalid(format!("/types/{at}"), detail));
    }
    let is_language = |name: &String| {
        name.len() <= LANGUAGE_BYTES_MAX
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
    };
    match wanted.language.as_ref().is_none_or(is_language) {
        true => Ok(()),
        false => Err(HttpProblem::invalid(
            "/language",
            "must be the name of a language, such as en",
        )),
    }
}

/// Send no notifications to a browser of the user any more.
#[utoipa::path(
    delete, path = "/api/v1/push/subscriptions/{id}", operation_id = "unsubscribeBrowser",
    params(("id" = String, Path, description = "Id of the browser")),
    responses(
        (status = 204, description = "The subscription has ended"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn unsubscribe(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    let known = subscriptions(&api.node.cluster.meta.lock());
    let mut own = known.iter().filter(|known| known.user == caller.user);
    let found = own.find(|own| own.id() == id);
    let found = found.ok_or_else(|| HttpProblem::not_found(format!("you have no browser {id}")))?;
    let removed = push::remove(&api.node.cluster.meta, found).await;
    removed.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}
