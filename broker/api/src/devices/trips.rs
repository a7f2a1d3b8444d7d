//! The route of the trips of a device.

use axum::Json;
use axum::extract::State;
use meridian_base::clock::wall_ms;
use meridian_gateways::http::HttpProblem;
use meridian_queries::history::stored;
use meridian_queries::trips::{Trip, logged_trips, stored_trips};
use meridian_shard::history::{DAY_MS, HistoryReader};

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
    let keys = stored::keys_of(&api.node, caller.regions(), &device, region.as_deref()).await?;
    let regions = caller.regions().clone();
    let is_wanted = move |its_region: &str| {
        regions.has(its_region) && region.as_deref().is_none_or(|region| region == its_region)
    };
    let mut trips: Vec<Trip> = if stored::is_ready(&api.node).await? {
        let of_each = move |history: &HistoryReader<'_>| {
            let of = |key: &String| stored_trips(history, key, since_ms..=until_ms, &is_wanted);
            keys.iter().flat_map(of).collect()
        };
        stored::read(&api.node, of_each).await?
    } else {
        let found = logged_trips(&api.node, device, since_ms, is_wanted).await?;
        let detail = "is too early: the answer would have too many events; choose a later time";
        found.ok_or_else(|| HttpProblem::invalid("since", detail))?
    };
    trips.sort_by_key(|trip| trip.start.ts);
    trips.retain(|trip| trip.start.ts <= until_ms && after < Some(trip.start.ts));
    let more = trips.len() > limit;
    trips.truncate(limit);
    let last = trips.last().filter(|_| more);
    let cursor = last.map(|last| last.start.ts.to_string());
    let mut page = Paged::new(trips, cursor);
    page.meta.log_since = Some(stored::complete_since_ms(&api.node).map(Long));
    Ok(Json(page))
}
