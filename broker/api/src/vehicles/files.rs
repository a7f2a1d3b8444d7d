//! The routes that import and export all vehicles as a file.

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use meridian_fleet::vehicles::doubts::ROW_DOUBTS;
use meridian_fleet::vehicles::file_rows::VEHICLE_FILE;
use meridian_fleet::vehicles::import::{ImportedVehicles, plan_import};
use meridian_fleet::vehicles::{VehicleError, read};
use meridian_gateways::http::HttpProblem;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::body_budget::{charge, memory_of_records};
use crate::http::request::Parameters;
use crate::http::table_file::{self, TableBytes, TableParameters, refusal};

/// Add or change the vehicles of a CSV or XLSX file, or change nothing.
///
/// The file needs the column `device`. Other vehicles stay, and so do the fields for which the file
/// has no column. With status 422, `detail` has one line for each mistake, and `mistakes` has the
/// same for programs: `line`, `column`, `value` and `code`. A doubt counts as a mistake, and names
/// the parameter that settles it. In `skip`, `keep` and `correct`, the codes `no_vehicle`,
/// `lost_zeros` and `similar_group` stand for all lines with that doubt. The body may have 32 MiB.
#[utoipa::path(
    post, path = "/api/v1/vehicles", operation_id = "importVehicles",
    params(
        TableParameters,
        ("keep" = Option<String>, Query, description = "Lines in doubt to import as they are"),
        ("correct" = Option<String>, Query,
            description = "Lines in doubt that get the known device or group"),
    ),
    // Generators of clients know no body of the type `text/csv`. The route takes any type.
    request_body(content = inline(TableBytes), content_type = "application/octet-stream"),
    responses(
        (status = 200, body = ImportedVehicles, description = "The vehicles are stored"),
        (status = 503),
    ),
)]
pub(crate) async fn import(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    let (body, _share) = table_file::read(body, caller.scope()).await?;
    let choices = table_file::choices(&parameters, &VEHICLE_FILE, &ROW_DOUBTS)?;
    let is_trial = parameters.boolean("dry_run")? == Some(true);
    let planned = match plan_import(&api.node, caller.scope(), body, choices, is_trial).await {
        Err(VehicleError::Mistakes(mistakes)) => return Ok(refusal(mistakes)),
        planned => planned?,
    };
    let _room = charge(caller.scope(), memory_of_records(planned.changes()))?;
    let result = planned.store(&api.node, caller.scope()).await?;
    let object = AuditedObject(format!(
        "{} added, {} changed",
        result.added, result.changed
    ));
    Ok((Extension(object), Json(result)).into_response())
}

/// All vehicles as a CSV file, by device.
#[utoipa::path(
    get, path = "/api/v1/vehicles.csv", operation_id = "exportVehicles",
    params(
        ("separator" = Option<String>, Query,
            description = "`comma`, the default, or `semicolon`"),
    ),
    responses(
        (status = 200, body = String, content_type = "text/csv", description = "The file"),
        (status = 503),
    ),
)]
pub(crate) async fn export(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Response, HttpProblem> {
    let separator = match parameters.get("separator") {
        None | Some("comma") => b',',
        Some("semicolon") => b';',
        Some(_) => {
            return Err(HttpProblem::invalid(
                "separator",
                "must be comma or semicolon",
            ));
        }
    };
    let file = read::export(&api.node, caller.scope(), separator).await?;
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
        (
            header::CONTENT_DISPOSITION,
            "attachment; filename=\"vehicles.csv\"",
        ),
    ];
    Ok((headers, file).into_response())
}
