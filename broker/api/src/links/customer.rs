//! The only route that the token of a link opens. It is outside of `/api`, so that a reverse proxy
//! can offer it to the internet without the API.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use meridian_fleet::links;
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::RequestCredentials;

/// All that a customer sees. It names no device, region, fence or user.
#[derive(Serialize, ToSchema)]
pub(crate) struct CustomerView {
    /// The title of the page.
    #[schema(required)]
    label: Option<String>,
    /// The end of the link, epoch milliseconds.
    until: i64,
    /// Whether the link also ends with an arrival.
    has_destination: bool,
    /// Time of the arrival, epoch milliseconds.
    #[schema(required)]
    arrived: Option<i64>,
    /// Absent after the arrival, and in a region that the creator of the link does not see.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    position: Option<CustomerPosition>,
    map: CustomerMap,
}

/// The last position of the vehicle.
#[derive(Serialize, ToSchema)]
struct CustomerPosition {
    /// Epoch milliseconds.
    ts: i64,
    lat: f64,
    lon: f64,
    #[schema(required)]
    course_deg: Option<f64>,
    is_parked: bool,
}

/// The map of the page, as `[dashboard]` has it.
#[derive(Serialize, ToSchema)]
struct CustomerMap {
    /// Whether the node serves `/map.pmtiles`.
    map: bool,
    #[schema(required)]
    tiles: Option<String>,
    #[schema(required)]
    tiles_credit: Option<String>,
    #[schema(required)]
    tiles_credit_url: Option<String>,
}

/// The vehicle of a link for a customer.
///
/// The request has the header `Authorization: Bearer` with the token of the link.
#[utoipa::path(
    get, path = "/track/vehicle", operation_id = "getCustomerView",
    responses(
        (status = 200, body = CustomerView, description = "The vehicle"),
        (status = 404, description = "The link has ended, was revoked, or has never existed"),
        (status = 503, description = "The node cannot tell whether the link has ended"),
    ),
)]
pub(crate) async fn view(
    State(api): ApiState,
    request: HeaderMap,
) -> Result<Json<CustomerView>, HttpProblem> {
    let header = request.get(header::AUTHORIZATION);
    let credentials = header.and_then(|header| RequestCredentials::read(header.to_str().ok()?));
    let token = credentials.as_ref().map(|given| &given.password[..]);
    let link = links::open(&api.node, &api.arrival_searches, token).await?;
    let config = &api.page_servers.config;
    Ok(Json(CustomerView {
        label: link.label,
        until: link.until_ms,
        has_destination: link.has_destination,
        arrived: link.arrived_ms,
        position: link.device.map(|device| CustomerPosition {
            ts: device.last.ts_ms,
            lat: device.last.at.lat_deg(),
            lon: device.last.at.lon_deg(),
            course_deg: device.last.course_deg,
            is_parked: device.stopped,
        }),
        map: CustomerMap {
            map: config.map.is_some(),
            tiles: config.tiles.clone(),
            tiles_credit: config.tiles_credit.clone(),
            tiles_credit_url: config.tiles_credit_url.clone(),
        },
    }))
}
