//! Tells the caller which shards an answer lacks.
//!
//! `guard ─► **missing shards** ─► handler`. A question is answered from the other shards. A change
//! is refused if it needs the missing one.

use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_queries::gaps;
use meridian_queries::questions::QueryFailure;

const MISSING_SHARDS: &str = "meridian-missing-shards";
/// The routes with other methods than GET that are right without a shard.
const WITH_GAPS: [&str; 3] = [
    "/api/v1/graphql",
    "/api/v1/alerts/acknowledged",
    "/api/v1/alerts/{event_id}/acknowledged",
];

/// Runs the handler for a caller that sees `regions`.
pub(crate) async fn run(regions: &VisibleRegions, request: Request, next: Next) -> Response {
    let path = request.extensions().get::<MatchedPath>();
    let accepts_gaps = matches!(*request.method(), Method::GET | Method::HEAD)
        || path.is_some_and(|path| WITH_GAPS.contains(&path.as_str()));
    if !accepts_gaps {
        return gaps::refuse(regions, next.run(request)).await;
    }
    let (mut response, missing) = gaps::accept(regions, next.run(request)).await;
    let Some(shard) = missing.first().cloned() else {
        return response;
    };
    // The object may be in that shard, and a client takes 404 as final.
    if response.status() == StatusCode::NOT_FOUND {
        response = HttpProblem::from(QueryFailure::Missing { shard }).into_response();
    }
    let names = missing.join(", ").replace(char::is_control, "?");
    let names = HeaderValue::from_bytes(names.as_bytes()).expect("it has no control character");
    response.headers_mut().insert(MISSING_SHARDS, names);
    response
}
