//! The API for devices: their state, why their fixes were accepted or not, and their tracks.

pub(crate) mod commands;
pub(crate) mod figures;
pub(crate) mod forget;
pub(crate) mod forget_feeds;
pub(crate) mod links;
mod past_positions;
pub(crate) mod position_stream;
pub(crate) mod positions;
pub(crate) mod trips;
pub(crate) mod vehicles;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::geo::ExplainedFix;
use meridian_core::shards::Shard;
use meridian_core::vehicles::CurrentVehicles;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_proto::cluster::v1::{reply, request};
use meridian_proto::v1::EnrichedPosition;
use meridian_shard::log;
use serde::Serialize;
use serde_json::Value;
use utoipa::openapi::ObjectBuilder;
use utoipa::{IntoParams, ToSchema};

use self::vehicles::fields::VehicleDescription;
use self::vehicles::{is_found_by, is_in_group};
use crate::access::caller::Caller;
use crate::history::schemas::{FixAnswer, ReportedPosition, page_of_texts, position_text};
use crate::history::stored::{StoredEvents, keys_of};
use crate::http::answer::{Long, Paged, one_of};
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, OrderParameter, Paging, RegionOfDevice};
use crate::located::regions;
use crate::{Api, ApiState, fences, history};

/// Default number of results in one answer.
const LIMIT: usize = 100;
/// Devices that are visited while the shard is locked.
const CHUNK: usize = 2000;
/// Fixes in one explanation.
const EXPLAINED_MAX: usize = 50;
/// Time limit for the answer of one node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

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

fn presences() -> ObjectBuilder {
    one_of(&PRESENCES)
}

fn motions() -> ObjectBuilder {
    one_of(&MOTIONS)
}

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

/// Selects the devices of a list.
#[derive(Default)]
pub(crate) struct DeviceSelection {
    text: String,
    group: Option<String>,
    vehicles: CurrentVehicles,
    region: Option<String>,
    fence: Option<String>,
    state: Option<String>,
    /// The regions that the caller sees.
    regions: VisibleRegions,
}

impl DeviceSelection {
    /// Reads the parameters of [`DeviceFilter`]. `regions`: those that the caller sees.
    pub(crate) fn read(
        node: &Node,
        parameters: &Parameters,
        regions: &VisibleRegions,
    ) -> Result<Self, HttpProblem> {
        let given = |name| parameters.get(name).map(str::to_owned);
        let states = [&PRESENCES[..], &MOTIONS].concat();
        if given("state").is_some_and(|state| !states.contains(&state.as_str())) {
            return Err(HttpProblem::invalid(
                "state",
                format!("must be one of {}", states.join(", ")),
            ));
        }
        Ok(DeviceSelection {
            text: given("q").unwrap_or_default().to_lowercase(),
            group: given("group"),
            vehicles: node.vehicles().clone(),
            region: given("region"),
            fence: (parameters.get("fence")).map(|id| fences::whole_id(node, regions, id)),
            state: given("state"),
            regions: regions.clone(),
        })
    }

    /// Selects all devices of these regions.
    pub(crate) fn of_regions(regions: &VisibleRegions) -> Self {
        DeviceSelection {
            regions: regions.clone(),
            ..DeviceSelection::default()
        }
    }

    pub(crate) fn has(&self, name: &str, device: &DeviceView) -> bool {
        let is_state =
            |wanted: &str| wanted == device.presence.as_str() || wanted == motion(device);
        let vehicle = self.vehicles.of(&device.region, name);
        is_found_by(&self.text, name, vehicle.as_deref())
            && is_in_group(self.group.as_deref(), vehicle.as_deref())
            && self.regions.has(&device.region)
            && self
                .region
                .as_deref()
                .is_none_or(|region| region == device.region)
            && self.state.as_deref().is_none_or(is_state)
            && (self.fence.as_deref())
                .is_none_or(|fence| device.fences.iter().any(|known| **known == *fence))
    }
}

/// Devices, by id.
///
/// If `geo.device_scope` is `region`, the devices are sorted by region first.
#[utoipa::path(
    get, path = "/api/v1/devices", operation_id = "listDevices",
    params(DeviceFilter, Paging<LIMIT>),
    responses((status = 200, body = DevicePage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<DevicePage>, HttpProblem> {
    find(&api, caller.regions(), &parameters).await.map(Json)
}

/// The answer of [`list`] for a caller with these regions.
pub(crate) async fn find(
    api: &Api,
    regions: &VisibleRegions,
    parameters: &Parameters,
) -> Result<DevicePage, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let filter = DeviceSelection::read(&api.node, parameters, regions)?;
    let after = parameters.get("cursor").unwrap_or_default();
    Ok(page(api, &filter, after, limit).await)
}

/// Up to `limit` devices of all shards after the key `after`, and the cursor of the next page.
pub(crate) async fn page(
    api: &Api,
    filter: &DeviceSelection,
    after: &str,
    limit: usize,
) -> DevicePage {
    let mut found: Vec<(String, DeviceView)> = Vec::new();
    for shard in api.node.shards.iter() {
        found.extend(matching(shard, filter, after, limit + 1).await);
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    let more = found.len() > limit;
    found.truncate(limit);
    let cursor = found.last().filter(|_| more).map(|(key, _)| key.clone());
    let now_ms = wall_ms();
    let data = found
        .iter()
        .map(|(key, device)| shown(api, key, device, now_ms))
        .collect();
    Paged::new(data, cursor)
}

/// Up to `limit` devices of a shard after the key `after`. Lets other tasks run between the parts
/// of a large shard.
pub(crate) async fn matching(
    shard: &Shard,
    filter: &DeviceSelection,
    after: &str,
    limit: usize,
) -> Vec<(String, DeviceView)> {
    let mut found = Vec::new();
    let mut behind: Arc<str> = after.into();
    loop {
        tokio::task::yield_now().await;
        let state = shard.state.lock();
        let names = state.positions().names_after(&behind, CHUNK);
        for key in &names {
            let device = state.device(key);
            if let Some(device) = device.filter(|device| filter.has(device_name(key), device)) {
                found.push((key.to_string(), device));
                if found.len() == limit {
                    return found;
                }
            }
        }
        match names.last() {
            Some(last) => behind = Arc::clone(last),
            None => return found,
        }
    }
}

/// All data about one device.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}", operation_id = "getDevice",
    params(DeviceInPath, RegionOfDevice),
    responses((status = 200, body = DeviceAnswer, description = "The device"), (status = 404)),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<DeviceAnswer>, HttpProblem> {
    find_one(&api, caller.regions(), &device, &parameters).map(Json)
}

/// The answer of [`get`] for a caller with these regions.
pub(crate) fn find_one(
    api: &Api,
    regions: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<DeviceAnswer, HttpProblem> {
    let key = key(api, regions, device, parameters)?;
    let view = view(&api.node, &key).filter(|view| regions.has(&view.region));
    let view = view.ok_or_else(|| unknown(device))?;
    Ok(shown(api, &key, &view, wall_ms()))
}

/// The state of the device with this key.
pub(crate) fn view(node: &Node, key: &str) -> Option<DeviceView> {
    let views = node.shards.iter();
    let views = views.filter_map(|shard| shard.state.lock().device(key));
    // After an upgrade from an earlier release, several shards may have the device.
    views.max_by_key(|view| view.last.ts_ms)
}

/// Reasons why the last 50 fixes of the device were reported, filtered, late or rejected, oldest
/// first.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}/explain", operation_id = "explainDevice",
    params(DeviceInPath, RegionOfDevice),
    responses((status = 200, body = ExplanationPage, description = "The fixes"), (status = 404)),
)]
pub(crate) async fn explain(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<Paged<Value>>, HttpProblem> {
    let key = key(&api, caller.regions(), &device, &parameters)?;
    // The region of a device without an accepted fix is not known.
    if caller.regions().names().is_some()
        && !view(&api.node, &key).is_some_and(|view| caller.regions().has(&view.region))
    {
        return Err(unknown(&device));
    }
    let mut fixes = api.node.broker.dispatch.fix_history.explain(&key);
    let others = api.node.broker.dispatch.peers.others();
    let asked = others.iter().map(|node| {
        let request = request::Body::Explain(key.clone());
        api.node
            .broker
            .dispatch
            .peers
            .ask(*node, request, ANSWER_TIMEOUT)
    });
    for answer in futures::future::join_all(asked).await {
        // An unreachable node, or one of an earlier release, contributes nothing.
        if let Ok(reply::Body::Explanation(text)) = answer
            && let Ok(Value::Array(theirs)) = serde_json::from_slice(&text)
        {
            fixes.extend(theirs);
        }
    }
    fixes.sort_by_key(|fix| fix["heard"].as_i64());
    let surplus = fixes.len().saturating_sub(EXPLAINED_MAX);
    fixes.drain(..surplus);
    if fixes.is_empty() && api.node.broker.tracking.shard_of_device(&key).is_none() {
        return Err(unknown(&device));
    }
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
    let page = track_of(&api, caller.regions(), device, &parameters, position_text).await?;
    Ok(page_of_texts(&page))
}

/// The answer of [`track`] for a caller with these regions. `show` makes a result of each position.
pub(crate) async fn track_of<T: Send + 'static>(
    api: &Api,
    regions: &VisibleRegions,
    device: String,
    parameters: &Parameters,
    show: fn(&EnrichedPosition) -> Option<T>,
) -> Result<Paged<T>, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let region = parameters.get("region").map(str::to_owned);
    let regions = regions.clone();
    let seen = regions.clone();
    let rows = StoredEvents::Tracks(keys_of(&api.node, &regions, &device, region.as_deref()));
    let pick = move |event: &log::Event| match &event.body {
        Some(log::event::Body::Position(position))
            if position.device == device
                && regions.has(&position.region)
                && region
                    .as_ref()
                    .is_none_or(|region| *region == position.region) =>
        {
            Some((position.position.as_ref()?.ts_ms, show(position)?))
        }
        _ => None,
    };
    history::page(api, (parameters, &seen), (rows, limit), pick).await
}

/// The key of the device that a request names. `seen`: the regions that the caller sees. In a
/// cluster with tenants, it is a key that a device of these regions can have.
pub(crate) fn key(
    api: &Api,
    seen: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<String, HttpProblem> {
    let keys = api.node.cluster.agreed.device_keys();
    if keys.are_names() {
        return Ok(device.to_owned());
    }
    let region = parameters.get("region");
    // No name has a `/`. With one, it would be the key of a tenant's device.
    if keys.by_tenant && (device.contains('/') || region.is_some_and(|region| !seen.has(region))) {
        return Err(unknown(device));
    }
    if let Some(region) = region {
        return Ok(keys.key(region, device).into_owned());
    }
    let in_region = |region: &String| keys.key(region, device).into_owned();
    let possible: BTreeSet<String> = match seen.names() {
        Some(names) => names.iter().map(in_region).collect(),
        None if keys.by_region => regions(&api.node).iter().map(in_region).collect(),
        None => BTreeSet::from([device.to_owned()]),
    };
    // The provider's requests reach no device of a tenant by accident, also not after a deletion.
    if possible.contains(device) {
        return Ok(device.to_owned());
    }
    let with_region = |key: &String| {
        let view = view(&api.node, key).filter(|view| seen.has(&view.region))?;
        Some((view.region, key.clone()))
    };
    let mut found: Vec<(String, String)> = possible.iter().filter_map(with_region).collect();
    found.sort_unstable();
    match &found[..] {
        [(_, key)] => Ok(key.clone()),
        // The history may have the device. The regions of a tenant leave only one key for it.
        [] if keys.by_tenant && seen.names().is_some() && possible.len() == 1 => {
            possible.first().cloned().ok_or_else(|| unknown(device))
        }
        [] => Err(unknown(device)),
        several => {
            let regions: Vec<&str> = several.iter().map(|(region, _)| &**region).collect();
            let regions = regions.join(", ");
            let detail = format!("is required: {device} exists in the regions {regions}");
            Err(HttpProblem::invalid("region", detail))
        }
    }
}

/// Replaces the reason of a 503 for a tenant, because it may name a shard or a region of another.
pub(crate) fn without_internals(caller: &Caller, problem: HttpProblem) -> HttpProblem {
    if caller.tenant.is_none() || problem.status() != StatusCode::SERVICE_UNAVAILABLE {
        return problem;
    }
    HttpProblem::unavailable("the cluster cannot complete the request now: repeat it later")
}

pub(crate) fn unknown(device: &str) -> HttpProblem {
    HttpProblem::not_found(format!("no device \"{device}\""))
}

fn motion(device: &DeviceView) -> &'static str {
    if device.stopped { "parked" } else { "moving" }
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
    let vehicle = api.node.vehicles().of(&device.region, device_name(key));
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
