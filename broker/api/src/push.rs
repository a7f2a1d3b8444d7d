//! Subscriptions of browsers to alerts; see [`meridian_fleet::push`].

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_fleet::push::{self, BrowserReport, BrowserRequest, PasswordMark};
use meridian_gateways::http::{HttpProblem, read_body};
use serde::Serialize;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Largest subscription, bytes. The address of a browser needs up to 700 of them.
const BODY_BYTES_MAX: usize = 4 << 10;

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
    let own = push::list(&api.node, caller.scope()).into_iter();
    let entries = own.map(|own| (own.id.clone(), own));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Send notifications of alerts to a browser, or renew this.
///
/// `push.hosts` must allow its push service. The browser gets the alerts of the regions that the
/// user sees. An alert that is older than an hour is not sent. A subscription ends when the browser
/// unsubscribes, and when its user is removed, loses the role or gets a new password. If the user
/// has no password here, it also ends 30 days after the last request.
#[utoipa::path(
    post, path = "/api/v1/push/subscriptions", operation_id = "subscribeBrowser",
    request_body = BrowserRequest,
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
    // The password may change while the body arrives.
    let password = PasswordMark::of(&api.node.broker.auth, caller.scope().user());
    let body = read_body(body, BODY_BYTES_MAX).await?;
    let wanted: BrowserRequest = request::object(&body)?;
    let browser = push::subscribe(&api.node, caller.scope(), password, options, wanted).await?;
    Ok((Extension(AuditedObject(browser.id.clone())), Json(browser)))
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
    push::unsubscribe(&api.node, caller.scope(), id).await?;
    Ok(StatusCode::NO_CONTENT)
}
