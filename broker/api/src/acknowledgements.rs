//! The routes that acknowledge alerts; see [`meridian_fleet::acknowledgements`].

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_fleet::acknowledgements::{self, Acknowledgement, acknowledge, reopen};
use meridian_gateways::http::{HttpProblem, read_body};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::history::schemas::Acknowledged;
use crate::http::answer::{Long, Paged};
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Alerts of one request, and its size.
const IDS_MAX: usize = 1000;
const BODY_BYTES_MAX: usize = 256 << 10;

/// An acknowledgement, with the id of its alert.
#[derive(Serialize, ToSchema)]
pub(crate) struct AcknowledgedAlert {
    event_id: String,
    #[serde(flatten)]
    acknowledged: Acknowledged,
}

type AcknowledgedPage = Paged<AcknowledgedAlert>;

/// The member `acknowledged` of an alert.
pub(crate) fn shown(acknowledgement: &Acknowledgement) -> Acknowledged {
    Acknowledged {
        by: acknowledgement.by.clone(),
        at_ms: Long(acknowledgement.at_ms),
    }
}

fn entry(acknowledgement: &Acknowledgement) -> AcknowledgedAlert {
    AcknowledgedAlert {
        event_id: acknowledgement.event_id.clone(),
        acknowledged: shown(acknowledgement),
    }
}

/// The place in the order of the acknowledgements. Times have 13 digits until the year 2286, so
/// these texts have the order of the times.
fn place_in_list(acknowledgement: &Acknowledgement) -> String {
    format!("{:013}:{}", acknowledgement.at_ms, acknowledgement.event_id)
}

/// The ids of the acknowledged alerts, for programs that know the alerts.
#[utoipa::path(
    get, path = "/api/v1/alerts/acknowledged", operation_id = "listAcknowledgedAlerts",
    params(
        ("since" = Option<String>, Query,
            description = "Only alerts of this time or later: epoch milliseconds or seconds, or \
            RFC 3339"),
        Paging<LIMIT_MAX>,
    ),
    responses(
        (status = 200, body = AcknowledgedPage,
            description = "One page, in the order of the acknowledgements"),
    ),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AcknowledgedPage>, HttpProblem> {
    let since_ms = parameters.since()?;
    let mut found = acknowledgements::list(&api.node, caller.scope());
    found.retain(|one| one.ts >= since_ms);
    let entries = found.iter().map(|one| (place_in_list(one), entry(one)));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Acknowledge an alert for all users. The first acknowledgement counts.
#[utoipa::path(
    put, path = "/api/v1/alerts/{event_id}/acknowledged", operation_id = "acknowledgeAlert",
    params(("event_id" = String, Path, description = "`event_id` of the alert")),
    responses(
        (status = 200, body = Acknowledged,
            description = "The acknowledgement, which may be an earlier one"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<Acknowledged>, HttpProblem> {
    let mut done = acknowledge(&api.node, caller.scope(), [id.clone()].into()).await?;
    let done = done.pop().ok_or_else(|| {
        HttpProblem::not_found(format!("the event log has no alert {id}, or no longer"))
    })?;
    Ok(Json(shown(&done)))
}

/// The alerts to acknowledge.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlertIds {
    /// At most 1000.
    event_ids: Vec<String>,
}

/// The acknowledgements of the alerts of a request, which may be earlier ones.
#[derive(Serialize, ToSchema)]
pub(crate) struct AcknowledgedAlerts {
    data: Vec<AcknowledgedAlert>,
}

/// Acknowledge many alerts for all users.
///
/// The answer leaves out the alerts that do not exist, or no longer. After a failure, some of the
/// alerts may be acknowledged: repeat the request.
#[utoipa::path(
    post, path = "/api/v1/alerts/acknowledged", operation_id = "acknowledgeAlerts",
    request_body = AlertIds,
    responses(
        (status = 200, body = AcknowledgedAlerts, description = "The acknowledgements"),
        (status = 503),
    ),
)]
pub(crate) async fn add_many(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<AcknowledgedAlerts>), HttpProblem> {
    let AlertIds { event_ids } = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    if event_ids.len() > IDS_MAX {
        let detail =
            format!("must have at most {IDS_MAX} ids: send further ones in another request");
        return Err(HttpProblem::invalid("/event_ids", detail));
    }
    let done = acknowledge(&api.node, caller.scope(), event_ids.into_iter().collect()).await?;
    let object = AuditedObject(format!("{} alerts", done.len()));
    let data = done.iter().map(|one| entry(one)).collect();
    Ok((Extension(object), Json(AcknowledgedAlerts { data })))
}

/// Open an acknowledged alert again.
#[utoipa::path(
    delete, path = "/api/v1/alerts/{event_id}/acknowledged", operation_id = "reopenAlert",
    params(("event_id" = String, Path, description = "`event_id` of the alert")),
    responses((status = 204, description = "The alert is open"), (status = 404), (status = 503)),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    reopen(&api.node, caller.scope(), id).await?;
    Ok(StatusCode::NO_CONTENT)
}
