//! The API for sinks: status, pause, replay, test.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_sinks::{
    ReplayBound, ReplayError, ReplayRequest, ReplayStatus, SinkError, SinkStatus,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
#[cfg(test)]
use utoipa::openapi::{KnownFormat, ObjectBuilder, OneOfBuilder, SchemaFormat, Type};

use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Lenient, Name};
use crate::http::shared_parameters::Paging;
use crate::{Api, ApiState};

/// Largest body of a request for a replay, bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

type SinkPage = Paged<SinkStatus>;

/// The sinks with their state and lag, by name.
#[utoipa::path(
    get, path = "/api/v1/sinks", operation_id = "listSinks",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = SinkPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    Lenient(parameters): Lenient,
) -> Result<Json<SinkPage>, HttpProblem> {
    let sinks = api.sinks.status().into_iter();
    let entries = sinks.map(|sink| (sink.name.clone(), sink));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Pause a sink: it stops reading events.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/pause", operation_id = "pauseSink",
    params(("name" = String, Path, description = "Name of the sink")),
    responses((status = 204, description = "The sink is paused"), (status = 404), (status = 503)),
)]
pub(crate) async fn pause(
    State(api): ApiState,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    set_paused(&api, &name, true)
}

/// Resume a paused sink, or let a failed sink try again at once.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/resume", operation_id = "resumeSink",
    params(("name" = String, Path, description = "Name of the sink")),
    responses((status = 204, description = "The sink continues"), (status = 404), (status = 503)),
)]
pub(crate) async fn resume(
    State(api): ApiState,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    set_paused(&api, &name, false)
}

fn set_paused(api: &Api, name: &str, paused: bool) -> Result<StatusCode, HttpProblem> {
    match api.sinks.set_paused(name, paused) {
        Ok(true) => Ok(StatusCode::NO_CONTENT),
        Ok(false) => Err(no_such_sink(name)),
        Err(error) => Err(HttpProblem::unavailable(format!(
            "could not save the change: {error}"
        ))),
    }
}

/// The events to write again.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Replay {
    #[schema(schema_with = offset_or_time)]
    from: Value,
    #[serde(default)]
    #[schema(schema_with = offset_or_time)]
    to: Value,
    /// Only this shard.
    shard: Option<String>,
    /// If older events were already deleted, begin with the oldest one in the event log.
    #[serde(default)]
    held_only: bool,
}

#[cfg(test)]
fn offset_or_time() -> OneOfBuilder {
    let offset = ObjectBuilder::new().schema_type(Type::Integer);
    let time = ObjectBuilder::new().schema_type(Type::String);
    let time = time.format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)));
    let description =
        "An offset in each shard's event log, or the time at which an event was logged.";
    let either = OneOfBuilder::new().description(Some(description));
    either.item(offset.minimum(Some(0))).item(time)
}

/// Write events again that the sink has already written, for the shards that it writes on this
/// node.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/replay", operation_id = "replaySink",
    params(("name" = String, Path, description = "Name of the sink")),
    request_body = Replay,
    responses(
        (status = 202, body = ReplayStatus, description = "The replay begins"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn replay(
    State(api): ApiState,
    Name(name): Name,
    body: Body,
) -> Result<(StatusCode, Json<ReplayStatus>), HttpProblem> {
    let body = read_body(body, BODY_BYTES_MAX).await?;
    let wanted: Replay = request::object(&body)?;
    let to = match &wanted.to {
        Value::Null => None,
        to => Some(place("/to", to)?),
    };
    let wanted = ReplayRequest {
        from: place("/from", &wanted.from)?,
        to,
        shard: wanted.shard,
        held_only: wanted.held_only,
    };
    let asked = {
        let name = name.clone();
        // To find a time, the logs are searched, which may block on the disk.
        tokio::task::spawn_blocking(move || api.sinks.replay(&name, &wanted)).await
    };
    let asked = asked.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    match asked.ok_or_else(|| no_such_sink(&name))? {
        Ok(status) => Ok((StatusCode::ACCEPTED, Json(status))),
        Err(error) => Err(refused(&error)),
    }
}

fn refused(error: &ReplayError) -> HttpProblem {
    let reason = error.to_string();
    match error {
        ReplayError::NotHeld { .. } => HttpProblem::invalid("/from", reason),
        ReplayError::Empty => HttpProblem::invalid("/to", reason),
        ReplayError::NoSuchShard(_) => HttpProblem::invalid("/shard", reason),
        ReplayError::UnderWay => HttpProblem::conflict(reason),
    }
}

fn place(field: &str, value: &Value) -> Result<ReplayBound, HttpProblem> {
    let place = match value {
        Value::Number(offset) => offset.as_u64().map(ReplayBound::Offset),
        Value::String(text) => request::rfc3339_ms(text).map(ReplayBound::TimeMs),
        _ => None,
    };
    let detail =
        "must be an offset, such as 1200, or an RFC 3339 time, such as \"2026-11-24T08:00:00Z\"";
    place.ok_or_else(|| HttpProblem::invalid(field, detail))
}

/// Stop the running replay.
#[utoipa::path(
    delete, path = "/api/v1/sinks/{name}/replay", operation_id = "stopReplay",
    params(("name" = String, Path, description = "Name of the sink")),
    responses((status = 204, description = "The replay was stopped"), (status = 404)),
)]
pub(crate) async fn stop_replay(
    State(api): ApiState,
    Name(name): Name,
) -> Result<StatusCode, HttpProblem> {
    match api.sinks.stop_replay(&name) {
        Some(true) => Ok(StatusCode::NO_CONTENT),
        Some(false) => Err(HttpProblem::not_found(format!(
            "sink {name} has no running replay"
        ))),
        None => Err(no_such_sink(&name)),
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct SinkTest {
    pub result: SinkTestResult,
    pub said: String,
}

/// `retry`: the destination does not answer. `blocked`: an operator must correct something.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SinkTestResult {
    Fine,
    Retry,
    Blocked,
}

/// Test the connection to the destination of a sink, without writing an event.
///
/// The status is 200 for every result: an unreachable destination is no failure of the request.
#[utoipa::path(
    post, path = "/api/v1/sinks/{name}/test", operation_id = "testSink",
    params(("name" = String, Path, description = "Name of the sink")),
    responses((status = 200, body = SinkTest, description = "The result"), (status = 404)),
)]
pub(crate) async fn test(
    State(api): ApiState,
    Name(name): Name,
) -> Result<Json<SinkTest>, HttpProblem> {
    let tested = api.sinks.test(&name).await;
    let (result, said) = match tested.ok_or_else(|| no_such_sink(&name))? {
        Ok(message) => (SinkTestResult::Fine, message),
        Err(SinkError::Retry(message)) => (SinkTestResult::Retry, message),
        Err(SinkError::Blocked(message)) => (SinkTestResult::Blocked, message),
    };
    Ok(Json(SinkTest { result, said }))
}

fn no_such_sink(name: &str) -> HttpProblem {
    HttpProblem::not_found(format!("there is no sink {name}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_place_is_an_offset_or_a_time() {
        let read = |value: Value| place("/from", &value).ok();
        assert_eq!(read(json!(1200)), Some(ReplayBound::Offset(1200)));
        let ms = 1_764_000_000_123;
        for time in ["2025-11-24T16:00:00.123Z", "2025-11-24 16:00:00.123"] {
            assert_eq!(read(json!(time)), Some(ReplayBound::TimeMs(ms)), "{time}");
        }
        for wrong in [
            json!(-1),
            json!(1.5),
            json!("yesterday"),
            json!("1200"),
            json!("1890-01-01T00:00:00Z"),
            json!(null),
            json!([1]),
        ] {
            assert_eq!(read(wrong.clone()), None, "{wrong}");
        }
    }
}
