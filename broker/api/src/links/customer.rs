//! The only route that the token of a link opens. It is outside of `/api`, so that a reverse proxy
//! can offer it to the internet without the API.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use meridian_base::clock::wall_ms;
use meridian_fleet::links::{ending, stored};
use meridian_gateways::http::HttpProblem;
use meridian_queries::device_states;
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
    // A node without a leader would not learn that the link was revoked.
    if api.node.cluster.meta.group().status().leader.is_none() {
        return Err(HttpProblem::unavailable("try again later"));
    }
    let header = request.get(header::AUTHORIZATION);
    let credentials = header.and_then(|header| RequestCredentials::read(header.to_str().ok()?));
    let link = credentials.and_then(|given| stored::by_token(&api.node, &given.password));
    let link = link.filter(|link| {
        let tenant = api
            .node
            .broker
            .auth
            .cluster()
            .tenant_of_region(&link.region);
        wall_ms() < link.until_ms && tenant.is_none_or(|tenant| tenant.is_active())
    });
    let link = link.ok_or_else(|| {
        HttpProblem::not_found(
            "this link has ended, or is incomplete: ask its sender for a new one",
        )
    })?;
    let device = device_states::view(&api.node, &link.device_key).await;
    let device = device.map_err(|_| HttpProblem::unavailable("try again later"))?;
    let arrived =
        ending::arrival_ms(&api.node, &api.arrival_searches, &link, device.as_ref()).await;
    // The reason may name files of the node.
    let arrived = arrived.map_err(|_| HttpProblem::unavailable("try again later"))?;
    let shown = device.filter(|device| arrived.is_none() && link.regions.has(&device.region));
    let config = &api.page_servers.config;
    Ok(Json(CustomerView {
        label: link.label,
        until: link.until_ms,
        has_destination: link.fence.is_some(),
        arrived,
        position: shown.map(|device| CustomerPosition {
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
