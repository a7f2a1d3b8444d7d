//! The route of the descriptions that a device has had before its present one.

use axum::Json;
use axum::extract::State;
use meridian_fleet::vehicles::read;
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use super::description::VehicleDescription;
use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};

/// The name, the plate, the group and the driver of a past time.
#[derive(Serialize, ToSchema)]
pub(crate) struct EarlierVehicle {
    /// Epoch milliseconds; 0 for the first description.
    since: i64,
    /// The beginning of the next description.
    until: i64,
    vehicle: VehicleDescription,
}

type EarlierVehiclePage = Paged<EarlierVehicle>;

/// The earlier descriptions of a device, oldest first.
#[utoipa::path(
    get, path = "/api/v1/vehicles/{device}/earlier", operation_id = "listEarlierVehicles",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = EarlierVehiclePage, description = "All of them"), (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<EarlierVehiclePage>, HttpProblem> {
    let found = read::earlier(&api.node, caller.scope(), &device, parameters.get("region")).await?;
    let shown = found.into_iter().map(|(times, vehicle)| EarlierVehicle {
        since: times.start,
        until: times.end,
        vehicle: VehicleDescription::from(&*vehicle),
    });
    Ok(Json(Paged::new(shown.collect(), None)))
}
