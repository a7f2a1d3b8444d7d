//! `POST backup/give-up` gives up the lost objects of a day in the archive of the history.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_shard::history::DAY_MS;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::BODY_BYTES_MAX;
use crate::ApiState;
use crate::http::request;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ArchivedDay {
    shard: String,
    /// In UTC.
    #[schema(format = Date)]
    day: String,
    /// That of the previous answer.
    cursor: Option<String>,
    /// Only name the lost objects.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct LostObjects {
    /// Their paths below `history/`.
    objects: Vec<String>,
    /// The number of devices whose positions they had.
    devices: usize,
    /// Repeat the request with this cursor until it is null.
    #[schema(required)]
    cursor: Option<String>,
}

/// Read the next objects of an archived day, and give up those that are damaged or missing.
#[utoipa::path(
    post, path = "/api/v1/backup/give-up", operation_id = "giveUpArchivedDay",
    request_body = ArchivedDay,
    responses(
        (status = 200, body = LostObjects, description = "The lost objects"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn give_up(
    State(api): ApiState,
    body: Body,
) -> Result<Json<LostObjects>, HttpProblem> {
    let asked: ArchivedDay = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    let begins_ms = request::rfc3339_ms(&format!("{}T00:00:00Z", asked.day))
        .ok_or_else(|| HttpProblem::invalid("/day", "must be a date, such as 2026-01-02"))?;
    let schedule = api.schedule.as_ref().ok_or_else(|| {
        HttpProblem::not_found("this node has no archive: set backup.path, or ask another node")
    })?;
    let day = (asked.shard.as_str(), begins_ms / DAY_MS);
    let from = asked.cursor.unwrap_or_default();
    let lost = meridian_backup::give_up(&api.node, &schedule.options, day, from, asked.dry_run);
    let lost = lost.await?;
    Ok(Json(LostObjects {
        objects: lost.objects,
        devices: lost.devices,
        cursor: lost.next_device,
    }))
}
