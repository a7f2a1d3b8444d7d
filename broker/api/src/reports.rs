//! The route of the rows of a report.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use meridian_base::runtime;
use meridian_fleet::reports::{
    FleetReport, ListedVehicles, ReportDays, ReportJson, ReportKind, ReportQuery, ReportVehicles,
};
use meridian_gateways::http::HttpProblem;
use meridian_queries::fences;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::devices::without_internals;
use crate::http::request::{Name, WithDevices};

/// The rows of a report about whole days.
///
/// A report that has more than 200,000 rows or alerts, or takes more than 45 s, is refused with
/// 422 and the field `from`.
#[utoipa::path(
    get, path = "/api/v1/reports/{kind}", operation_id = "getReport",
    params(
        ("kind" = ReportKind, Path, description = "The content of the report"),
        ("from" = Option<String>, Query,
            description = "The first day, such as `2026-12-25`. Default: the last day"),
        ("to" = Option<String>, Query, description = "The last day. Default: today"),
        ("time_zone" = Option<String>, Query,
            description = "Time zone of the days, such as `Europe/Helsinki`. Default: `UTC`"),
        ("device" = Option<Vec<String>>, Query,
            description = "Only these devices, each as `ID` or `REGION/ID`"),
        ("same_vehicle" = Option<bool>, Query,
            description = "Each `device` stands for its present vehicle, with the other devices \
            that this vehicle has had"),
        ("group" = Option<String>, Query, description = "Only the times in this group"),
        ("driver" = Option<String>, Query, description = "Only the times of this driver"),
        ("fence" = Option<String>, Query, description = "Only the rows of the fence with this id"),
    ),
    responses((status = 200, body = FleetReport, description = "All rows"), (status = 503)),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(kind): Name,
    WithDevices {
        parameters,
        devices,
    }: WithDevices,
) -> Result<Response, HttpProblem> {
    let (node, scope) = (&api.node, caller.scope());
    let [from, to, zone] = ["from", "to", "time_zone"].map(|name| parameters.get(name));
    let query = ReportQuery {
        kind: ReportKind::read(&kind)?,
        days: ReportDays::read(from, to, zone, runtime::wall_ms())?,
        vehicles: ReportVehicles::Listed(ListedVehicles {
            devices: &devices,
            same_vehicle: parameters.boolean("same_vehicle")?.unwrap_or(false),
            group: parameters.get("group"),
            driver: parameters.get("driver"),
        }),
        fence: (parameters.get("fence")).map(|id| fences::whole_id(node, scope, id)),
    };
    let report = ReportJson::calculate(node, scope, &api.report_turns, query).await;
    let report = report.map_err(|error| without_internals(&caller, error.into()))?;
    let headers = [(header::CONTENT_TYPE, "application/json")];
    Ok((headers, Bytes::from_owner(report)).into_response())
}
