//! The API for devices: their state, why their fixes were accepted or not, and their tracks.

pub(crate) mod figures;
pub(crate) mod forget;
pub(crate) mod position_stream;
pub(crate) mod positions;
pub(crate) mod trips;

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::geo::ExplainedFix;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_proto::v1::EnrichedPosition;
use meridian_queries::device_keys::{DeviceKeyError, KeySearch};
use meridian_queries::device_list::{DeviceCriteria, DeviceSelection, motion};
use meridian_queries::device_states::{DeviceStates, view};
use meridian_queries::explanation::last_fixes;
use meridian_queries::history::StoredEvents;
use meridian_queries::history::stored::keys_of;
use meridian_shard::log;
use serde::Serialize;
use serde_json::Value;
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;
use utoipa::{IntoParams, ToSchema};

use crate::access::caller::Caller;
use crate::history::schemas::{FixAnswer, ReportedPosition, page_of_texts, position_text};
#[cfg(test)]
use crate::http::answer::one_of;
use crate::http::answer::{Long, Paged};
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, OrderParameter, Paging, RegionOfDevice};
use crate::vehicles::description::VehicleDescription;
use crate::{Api, ApiState, fences, history};

/// Default number of results in one answer.
const LIMIT: usize = 100;

const PRESENCES: [&str; 3] = ["online", "offline", "inactive"];
const MOTIONS: [&str; 2] = ["moving", "parked"];

/// A device with its state.
#[derive(Serialize, ToSchema, SimpleObject)]
#[schema(as = Device)]
#[graphql(name = "Device", rename_fields = "snake_case")]
pub(crate) struct DeviceAnswer {
    device: String,
    /// Region to which the device publishes.
    region: String,
    /// online, offline or inactive.
    #[schema(schema_with = presences)]
    state: &'static str,
    /// moving or parked.
    #[schema(schema_with = motions)]
    motion: &'static str,
    /// Time at which the device arrived at its position, epoch milliseconds.
    #[schema(value_type = i64)]
    since: Long,
    /// Time of the last message, epoch milliseconds.
    #[schema(value_type = i64)]
    heard: Long,
    /// Seconds since the last message.
    #[schema(value_type = i64)]
    age_s: Long,
    /// Ids of the fences in which the device is.
    fences: Vec<String>,
    // Always present. The schema of GraphQL has it as optional.
    #[schema(value_type = f64, required)]
    odometer_m: Option<f64>,
    /// Whether the device has to wait before it publishes again (`limits.device_rate`).
    throttled: bool,
    position: FixAnswer,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    vehicle: Option<VehicleDescription>,
}

pub(crate) type DevicePage = Paged<DeviceAnswer>;
pub(crate) type TrackPage = Paged<ReportedPosition>;
type ExplanationPage = Paged<ExplainedFix>;

#[cfg(test)]
fn presences() -> ObjectBuilder {
    one_of(&PRESENCES)
}

#[cfg(test)]
fn motions() -> ObjectBuilder {
    one_of(&MOTIONS)
}

#[cfg(test)]
fn states() -> ObjectBuilder {
    one_of(&[&PRESENCES[..], &MOTIONS].concat()).description(Some("Only devices in this state."))
}

/// The devices that a request asks for.
#[derive(Serialize, IntoParams, InputObject)]
#[into_params(parameter_in = Query)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct DeviceFilter {
    /// Only devices whose id, name, plate, group or driver contains this text.
    q: Option<String>,
    /// Only devices whose vehicle is in this group.
    group: Option<String>,
    /// Only devices of this region.
    region: Option<String>,
    /// Only devices in this fence.
    fence: Option<String>,
    /// online, offline, inactive, moving or parked.
    #[param(schema_with = states)]
    state: Option<String>,
}

/// The part of a track that a request asks for.
#[derive(Serialize, IntoParams, InputObject)]
#[into_params(parameter_in = Query)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct TrackFilter {
    /// Required if devices of different regions have the same id (`geo.device_scope`).
    region: Option<String>,
    /// Start of the range: epoch milliseconds or seconds, or RFC 3339.
    since: Option<String>,
    /// End of the range, included.
    until: Option<String>,
}

/// Reads the parameters of [`DeviceFilter`].
pub(crate) fn selection(
    node: &Node,
    parameters: &Parameters,
    scope: &Scope,
) -> Result<DeviceSelection, HttpProblem> {
    let given = |name| parameters.get(name).map(str::to_owned);
    let states = [&PRESENCES[..], &MOTIONS].concat();
    if given("state").is_some_and(|state| !states.contains(&state.as_str())) {
        return Err(HttpProblem::invalid(
            "state",
            format!("must be one of {}", states.join(", ")),
        ));
    }
    let criteria = DeviceCriteria {
        text: given("q").unwrap_or_default().to_lowercase(),
        group: given("group"),
        region: given("region"),
        fence: (parameters.get("fence")).map(|id| fences::whole_id(node, scope, id)),
        state: given("state"),
    };
    Ok(DeviceSelection::new(scope, criteria))
}

/// Devices, by id.
///
/// If `geo.device_scope` is `region`, the devices are sorted by region first.
#[utoipa::path(
    get, path = "/api/v1/devices", operation_id = "listDevices",
    params(DeviceFilter, Paging<LIMIT>),
    responses((status = 200, body = DevicePage, description = "One page"), (status = 503)),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<DevicePage>, HttpProblem> {
    find(&api, caller.scope(), &parameters).await.map(Json)
}

/// The answer of [`list`] for a scope.
pub(crate) async fn find(
    api: &Api,
    scope: &Scope,
    parameters: &Parameters,
) -> Result<DevicePage, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let filter = selection(&api.node, parameters, scope)?;
    let after = parameters.get("cursor").unwrap_or_default();
    page(api, &filter, after, limit).await
}

/// Up to `limit` devices of all shards after the key `after`, and the cursor of the next page.
pub(crate) async fn page(
    api: &Api,
    filter: &DeviceSelection,
    after: &str,
    limit: usize,
) -> Result<DevicePage, HttpProblem> {
    let mut found = filter.first(&api.node, after, limit + 1).await?;
    let more = found.len() > limit;
    found.truncate(limit);
    let cursor = found.last().filter(|_| more).map(|(key, _)| key.clone());
    let now_ms = wall_ms();
    let data = found
        .iter()
        .map(|(key, device)| shown(api, key, device, now_ms))
        .collect();
    Ok(Paged::new(data, cursor))
}

/// All data about one device.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}", operation_id = "getDevice",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = DeviceAnswer, description = "The device"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<DeviceAnswer>, HttpProblem> {
    let found = find_one(&api, caller.scope(), &device, &parameters);
    found.await.map(Json)
}

/// The answer of [`get`] for a scope.
pub(crate) async fn find_one(
    api: &Api,
    scope: &Scope,
    device: &str,
    parameters: &Parameters,
) -> Result<DeviceAnswer, HttpProblem> {
    let key = key(api, scope, device, parameters).await?;
    let view = view(&api.node, scope, &key).await?;
    let view = view.ok_or_else(|| unknown(device))?;
    Ok(shown(api, &key, &view, wall_ms()))
}

/// Reasons why the last 50 fixes of the device were reported, filtered, late or rejected, oldest
/// first.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}/explain", operation_id = "explainDevice",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = ExplanationPage, description = "The fixes"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn explain(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<Paged<Value>>, HttpProblem> {
    let key = key(&api, caller.scope(), &device, &parameters).await?;
    let fixes = last_fixes(&api.node, caller.scope(), &key).await?;
    let fixes = fixes.ok_or_else(|| unknown(&device))?;
    Ok(Json(Paged::new(fixes, None)))
}

/// Reported positions of the device between two times, in the order of their own time.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}/track", operation_id = "getTrack",
    params(DeviceInPath, TrackFilter, OrderParameter, Paging<LIMIT>),
    responses((status = 200, body = TrackPage, description = "One page"), (status = 503)),
)]
pub(crate) async fn track(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let page = track_of(&api, caller.scope(), device, &parameters, position_text).await?;
    Ok(page_of_texts(&page))
}

/// The answer of [`track`] for a scope. `show` makes a result of each position.
pub(crate) async fn track_of<T: Send + 'static>(
    api: &Api,
    scope: &Scope,
    device: String,
    parameters: &Parameters,
    show: fn(&EnrichedPosition) -> Option<T>,
) -> Result<Paged<T>, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let region = parameters.get("region").map(str::to_owned);
    let keys = keys_of(&api.node, scope, &device, region.as_deref()).await?;
    let rows = StoredEvents::Tracks(keys);
    let pick = move |event: &log::Event| match &event.body {
        Some(log::event::Body::Position(position))
            if position.device == device
                && region
                    .as_ref()
                    .is_none_or(|region| *region == position.region) =>
        {
            Some((position.position.as_ref()?.ts_ms, show(position)?))
        }
        _ => None,
    };
    history::page(api, parameters, scope, rows, limit, pick).await
}

/// The key of the device that a request names. In a cluster with tenants, it is a key that a
/// device of `scope` can have.
pub(crate) async fn key(
    api: &Api,
    scope: &Scope,
    device: &str,
    parameters: &Parameters,
) -> Result<String, HttpProblem> {
    let search = KeySearch::new(&api.node, scope, parameters.get("region")).await?;
    if let Some(key) = search.by_name_alone(device) {
        return Ok(key?);
    }
    let states = DeviceStates::read(&api.node, scope, &search.possible(device)).await?;
    Ok(search.key(device, &states)?)
}

/// Replaces the reason of a 503 for a tenant, because it may name a shard or a region of another.
pub(crate) fn without_internals(caller: &Caller, problem: HttpProblem) -> HttpProblem {
    if caller.scope().tenant().is_none() || problem.status() != StatusCode::SERVICE_UNAVAILABLE {
        return problem;
    }
    HttpProblem::unavailable("the cluster cannot complete the request now: repeat it later")
}

pub(crate) fn unknown(device: &str) -> HttpProblem {
    DeviceKeyError::Unknown(device.to_owned()).into()
}

/// A device as the answers show it.
pub(crate) fn shown(api: &Api, key: &str, device: &DeviceView, now_ms: i64) -> DeviceAnswer {
    let heard_ms = device.heard_ms.unwrap_or(device.last.ts_ms);
    let rates = &api.node.broker.device_rates;
    let tenant = api
        .node
        .broker
        .auth
        .cluster()
        .tenant_of_region(&device.region);
    let whole = tenant.map(|tenant| tenant.own_id(device_name(key)));
    let counted_as = whole.as_deref().unwrap_or(device_name(key));
    let throttled = rates.ready(counted_as, runtime::now()).is_some();
    let vehicle = meridian_fleet::vehicles::read::of_device(&api.node, key, device);
    DeviceAnswer {
        device: device_name(key).to_owned(),
        region: device.region.clone(),
        state: device.presence.as_str(),
        motion: motion(device),
        since: Long(device.since_ms),
        heard: Long(heard_ms),
        age_s: Long(now_ms.saturating_sub(heard_ms).max(0) / 1000),
        fences: device.fences.iter().map(ToString::to_string).collect(),
        odometer_m: Some(device.odometer_m),
        throttled,
        position: FixAnswer::from(&device.last),
        vehicle: vehicle.as_deref().map(VehicleDescription::from),
    }
}
