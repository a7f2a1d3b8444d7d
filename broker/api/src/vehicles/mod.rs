//! The routes of vehicles: the names, plates, groups and drivers of devices.
//!
//! `files` imports and exports CSV.

pub(crate) mod description;
pub(crate) mod files;

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use description::VehicleDescription;
use meridian_auth::VisibleRegions;
use meridian_base::runtime;
use meridian_fleet::vehicles::fields::{VehicleFault, VehicleField};
use meridian_fleet::vehicles::implied_region::ImpliedRegions;
use meridian_fleet::vehicles::seen::SeenVehicles;
use meridian_fleet::vehicles::store;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::device_name;
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_queries::device_list::{is_found_by, is_in_group};
use meridian_queries::questions::ANSWER_DEVICES_MAX;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::condition::{tagged, unchanged};
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, IfChanged, Paging, RegionOfDevice};
use crate::{Api, ApiState};

/// Default number of results in one answer.
const LIMIT: usize = 100;
/// Largest description, bytes.
const BODY_MAX: usize = 16 << 10;

/// A device with the description of its vehicle.
#[derive(Serialize, ToSchema, SimpleObject)]
#[schema(as = Vehicle)]
#[graphql(name = "Vehicle")]
pub(crate) struct VehicleAnswer {
    device: String,
    /// The region that was given with the description.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    region: Option<String>,
    #[serde(flatten)]
    #[graphql(flatten)]
    description: VehicleDescription,
}

pub(crate) type VehiclePage = Paged<VehicleAnswer>;

/// The vehicles that a request asks for.
#[derive(Serialize, IntoParams, InputObject)]
#[into_params(parameter_in = Query)]
pub(crate) struct VehicleFilter {
    /// Only vehicles whose id, name, plate, group or driver contains this text.
    q: Option<String>,
    /// Only vehicles of this group.
    group: Option<String>,
}

fn shown(key: &str, vehicle: &Vehicle) -> VehicleAnswer {
    VehicleAnswer {
        device: device_name(key).to_owned(),
        region: vehicle.region.clone(),
        description: vehicle.into(),
    }
}

/// Vehicles, by device.
///
/// Also those whose devices have sent nothing yet. Only callers that see all regions get an `ETag`.
#[utoipa::path(
    get, path = "/api/v1/vehicles", operation_id = "listVehicles",
    params(VehicleFilter, Paging<LIMIT>, IfChanged),
    responses(
        (status = 200, body = VehiclePage, headers(("ETag" = String)), description = "One page"),
        (status = 304, description = "Nothing has changed since the answer with this `ETag`"),
        (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    headers: HeaderMap,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    // The vehicles of a region also change when devices move.
    let sees_all = caller.regions().names().is_none();
    let revision = sees_all.then(|| store::all(&api.node).revision());
    if let Some(revision) = revision
        && let Some(unchanged) = unchanged(&headers, revision)?
    {
        return Ok(unchanged);
    }
    let page = find(&api, caller.regions(), &parameters).await?;
    let answer = runtime::blocking(move || Json(page).into_response()).await;
    Ok(match revision {
        Some(revision) => tagged(answer, revision),
        None => answer,
    })
}

/// The answer of [`list`] for a caller with these regions.
pub(crate) async fn find(
    api: &Api,
    regions: &VisibleRegions,
    parameters: &Parameters,
) -> Result<VehiclePage, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let given = |name| parameters.get(name).map(str::to_owned);
    let (group, after) = (given("group"), given("cursor").unwrap_or_default());
    let text = given("q").unwrap_or_default().to_lowercase();
    let all = store::all(&api.node);
    let (mut found, mut next) = (Vec::new(), Some(after));
    while let Some(after) = next.filter(|_| found.len() <= limit) {
        let (vehicles, text, group) = (all.clone(), text.clone(), group.clone());
        let search = move || {
            let matching = vehicles.after(&after).filter(|(key, vehicle)| {
                is_in_group(group.as_deref(), Some(vehicle))
                    && is_found_by(&text, device_name(key), Some(vehicle))
            });
            let keys = matching.map(|(key, _)| key.to_owned());
            Vec::from_iter(keys.take(ANSWER_DEVICES_MAX))
        };
        let mut keys = runtime::blocking(search).await;
        next = keys.get(ANSWER_DEVICES_MAX - 1).cloned();
        let seen = SeenVehicles::read(&api.node, regions, keys.clone()).await?;
        keys.retain(|key| all.get(key).is_some_and(|vehicle| seen.has(key, vehicle)));
        found.extend(keys);
    }
    let show = move || {
        let cursor = found.get(limit).and(found.get(limit - 1)).cloned();
        let page = found.iter().take(limit);
        let data = page.filter_map(|key| Some(shown(key, all.get(key)?)));
        Paged::new(data.collect(), cursor)
    };
    Ok(runtime::blocking(show).await)
}

/// The description of one vehicle.
#[utoipa::path(
    get, path = "/api/v1/vehicles/{device}", operation_id = "getVehicle",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = VehicleAnswer, description = "The vehicle"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<VehicleAnswer>, HttpProblem> {
    let found = find_one(&api.node, caller.regions(), &device, &parameters);
    found.await.map(Json)
}

/// The answer of [`get`] for a caller with these regions.
pub(crate) async fn find_one(
    node: &Node,
    regions: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<VehicleAnswer, HttpProblem> {
    let (key, _) = key_and_region(node, regions, device, parameters).await?;
    let seen = SeenVehicles::read(node, regions, vec![key.clone()]).await?;
    let all = store::all(node);
    let found = all.get(&key);
    let found = found.filter(|vehicle| seen.has(&key, vehicle));
    let found = found.map(|vehicle| shown(&key, vehicle));
    found.ok_or_else(|| HttpProblem::not_found(format!("device {device} has no vehicle")))
}

/// Set the description of a vehicle.
///
/// It replaces the former one. The device need not have sent anything.
#[utoipa::path(
    put, path = "/api/v1/vehicles/{device}", operation_id = "putVehicle",
    params(
        DeviceInPath,
        ("region" = Option<String>, Query,
            description = "Region of the device. Required with `geo.device_scope = \"region\"`, \
            for a user with regions while the device has sent nothing, and for the provider if the \
            device belongs to a tenant"),
    ),
    request_body = VehicleDescription,
    responses((status = 200, body = VehicleAnswer, description = "The vehicle"), (status = 503)),
)]
pub(crate) async fn put(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
    body: Body,
) -> Result<Json<VehicleAnswer>, HttpProblem> {
    let (node, regions) = (&*api.node, caller.regions());
    let description: VehicleDescription = request::object(&read_body(body, BODY_MAX).await?)?;
    let (key, region) = key_and_region(node, regions, &device, &parameters).await?;
    let mut vehicle = Vehicle::default();
    for (field, text) in description.into_values() {
        let value = checked(field, &text, format!("/{}", field.as_str()))?;
        if let Some(place) = field.in_vehicle(&mut vehicle) {
            *place = value;
        }
    }
    catch_up(node).await?;
    let seen = SeenVehicles::read(node, regions, vec![key.clone()]).await?;
    let former = store::all(node).get(&key).cloned();
    vehicle.region = region.or_else(|| former.as_ref()?.region.clone());
    let is_seen = |vehicle: &Vehicle| seen.has(&key, vehicle);
    if !former.as_deref().is_none_or(is_seen) || !is_seen(&vehicle) {
        let fault = VehicleFault::OtherRegion;
        return Err(HttpProblem::forbidden(format!("device {device} {fault}")));
    }
    let changes = vec![vehicles::change(key.clone(), Some(&vehicle))];
    store::change(node, caller.tenant.as_deref(), changes).await?;
    Ok(Json(shown(&key, &vehicle)))
}

/// Remove the description of a vehicle. The device and its history stay.
#[utoipa::path(
    delete, path = "/api/v1/vehicles/{device}", operation_id = "removeVehicle",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 204, description = "The description was removed"), (status = 404), (status = 503),
    ),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<StatusCode, HttpProblem> {
    catch_up(&api.node).await?;
    find_one(&api.node, caller.regions(), &device, &parameters).await?;
    let (key, _) = key_and_region(&api.node, caller.regions(), &device, &parameters).await?;
    store::change(
        &api.node,
        caller.tenant.as_deref(),
        vec![vehicles::change(key, None)],
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The key of the device that a request names, and its region, given or implied.
async fn key_and_region(
    node: &Node,
    seen: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<(String, Option<String>), HttpProblem> {
    let device = checked(VehicleField::Device, device, "device".to_owned())?.unwrap_or_default();
    let region = parameters.get("region").unwrap_or_default();
    let mut region = checked(VehicleField::Region, region, "region".to_owned())?;
    if region.is_none() {
        let implied = ImpliedRegions::new(node, seen);
        let devices = SeenVehicles::read(node, seen, implied.keys_of(&device)).await?;
        region = implied.of(&device, &devices);
    }
    let keys = node.cluster.agreed.device_keys();
    if keys.by_region && region.is_none() {
        let detail = "is required, because geo.device_scope is \"region\"";
        return Err(HttpProblem::invalid("region", detail));
    }
    let key = keys.key(region.as_deref().unwrap_or_default(), &device);
    Ok((key.into_owned(), region))
}

fn checked(field: VehicleField, text: &str, place: String) -> Result<Option<String>, HttpProblem> {
    let refuse = |fault| HttpProblem::invalid(place, format!("{} {fault}", field.as_str()));
    field.read(text).map_err(refuse)
}
