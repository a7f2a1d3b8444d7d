//! The body, the parameters and the refusal of the routes that import a CSV or XLSX file.

use axum::body::{Body, Bytes};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use meridian_auth::Scope;
use meridian_fleet::spreadsheet::{FileChoices, FileKind, LineMistake, SHOWN_MISTAKES_MAX};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_raft::long_copy;
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::request::Parameters;
use crate::http::body_budget::{BodyShare, charge};

/// Largest file, bytes.
const FILE_BYTES_MAX: usize = 32 << 20;
/// The most memory that a row needs beside its text: as a user, or with a group of its own.
const ROW_BYTES: usize = 320;
/// The memory for the rows of any file. The size of a workbook does not tell their number.
const ROWS_BYTES_MAX: usize = 120 << 20;

/// Reads a file, and takes room for its rows until the share is dropped.
pub(crate) async fn read(body: Body, scope: &Scope) -> Result<(Bytes, BodyShare), HttpProblem> {
    let file = read_body(body, FILE_BYTES_MAX).await?;
    let count = |end: u8| file.iter().filter(|byte| **byte == end).count();
    let lines = || count(b'\n').max(count(b'\r'));
    let share = charge(
        scope,
        match file.starts_with(b"PK\x03\x04") {
            true => ROWS_BYTES_MAX,
            false => ROWS_BYTES_MAX.min(ROW_BYTES * long_copy(file.len(), lines)),
        },
    )?;
    Ok((file, share))
}

/// A CSV or XLSX file.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the body")]
pub(crate) struct TableBytes(Vec<u8>);

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameters")]
pub(crate) struct TableParameters {
    /// Change nothing, and return `preview`. The mistakes of the file are then a part of `preview`.
    dry_run: Option<bool>,
    /// The encoding of a CSV file without a byte order mark, such as `windows-1250`.
    encoding: Option<String>,
    /// The name of the sheet in a workbook.
    sheet: Option<String>,
    /// The line with the titles of the columns; 0 if there is none.
    header: Option<u32>,
    /// The meaning of each column from the left, with commas between them. `-` ignores a column.
    columns: Option<String>,
    /// The lines to leave out, with commas between them.
    skip: Option<String>,
}

pub(crate) fn choices(
    parameters: &Parameters,
    kind: &FileKind,
    doubts: &[&str],
) -> Result<FileChoices, HttpProblem> {
    FileChoices::read(kind, doubts, |name| parameters.get(name))
        .map_err(|wrong| HttpProblem::invalid(wrong.parameter, wrong.to_string()))
}

/// A problem document with the mistakes of a file, by line.
pub(crate) fn refusal(mut mistakes: Vec<LineMistake>) -> Response {
    let count = mistakes.len();
    mistakes.sort_by_key(|mistake| mistake.line);
    mistakes.truncate(SHOWN_MISTAKES_MAX);
    let mut lines = vec!["nothing was imported: correct these lines, and import again".to_owned()];
    lines.extend(mistakes.iter().map(|mistake| mistake.detail.clone()));
    lines.extend(
        (count > SHOWN_MISTAKES_MAX).then(|| format!("and {} more", count - SHOWN_MISTAKES_MAX)),
    );
    let problem = HttpProblem::invalid("/", lines.join("\n"));
    let mut document = problem.to_json();
    document["mistakes"] = json!(mistakes);
    document["mistake_count"] = json!(count);
    let kind = [(header::CONTENT_TYPE, "application/problem+json")];
    (problem.status(), kind, document.to_string()).into_response()
}
