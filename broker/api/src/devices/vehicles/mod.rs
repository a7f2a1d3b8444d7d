//! The routes of vehicles: the names, plates, groups and drivers of devices.
//!
//! `fields` checks the values, and `store` writes them. `files` imports and exports CSV.

mod csv_file;
pub(crate) mod fields;
pub(crate) mod files;
mod implied_region;
pub(crate) mod store;

use std::sync::Arc;

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use fields::{VehicleDescription, VehicleField};
use implied_region::ImpliedRegions;
use meridian_auth::VisibleRegions;
use meridian_base::runtime;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_shard::vehicles::{self, Vehicle};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use crate::access::caller::Caller;
use crate::fences::groups::catch_up;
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

/// Whether the id of a device, or a field of its vehicle, contains `text`, which is in lower case.
pub(crate) fn is_found_by(text: &str, device: &str, vehicle: Option<&Vehicle>) -> bool {
    let fields = vehicle.map(|one| [&one.name, &one.plate, &one.group, &one.driver]);
    let fields = fields.into_iter().flatten().flatten().map(String::as_str);
    let mut fields = std::iter::once(device).chain(fields);
    text.is_empty() || fields.any(|field| field.to_lowercase().contains(text))
}

/// Whether a vehicle is in the `wanted` group. All are, if none is wanted.
pub(crate) fn is_in_group(wanted: Option<&str>, vehicle: Option<&Vehicle>) -> bool {
    wanted.is_none() || vehicle.and_then(|vehicle| vehicle.group.as_deref()) == wanted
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
    let (node, regions) = (Arc::clone(&api.node), regions.clone());
    let search = move || {
        let all = store::all(&node);
        let mut found = all.after(&after).filter(|(key, vehicle)| {
            is_in_group(group.as_deref(), Some(vehicle))
                && is_found_by(&text, device_name(key), Some(vehicle))
                && store::is_seen(&node, &regions, key, vehicle)
        });
        let page: Vec<(&str, &Vehicle)> = found.by_ref().take(limit).collect();
        let last = found.next().and(page.last());
        let data = page.iter().map(|(key, vehicle)| shown(key, vehicle));
        Paged::new(data.collect(), last.map(|(key, _)| (*key).to_owned()))
    };
    Ok(runtime::blocking(search).await)
}

/// The description of one vehicle.
#[utoipa::path(
    get, path = "/api/v1/vehicles/{device}", operation_id = "getVehicle",
    params(DeviceInPath, RegionOfDevice),
    responses((status = 200, body = VehicleAnswer, description = "The vehicle"), (status = 404)),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<VehicleAnswer>, HttpProblem> {
    find_one(&api.node, caller.regions(), &device, &parameters).map(Json)
}

/// The answer of [`get`] for a caller with these regions.
pub(crate) fn find_one(
    node: &Node,
    regions: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<VehicleAnswer, HttpProblem> {
    let (key, _) = key_and_region(node, regions, device, parameters)?;
    let all = store::all(node);
    let found = all.get(&key);
    let found = found.filter(|vehicle| store::is_seen(node, regions, &key, vehicle));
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
    let (key, region) = key_and_region(node, regions, &device, &parameters)?;
    let mut vehicle = Vehicle::default();
    for (field, text) in description.into_values() {
        let value = checked(field, &text, format!("/{}", field.as_str()))?;
        if let Some(place) = field.in_vehicle(&mut vehicle) {
            *place = value;
        }
    }
    catch_up(node).await?;
    let former = store::all(node).get(&key).cloned();
    vehicle.region = region.or_else(|| former.as_ref()?.region.clone());
    let is_seen = |vehicle: &Vehicle| store::is_seen(node, regions, &key, vehicle);
    if !former.as_deref().is_none_or(is_seen) || !is_seen(&vehicle) {
        let fault = fields::VehicleFault::OtherRegion;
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
    find_one(&api.node, caller.regions(), &device, &parameters)?;
    let (key, _) = key_and_region(&api.node, caller.regions(), &device, &parameters)?;
    store::change(
        &api.node,
        caller.tenant.as_deref(),
        vec![vehicles::change(key, None)],
    )
    .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The key of the device that a request names, and its region, given or implied.
fn key_and_region(
    node: &Node,
    seen: &VisibleRegions,
    device: &str,
    parameters: &Parameters,
) -> Result<(String, Option<String>), HttpProblem> {
    let device = checked(VehicleField::Device, device, "device".to_owned())?.unwrap_or_default();
    let region = parameters.get("region").unwrap_or_default();
    let region = checked(VehicleField::Region, region, "region".to_owned())?;
    let region = region.or_else(|| ImpliedRegions::new(node, seen).of(&device));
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
