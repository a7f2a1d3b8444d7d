//! The routes of the severities of alerts, and of the open critical alerts.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use meridian_core::severity::{self, SeverityChoice};
use meridian_fleet::{critical_alerts, severities};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_proto::v1::Alert;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::alerts::AlertPage;
use crate::history::schemas::alert_json;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Parameters};
use crate::http::shared_parameters::Paging;

const BODY_BYTES_MAX: usize = 64 << 10;

/// The severities of a company's alerts. An entry with a reason comes before one without, and
/// among these a choice comes before a default. An alert without an entry is a warning.
#[derive(Serialize, ToSchema)]
pub(crate) struct AlertSeverities {
    choices: Vec<SeverityChoice>,
    defaults: Vec<SeverityChoice>,
}

impl AlertSeverities {
    fn with(choices: Vec<SeverityChoice>) -> Json<Self> {
        let defaults = severity::defaults().to_vec();
        Json(AlertSeverities { choices, defaults })
    }
}

/// The changes of a company.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SeverityChoices {
    /// At most 100.
    choices: Vec<SeverityChoice>,
    /// Is ignored, so that an edited answer can be sent back.
    #[serde(rename = "defaults")]
    #[schema(value_type = Option<Vec<SeverityChoice>>)]
    _defaults: Option<IgnoredAny>,
}

/// The severities of the alerts of the caller's company.
#[utoipa::path(
    get, path = "/api/v1/alert-severities", operation_id = "getAlertSeverities",
    responses((status = 200, body = AlertSeverities, description = "The severities")),
)]
pub(crate) async fn get(State(api): ApiState, caller: Caller) -> Json<AlertSeverities> {
    AlertSeverities::with(severities::choices(&api.node, caller.scope()))
}

/// Replace the choices of the caller's company. The caller needs all its regions.
#[utoipa::path(
    put, path = "/api/v1/alert-severities", operation_id = "putAlertSeverities",
    request_body = SeverityChoices,
    responses(
        (status = 200, body = AlertSeverities, description = "The severities"),
        (status = 503),
    ),
)]
pub(crate) async fn put(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<Json<AlertSeverities>, HttpProblem> {
    let SeverityChoices { choices, .. } = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    severities::replace(&api.node, caller.scope(), choices.clone()).await?;
    Ok(AlertSeverities::with(choices))
}

/// The critical alerts that are not acknowledged, of any age, by time.
#[utoipa::path(
    get, path = "/api/v1/alerts/critical", operation_id = "listCriticalAlerts",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = AlertPage, description = "One page")),
)]
pub(crate) async fn list_critical(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<Paged<Value>>, HttpProblem> {
    let entry = |alert: &Alert| {
        let mut shown = alert_json(alert)?;
        shown["acknowledged"] = Value::Null;
        Some((format!("{:013}:{}", alert.ts_ms, alert.event_id), shown))
    };
    let open = critical_alerts::open(&api.node, caller.scope());
    request::page(&parameters, open.iter().filter_map(entry).collect()).map(Json)
}
