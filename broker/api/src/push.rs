//! Subscriptions of browsers to alerts; see [`meridian_node::push`].

use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::{Extension, Json};
use meridian_geo_engine::AlertKind;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Shared;
use super::caller::Caller;
use super::recording::Object;
use super::request::{self, Name, Parameters};
use super::sessions::now_s;
use meridian_gateways::http::{Problem, read_body};
use meridian_node::push::{
    self, BrowserKeys, Endpoint, PushOptions, SaveError, Subscription, Units, subscriptions,
};

/// Largest subscription, bytes. The address of a browser needs up to 700 of them.
const BODY_BYTES_MAX: usize = 4 << 10;
/// Longest name of a language, such as `en` or `es-MX`.
const LANGUAGE_BYTES_MAX: usize = 35;

/// The body of `POST push/subscriptions`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    subscription: BrowserSubscription,
    #[serde(default)]
    types: Vec<String>,
    #[serde(default)]
    devices: Vec<String>,
    #[serde(default)]
    fences: Vec<String>,
    language: Option<String>,
    #[serde(default)]
    units: Units,
}

/// The `PushSubscription` of a browser, as JSON. Browsers add other members.
#[derive(Deserialize)]
struct BrowserSubscription {
    endpoint: String,
    keys: BrowserKeys,
}

/// The key with which a page subscribes at its browser; null without `[push]`.
pub(super) async fn key(State(api): Shared) -> Json<Value> {
    let key = api.push.as_ref().map(|push| push.key.public());
    Json(json!({ "public_key": key }))
}

/// The browsers of the caller.
pub(super) async fn list(
    State(api): Shared,
    caller: Caller,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["limit", "cursor"])?;
    let known = subscriptions(&api.node.cluster.meta.lock()).into_iter();
    let own = known.filter(|known| known.user == caller.user);
    let entries = own.map(|own| (own.id(), own.to_json()));
    request::page(&parameters, entries.collect())
}

/// Subscribes a browser, or renews its subscription.
pub(super) async fn subscribe(
    State(api): Shared,
    caller: Caller,
    body: Body,
) -> Result<(Extension<Object>, Json<Value>), Problem> {
    let options = api.push.as_ref().ok_or_else(|| {
        let detail =
            "the node sends no notifications: an administrator sets push.key_file, on all nodes";
        Problem::conflict(detail)
    })?;
    let body = read_body(body, BODY_BYTES_MAX).await?;
    let wanted: Wanted = request::object(&body)?;
    check(&wanted, options)?;
    let user = caller.user.as_deref();
    let is_listed = user.is_some_and(|name| api.node.broker.auth.api_user(name).is_some());
    let subscription = Subscription {
        place: 0,
        endpoint: wanted.subscription.endpoint,
        keys: wanted.subscription.keys,
        types: wanted.types,
        devices: wanted.devices,
        fences: wanted.fences,
        language: wanted.language.unwrap_or_else(|| "en".to_owned()),
        units: wanted.units,
        is_listed,
        regions: caller.regions().clone(),
        user: caller.user,
        renewed_s: now_s(),
    };
    let answer = subscription.to_json();
    let object = Object(subscription.id());
    let saved = push::save(&api.node.cluster.meta, subscription).await;
    saved.map_err(|error| match error {
        SaveError::Refused(_) => Problem::unavailable(error.to_string()),
        SaveError::Full => Problem::conflict(error.to_string()),
    })?;
    Ok((Extension(object), Json(answer)))
}

fn check(wanted: &Wanted, options: &PushOptions) -> Result<(), Problem> {
    let BrowserSubscription { endpoint, keys } = &wanted.subscription;
    if let Err(detail) = Endpoint::read(endpoint, &options.hosts) {
        return Err(Problem::invalid("/subscription/endpoint", detail));
    }
    if !keys.are_valid() {
        let detail = "must have p256dh and auth, as the browser gives them";
        return Err(Problem::invalid("/subscription/keys", detail));
    }
    let is_known = |kind: &String| AlertKind::ALL.iter().any(|known| known.as_str() == kind);
    if let Some(at) = wanted.types.iter().position(|kind| !is_known(kind)) {
        let known = AlertKind::ALL.map(AlertKind::as_str).join(", ");
        let detail = format!("must be one of {known}");
        return Err(Problem::invalid(format!("/types/{at}"), detail));
    }
    let is_language = |name: &String| {
        name.len() <= LANGUAGE_BYTES_MAX
            && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-')
    };
    match wanted.language.as_ref().is_none_or(is_language) {
        true => Ok(()),
        false => Err(Problem::invalid(
            "/language",
            "must be the name of a language, such as en",
        )),
    }
}

/// Ends the subscription of a browser of the caller.
pub(super) async fn unsubscribe(
    State(api): Shared,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, Problem> {
    let known = subscriptions(&api.node.cluster.meta.lock());
    let mut own = known.iter().filter(|known| known.user == caller.user);
    let found = own.find(|own| own.id() == id);
    let found = found.ok_or_else(|| Problem::not_found(format!("you have no browser {id}")))?;
    let removed = push::remove(&api.node.cluster.meta, found).await;
    removed.map_err(|error| Problem::unavailable(error.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}
