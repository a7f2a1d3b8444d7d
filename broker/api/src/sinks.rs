//! The API for sinks: status, pause, replay, test.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use meridian_sinks::{Place, ReplayError, ReplayRequest, ReplayStatus, SinkError};
use serde::Deserialize;
use serde_json::{Value, json};

use super::request::{self, Name, Parameters};
use super::{Api, Shared};
use meridian_gateways::http::{Problem, read_body};

/// Largest body of a request for a replay, bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

pub(super) async fn list(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read_known(&uri, &["limit", "cursor"])?;
    let sinks = api.sinks.status().into_iter();
    let entries = sinks.map(|sink| (sink.name.clone(), json!(sink)));
    request::page(&parameters, entries.collect())
}

pub(super) async fn pause(State(api): Shared, Name(name): Name) -> Result<StatusCode, Problem> {
    set_paused(&api, &name, true)
}

pub(super) async fn resume(State(api): Shared, Name(name): Name) -> Result<StatusCode, Problem> {
    set_paused(&api, &name, false)
}

fn set_paused(api: &Api, name: &str, paused: bool) -> Result<StatusCode, Problem> {
    match api.sinks.set_paused(name, paused) {
        Ok(true) => Ok(StatusCode::NO_CONTENT),
        Ok(false) => Err(no_such_sink(name)),
        Err(error) => Err(Problem::unavailable(format!(
            "could not save the change: {error}"
        ))),
    }
}

/// The body of `POST sinks/{name}/replay`: the two ends are offsets, or times in RFC 3339.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Replay {
    from: Value,
    #[serde(default)]
    to: Value,
    shard: Option<String>,
    #[serde(default)]
    held_only: bool,
}

pub(super) async fn replay(
    State(api): Shared,
    Name(name): Name,
    body: Body,
) -> Result<(StatusCode, Json<ReplayStatus>), Problem> {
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
    let asked = asked.map_err(|error| Problem::unavailable(error.to_string()))?;
    match asked.ok_or_else(|| no_such_sink(&name))? {
        Ok(status) => Ok((StatusCode::ACCEPTED, Json(status))),
        Err(error) => Err(refused(&error)),
    }
}

fn refused(error: &ReplayError) -> Problem {
    let reason = error.to_string();
    match error {
        ReplayError::NotHeld { .. } => Problem::invalid("/from", reason),
        ReplayError::Empty => Problem::invalid("/to", reason),
        ReplayError::NoSuchShard(_) => Problem::invalid("/shard", reason),
        ReplayError::UnderWay => Problem::conflict(reason),
    }
}

fn place(field: &str, value: &Value) -> Result<Place, Problem> {
    let place = match value {
        Value::Number(offset) => offset.as_u64().map(Place::Offset),
        Value::String(text) => request::rfc3339_ms(text).map(Place::TimeMs),
        _ => None,
    };
    let detail =
        "must be an offset, such as 1200, or an RFC 3339 time, such as \"2026-11-24T08:00:00Z\"";
    place.ok_or_else(|| Problem::invalid(field, detail))
}

pub(super) async fn stop_replay(
    State(api): Shared,
    Name(name): Name,
) -> Result<StatusCode, Problem> {
    match api.sinks.stop_replay(&name) {
        Some(true) => Ok(StatusCode::NO_CONTENT),
        Some(false) => Err(Problem::not_found(format!(
            "sink {name} has no running replay"
        ))),
        None => Err(no_such_sink(&name)),
    }
}

/// Answers 200 for every result of the test: an unreachable destination is no failure of the
/// request.
pub(super) async fn test(State(api): Shared, Name(name): Name) -> Result<Json<Value>, Problem> {
    let tested = api.sinks.test(&name).await;
    let (result, message) = match tested.ok_or_else(|| no_such_sink(&name))? {
        Ok(message) => ("fine", message),
        Err(SinkError::Retry(message)) => ("retry", message),
        Err(SinkError::Blocked(message)) => ("blocked", message),
    };
    Ok(Json(json!({ "result": result, "said": message })))
}

fn no_such_sink(name: &str) -> Problem {
    Problem::not_found(format!("there is no sink {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_an_offset_or_a_time() {
        let read = |value: Value| place("/from", &value).ok();
        assert_eq!(read(json!(1200)), Some(Place::Offset(1200)));
        let ms = 1_764_000_000_123;
        for time in ["2025-11-24T16:00:00.123Z", "2025-11-24 16:00:00.123"] {
            assert_eq!(read(json!(time)), Some(Place::TimeMs(ms)), "{time}");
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
