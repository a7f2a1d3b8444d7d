//! Past alerts from the history.

use async_graphql::InputObject;
use axum::Json;
use axum::extract::State;
use meridian_auth::Scope;
use meridian_core::severity::AlertSeverity;
use meridian_core::vehicles::FleetDescriptions;
use meridian_fleet::acknowledgements::AcknowledgementIndex;
use meridian_fleet::places::PlaceFences;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_queries::history::StoredEvents;
use meridian_queries::history::stored::keys_of;
use meridian_shard::log;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::access::caller::Caller;
use crate::history::schemas::{AlertAnswer, alert_json};
use crate::http::answer::Paged;
use crate::http::request::{LIMIT_MAX, Parameters};
use crate::http::shared_parameters::{OrderParameter, Paging};
use crate::{Api, ApiState, acknowledgements, fences, history};

/// The alerts that a request asks for.
#[derive(Serialize, IntoParams, InputObject)]
#[into_params(parameter_in = Query)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct AlertFilter {
    /// Only alerts of this device.
    device: Option<String>,
    /// Only alerts of the vehicles that were in this group at the time of the alert.
    group: Option<String>,
    /// Only alerts of this region.
    region: Option<String>,
    /// Only alerts of this fence, by its id.
    fence: Option<String>,
    /// Only alerts of this type, such as geofenceEnter.
    #[serde(rename = "type")]
    #[graphql(name = "type")]
    kind: Option<String>,
    /// Only alerts of at least this severity: `info`, `warning` or `critical`.
    severity: Option<String>,
    /// `false`: only alerts that are not acknowledged. `true`: only acknowledged ones.
    acknowledged: Option<bool>,
    /// Start of the range: epoch milliseconds or seconds, or RFC 3339.
    since: Option<String>,
    /// End of the range, included.
    until: Option<String>,
}

pub(crate) type AlertPage = Paged<AlertAnswer>;

/// Selects among the alerts that a scope has yielded.
#[derive(Debug, Default)]
pub(crate) struct AlertSelection {
    device: Option<String>,
    region: Option<String>,
    fence: Option<String>,
    kind: Option<String>,
    group: Option<String>,
    severity_min: Option<AlertSeverity>,
    vehicles: FleetDescriptions,
}

impl AlertSelection {
    /// Reads `device`, `group`, `region`, `fence`, `type` and `severity`.
    pub(crate) fn read(
        node: &Node,
        parameters: &Parameters,
        scope: &Scope,
    ) -> Result<Self, HttpProblem> {
        let given = |name| parameters.get(name).map(str::to_owned);
        let kind = given("type");
        let is_known = |kind: &String| AlertKind::ALL.iter().any(|known| known.as_str() == kind);
        if kind.as_ref().is_some_and(|kind| !is_known(kind)) {
            let known = AlertKind::ALL.map(AlertKind::as_str).join(", ");
            return Err(HttpProblem::invalid(
                "type",
                format!("must be one of {known}"),
            ));
        }
        let named = |name| {
            AlertSeverity::named(name).ok_or_else(|| {
                HttpProblem::invalid("severity", "must be info, warning or critical")
            })
        };
        let severity_min = parameters.get("severity").map(named).transpose()?;
        #[expect(
            clippy::disallowed_methods,
            reason = "the scope has yielded each alert"
        )]
        let vehicles = node.vehicles().clone();
        Ok(AlertSelection {
            device: given("device"),
            region: given("region"),
            fence: (parameters.get("fence")).map(|id| fences::whole_id(node, scope, id)),
            kind,
            group: given("group"),
            severity_min,
            vehicles,
        })
    }

    pub(crate) fn has(&self, alert: &v1::Alert) -> bool {
        let is = |wanted: &Option<String>, value: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == value)
        };
        let fence = alert.fence.as_ref().map_or("", |fence| fence.id.as_str());
        is(&self.device, &alert.device)
            && is(&self.region, &alert.region)
            && is(&self.kind, &alert.r#type)
            && is(&self.fence, fence)
            && self
                .severity_min
                .is_none_or(|min| self.vehicles.severity_of(alert) >= min)
            && self.group.as_ref().is_none_or(|group| {
                let vehicle = self.vehicles.add_to(alert).vehicle;
                vehicle.is_some_and(|vehicle| vehicle.group.as_ref() == Some(group))
            })
    }

    /// The JSON of an alert with its vehicle.
    pub(crate) fn json(&self, alert: &v1::Alert) -> Option<Value> {
        alert_json(&self.vehicles.add_to(alert))
    }
}

/// Past alerts, with their corrections applied, as far back as the history reaches.
///
/// A page with a cursor may have few alerts or none, because each request looks at a limited number
/// of them.
#[utoipa::path(
    get, path = "/api/v1/alerts", operation_id = "listAlerts",
    params(AlertFilter, OrderParameter, Paging<LIMIT_MAX>),
    responses((status = 200, body = AlertPage, description = "One page"), (status = 503)),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<Paged<Value>>, HttpProblem> {
    let found = find(&api, caller.scope(), &parameters, LIMIT_MAX).await;
    found.map(Json)
}

/// The answer of [`list`] for a caller with this scope, with at most `limit` alerts if the
/// parameters have no limit.
pub(crate) async fn find(
    api: &Api,
    scope: &Scope,
    parameters: &Parameters,
    limit: usize,
) -> Result<Paged<Value>, HttpProblem> {
    let limit = parameters.limit(limit)?;
    let filter = AlertSelection::read(&api.node, parameters, scope)?;
    let wanted = parameters.boolean("acknowledged")?;
    let known = AcknowledgementIndex::read(&api.node, scope);
    let places = PlaceFences::read(&api.node);
    let rows = match &filter.device {
        Some(device) => {
            let keys = keys_of(&api.node, scope, device, filter.region.as_deref());
            StoredEvents::AlertsOfDevices(keys.await?)
        }
        None => StoredEvents::Alerts(filter.fence.clone().filter(|fence| !fence.is_empty())),
    };
    let pick = move |event: &log::Event| {
        let alert = match event.body.as_ref()? {
            log::event::Body::Alert(alert) => &**alert,
            // A missed alert is new to a program that follows the log.
            log::event::Body::Correction(of) if of.before.is_none() => of.alert.as_ref()?,
            _ => return None,
        };
        let acknowledged = known.get(&alert.event_id).map(AsRef::as_ref);
        if !filter.has(alert) || wanted.is_some_and(|wanted| wanted != acknowledged.is_some()) {
            return None;
        }
        if wanted == Some(false) && places.is_visit(alert) {
            return None;
        }
        let mut shown = filter.json(alert)?;
        shown["acknowledged"] = json!(acknowledged.map(acknowledgements::shown));
        if matches!(event.body, Some(log::event::Body::Correction(_))) {
            shown["late"] = json!(true);
        }
        Some((alert.ts_ms, shown))
    };
    history::page(api, parameters, scope, rows, limit, pick).await
}
