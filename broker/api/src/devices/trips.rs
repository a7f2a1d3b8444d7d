//! The route of the trips of a device.

use axum::Json;
use axum::extract::State;
use meridian_base::clock::wall_ms;
use meridian_gateways::http::HttpProblem;
use meridian_queries::history::stored;
use meridian_queries::trips::{self, Trip};
use meridian_shard::history::DAY_MS;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::answer::{Long, Paged};
use crate::http::request::{LIMIT_MAX, Name, Parameters, wrong_cursor};
use crate::http::shared_parameters::{DeviceInPath, Paging, RegionOfDevice};

type TripPage = Paged<Trip>;

/// Trips of the device between two stops.
#[utoipa::path(
    get, path = "/api/v1/devices/{device}/trips", operation_id = "getTrips",
    params(
        DeviceInPath, RegionOfDevice,
        ("since" = Option<String>, Query,
            description = "Start of the range: epoch milliseconds or seconds, or RFC 3339. A trip \
            that was under way begins there. Default: one day before the end"),
        ("until" = Option<String>, Query, description = "Only trips that begin up to this time"),
        Paging<LIMIT_MAX>,
    ),
    responses(
        (status = 200, body = TripPage, description = "The trips, oldest first"),
        (status = 503),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<TripPage>, HttpProblem> {
    let limit = parameters.limit(LIMIT_MAX)?;
    let after = parameters.get("cursor").map(str::parse::<i64>).transpose();
    let after = after.map_err(|_| wrong_cursor())?;
    let until_ms = parameters.time("until", i64::MAX)?;
    let since_ms = match parameters.since()? {
        i64::MIN => wall_ms().min(until_ms).saturating_sub(DAY_MS),
        since_ms => since_ms,
    };
    let region = parameters.get("region").map(str::to_owned);
    let found = trips::by_name(
        &api.node,
        caller.scope(),
        device,
        region,
        since_ms..=until_ms,
    )
    .await?;
    let detail = "is too early: the answer would have too many events; choose a later time";
    let mut trips = found.ok_or_else(|| HttpProblem::invalid("since", detail))?;
    trips.retain(|trip| after < Some(trip.start.ts));
    let more = trips.len() > limit;
    trips.truncate(limit);
    let last = trips.last().filter(|_| more);
    let cursor = last.map(|last| last.start.ts.to_string());
    let mut page = Paged::new(trips, cursor);
    page.meta.log_since = Some(stored::complete_since_ms(&api.node).map(Long));
    Ok(Json(page))
}
