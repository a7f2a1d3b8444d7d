//! `POST backup` sends the data of the cluster, `PUT backup` notes that they were stored, and `GET
//! backup` shows the schedule.

pub(crate) mod archive;

use std::convert::Infallible;
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::{StreamExt as _, stream};
use meridian_backup::{AuthPaths, KnownDays, LastBackup, time_text};
use meridian_base::clock::wall_ms;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ApiState;
use crate::http::request;

/// How far the clock of the client may be ahead.
const CLOCK_DIFFERENCE_MAX_MS: i64 = 60_000;
/// Largest body of a request without its known days, bytes.
const BODY_BYTES_MAX: usize = 4096;

/// The body of `POST backup`.
#[derive(Debug, Default, Deserialize, ToSchema)]
struct WantedBackup {
    /// Identifies the days of the history that the last backup has. They are not sent again.
    #[schema(pattern = "^([0-9a-f]{16})*$")]
    known_days: Option<String>,
}

/// Send the data of the cluster, for `meridian backup create`.
#[utoipa::path(
    post, path = "/api/v1/backup", operation_id = "createBackup",
    request_body = Option<WantedBackup>,
    responses(
        (status = 200, content_type = "application/octet-stream",
            description = "A stream that `meridian backup create` reads; it is complete only with \
            its last part"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn create(State(api): ApiState, body: Body) -> Result<Response, HttpProblem> {
    let body = read_body(body, KnownDays::TEXT_BYTES_MAX + BODY_BYTES_MAX).await?;
    let wanted = match body.is_empty() {
        true => WantedBackup::default(),
        false => request::object(&body)?,
    };
    let wrong = || HttpProblem::invalid("/known_days", "must have 16 hexadecimal digits a day");
    let known = wanted
        .known_days
        .map(|text| KnownDays::parse(&text).ok_or_else(wrong));
    let paths = AuthPaths {
        users: api.users_file.clone(),
        acl: api.acl_file.clone(),
    };
    let mut ready = meridian_backup::export(&api.node, paths, known.transpose()?).await?;
    let frames = stream::poll_fn(move |context| ready.poll_recv(context));
    let body = Body::from_stream(frames.map(Ok::<Bytes, Infallible>));
    let kind = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((kind, body).into_response())
}

/// The body of `PUT backup`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct StoredBackup {
    /// Time of the data in the backup.
    #[schema(format = DateTime)]
    taken_at: String,
}

/// Note that a backup was stored completely, for the metric `meridian_backup_age_seconds`.
#[utoipa::path(
    put, path = "/api/v1/backup", operation_id = "noteBackup",
    request_body = StoredBackup,
    responses((status = 204, description = "The time was noted"), (status = 503)),
)]
pub(crate) async fn stored(State(api): ApiState, body: Body) -> Result<StatusCode, HttpProblem> {
    let body = read_body(body, BODY_BYTES_MAX).await?;
    let stored: StoredBackup = request::object(&body)?;
    let taken_ms = request::rfc3339_ms(&stored.taken_at)
        .filter(|taken_ms| *taken_ms <= wall_ms() + CLOCK_DIFFERENCE_MAX_MS);
    let taken_s = taken_ms.and_then(|taken_ms| u64::try_from(taken_ms / 1000).ok());
    let taken_s = taken_s.ok_or_else(|| {
        HttpProblem::invalid(
            "/taken_at",
            "must be an RFC 3339 time that is not in the future",
        )
    })?;
    let noted = meridian_backup::note(&api.node, taken_s).await;
    noted.map_err(|refusal| HttpProblem::unavailable(refusal.to_string()))?;
    Ok(StatusCode::NO_CONTENT)
}

/// The schedule in the configuration of this node, and the backups that the cluster knows.
#[derive(Serialize, ToSchema)]
pub(crate) struct BackupStatus {
    /// Null if the configuration has no schedule.
    #[schema(required)]
    schedule: Option<BackupPlan>,
    /// Time of the data in the last complete backup.
    #[schema(required, format = DateTime)]
    last_at: Option<String>,
    /// When the next backup is due.
    #[schema(required, format = DateTime)]
    next_at: Option<String>,
    /// The node that makes the backups now.
    #[schema(required, value_type = Option<u64>)]
    leader: Option<NodeId>,
    /// The last error of this node, until a backup of it succeeds.
    #[schema(required)]
    failure: Option<String>,
    /// Name of the last scheduled backup of this cluster.
    #[schema(required)]
    last_scheduled: Option<String>,
    /// When the schedule last read a whole backup.
    #[schema(required, format = DateTime)]
    verified_at: Option<String>,
    /// How this node sends the log of the shards that it leads; null without such a copy.
    #[schema(required)]
    log: Option<BackupLogStatus>,
}

#[derive(Serialize, ToSchema)]
struct BackupPlan {
    /// Folder of the backups.
    place: String,
    every_s: u64,
    keep_s: u64,
    encrypted: bool,
}

#[derive(Serialize, ToSchema)]
struct BackupLogStatus {
    every_s: u64,
    /// How long the oldest entry has waited to be sent.
    lag_s: u64,
    /// When this node last sent entries.
    #[schema(required, format = DateTime)]
    sent_at: Option<String>,
    /// The last error, until entries are sent again.
    #[schema(required)]
    failure: Option<String>,
}

/// Show the schedule of the backups, and the time of the last one.
#[utoipa::path(
    get, path = "/api/v1/backup", operation_id = "getBackupSchedule",
    responses((status = 200, body = BackupStatus, description = "The schedule")),
)]
pub(crate) async fn schedule(State(api): ApiState) -> Json<BackupStatus> {
    let last = meridian_backup::last_s(&api.node).map(Duration::from_secs);
    let at = |since: Duration| {
        let time = UNIX_EPOCH.checked_add(since)?;
        Some(humantime::format_rfc3339_seconds(time).to_string())
    };
    let schedule = api.schedule.as_ref();
    let shown = schedule.map(|schedule| {
        let options = &schedule.options;
        BackupPlan {
            place: options.place.to_string(),
            every_s: options.every.as_secs(),
            keep_s: options.keep.as_secs(),
            encrypted: options.key_file.is_some(),
        }
    });
    let scheduled_at = meridian_backup::last_scheduled_s(&api.node).map(Duration::from_secs);
    let next = schedule.and_then(|schedule| scheduled_at?.checked_add(schedule.options.every));
    let log = schedule.and_then(|schedule| {
        let (every, sending) = (schedule.options.log_every?, schedule.sending());
        Some(BackupLogStatus {
            every_s: every.as_secs(),
            lag_s: sending.lag().as_secs(),
            sent_at: sending.sent_ms.map(time_text),
            failure: sending.failure.clone(),
        })
    });
    let scheduled = LastBackup::read(&api.node);
    let verified = scheduled.as_ref().and_then(|last| last.verified_s);
    // Another node has continued since the failure of this one.
    let group = api.node.cluster.meta.group();
    let schedule = schedule.filter(|_| group.is_leader());
    let failure = schedule.and_then(|schedule| schedule.failure());
    Json(BackupStatus {
        schedule: shown,
        last_at: last.and_then(at),
        next_at: next.and_then(at),
        leader: group.status().leader,
        failure,
        last_scheduled: scheduled.map(|last| last.name),
        verified_at: verified.map(Duration::from_secs).and_then(at),
        log,
    })
}

/// The age of the data in the last complete backup.
pub(crate) fn age(node: &Node) -> Option<Duration> {
    let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
    let age_s = now_s.saturating_sub(meridian_backup::last_s(node)?);
    Some(Duration::from_secs(age_s))
}
