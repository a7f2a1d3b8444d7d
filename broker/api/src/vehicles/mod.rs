//! The routes of vehicles: the names, plates, groups and drivers of devices.
//!
//! `files` imports and exports CSV.

pub(crate) mod description;
pub(crate) mod earlier;
pub(crate) mod files;

use async_graphql::{InputObject, SimpleObject};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use description::VehicleDescription;
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_fleet::vehicles::edit;
use meridian_fleet::vehicles::read::{self, KeyedVehicle, VehicleSearch};
use meridian_fleet::vehicles::store::PastCorrection;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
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

fn shown(found: &KeyedVehicle) -> VehicleAnswer {
    VehicleAnswer {
        device: device_name(&found.key).to_owned(),
        region: found.vehicle.region.clone(),
        description: VehicleDescription::from(&*found.vehicle),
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
    let revision = read::revision(&api.node, caller.scope());
    if let Some(revision) = revision
        && let Some(unchanged) = unchanged(&headers, revision)?
    {
        return Ok(unchanged);
    }
    let page = find(&api, caller.scope(), &parameters).await?;
    let answer = runtime::blocking(move || Json(page).into_response()).await;
    Ok(match revision {
        Some(revision) => tagged(answer, revision),
        None => answer,
    })
}

/// The answer of [`list`] for a scope.
pub(crate) async fn find(
    api: &Api,
    scope: &Scope,
    parameters: &Parameters,
) -> Result<VehiclePage, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let given = |name| parameters.get(name).map(str::to_owned);
    let (group, after) = (given("group"), given("cursor").unwrap_or_default());
    let text = given("q").unwrap_or_default().to_lowercase();
    let search = VehicleSearch {
        text,
        group,
        after,
        count: limit + 1,
    };
    let found = read::list(&api.node, scope, search).await?;
    let show = move || {
        let last = found.get(limit).and(found.get(limit - 1));
        let data = found.iter().take(limit).map(shown);
        Paged::new(data.collect(), last.map(|last| last.key.clone()))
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
    let found = find_one(&api.node, caller.scope(), &device, &parameters);
    found.await.map(Json)
}

/// The answer of [`get`] for a scope.
pub(crate) async fn find_one(
    node: &Node,
    scope: &Scope,
    device: &str,
    parameters: &Parameters,
) -> Result<VehicleAnswer, HttpProblem> {
    let found = read::get(node, scope, device, parameters.get("region")).await?;
    Ok(shown(&found))
}

/// Set the description of a vehicle.
///
/// It holds from now on, and past alerts and reports keep the former one. The first description of
/// a device also holds for its past. The device need not have sent anything.
#[utoipa::path(
    put, path = "/api/v1/vehicles/{device}", operation_id = "putVehicle",
    params(
        DeviceInPath,
        ("region" = Option<String>, Query,
            description = "Region of the device. Required with `geo.device_scope = \"region\"`, \
            for a user with regions while the device has sent nothing, and for the provider if the \
            device belongs to a tenant"),
        ("since" = Option<String>, Query,
            description = "Corrects the past from this time on: epoch milliseconds or seconds, or \
            RFC 3339. 0 is the whole past"),
        ("until" = Option<String>, Query,
            description = "The end of the corrected time. The present description then stays"),
        ("only" = Option<String>, Query,
            description = "Corrects only these fields in the past, such as `name,plate`"),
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
    let description: VehicleDescription = request::object(&read_body(body, BODY_MAX).await?)?;
    let (region, values) = (parameters.get("region"), description.into_values());
    let past = correction(&parameters)?;
    let stored = edit::put(&api.node, caller.scope(), &device, region, values, past).await?;
    Ok(Json(shown(&stored)))
}

/// Remove the description of a vehicle. The device and its history stay.
#[utoipa::path(
    delete, path = "/api/v1/vehicles/{device}", operation_id = "removeVehicle",
    params(
        DeviceInPath, RegionOfDevice,
        ("since" = Option<String>, Query,
            description = "Also removes it from the past, from this time on. 0 is the whole past"),
    ),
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
    let (region, past) = (parameters.get("region"), correction(&parameters)?);
    edit::remove(&api.node, caller.scope(), &device, region, past).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn correction(parameters: &Parameters) -> Result<Option<PastCorrection>, HttpProblem> {
    let time = |name| {
        parameters
            .get(name)
            .map(|_| parameters.time(name, 0))
            .transpose()
    };
    Ok(edit::correction(
        time("since")?,
        time("until")?,
        parameters.get("only"),
    )?)
}
