//! The routes that import and export all vehicles as CSV.

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use meridian_fleet::vehicles::csv_file::LineMistake;
use meridian_fleet::vehicles::import::{ImportedVehicles, import_file};
use meridian_fleet::vehicles::{VehicleError, read};
use meridian_gateways::http::{HttpProblem, read_body};
use serde_json::json;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::request::Parameters;

/// Largest file, bytes.
const FILE_BYTES_MAX: usize = 32 << 20;
/// Mistakes that one answer names.
const MISTAKES_MAX: usize = 1000;

/// A CSV file in UTF-8, UTF-16 or Windows-1252.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the body")]
struct CsvBytes(Vec<u8>);

/// Add or change the vehicles of a CSV file, or change nothing.
///
/// The file needs the column `device`. Other vehicles stay, and so do the fields for which the file
/// has no column. With status 422, `detail` has one line for each mistake, and `mistakes` has the
/// same for programs: `line`, `column`, `value` and `code`. The body may have 32 MiB.
#[utoipa::path(
    post, path = "/api/v1/vehicles", operation_id = "importVehicles",
    // Generators of clients know no body of the type `text/csv`. The route takes any type.
    request_body(content = inline(CsvBytes), content_type = "application/octet-stream"),
    responses(
        (status = 200, body = ImportedVehicles, description = "The vehicles are stored"),
        (status = 503),
    ),
)]
pub(crate) async fn import(
    State(api): ApiState,
    caller: Caller,
    _refuses_all: Parameters,
    body: Body,
) -> Result<Response, HttpProblem> {
    let body = read_body(body, FILE_BYTES_MAX).await?;
    let result = match import_file(&api.node, caller.scope(), body).await {
        Err(VehicleError::Mistakes(mistakes)) => return Ok(refusal(mistakes)),
        imported => imported?,
    };
    let object = AuditedObject(format!(
        "{} added, {} changed",
        result.added, result.changed
    ));
    Ok((Extension(object), Json(result)).into_response())
}

/// A problem document with the mistakes of a file, by line.
fn refusal(mut mistakes: Vec<LineMistake>) -> Response {
    let count = mistakes.len();
    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes.truncate(MISTAKES_MAX);
    let mut lines = vec!["nothing was imported: correct these lines, and import again".to_owned()];
    lines.extend(mistakes.iter().map(LineMistake::in_words));
    lines.extend((count > MISTAKES_MAX).then(|| format!("and {} more", count - MISTAKES_MAX)));
    let problem = HttpProblem::invalid("/", lines.join("\n"));
    let mut document = problem.to_json();
    document["mistakes"] = json!(mistakes);
    document["mistake_count"] = json!(count);
    let kind = [(header::CONTENT_TYPE, "application/problem+json")];
    (problem.status(), kind, document.to_string()).into_response()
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
