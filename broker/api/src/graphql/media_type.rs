//! The media type and the status of an answer, as the draft "GraphQL over HTTP" has them.

use axum::Json;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde_json::json;

use crate::http::accept::weight;

/// The media type whose status tells whether the request was executed.
const GRAPHQL_RESPONSE: &str = "application/graphql-response+json";

/// The answer with `result` for a request with these headers. Clients that do not ask for
/// [`GRAPHQL_RESPONSE`] get `application/json`, always with 200.
pub(super) fn respond(request: &HeaderMap, result: async_graphql::Response) -> Response {
    let asked = weight(request, GRAPHQL_RESPONSE);
    if asked <= 0.0 || asked < weight(request, "application/json") {
        return Json(result).into_response();
    }
    let kind = [(
        header::CONTENT_TYPE,
        format!("{GRAPHQL_RESPONSE}; charset=utf-8"),
    )];
    // An error of a field has its path. It can make all data null, too.
    let is_executed = result.data != async_graphql::Value::Null
        || result.errors.iter().any(|error| !error.path.is_empty());
    if is_executed {
        return (kind, Json(result)).into_response();
    }
    let errors = Json(json!({ "errors": result.errors }));
    (StatusCode::BAD_REQUEST, kind, errors).into_response()
}
