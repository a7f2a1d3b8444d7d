//! Past alerts from the shards' event logs.

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use meridian_geo_engine::AlertKind;
use meridian_proto::v1;
use meridian_shard::log;
use meridian_sinks::json as event_json;
use serde_json::Value;

use super::caller::Caller;
use super::request::{LIMIT_MAX, Parameters};
use super::{Api, Shared, acknowledgements, events};
use meridian_auth::Regions;
use meridian_gateways::http::Problem;

/// Selects alerts.
#[derive(Debug, Default)]
pub(super) struct Filter {
    device: Option<String>,
    region: Option<String>,
    fence: Option<String>,
    kind: Option<String>,
    /// The regions that the caller sees.
    regions: Regions,
}

impl Filter {
    /// Reads `device`, `region`, `fence` and `type`. `regions`: those that the caller sees.
    pub(super) fn read(parameters: &Parameters, regions: &Regions) -> Result<Self, Problem> {
        let given = |name| parameters.get(name).map(str::to_owned);
        let kind = given("type");
        let is_known = |kind: &String| AlertKind::ALL.iter().any(|known| known.as_str() == kind);
        if kind.as_ref().is_some_and(|kind| !is_known(kind)) {
            let known = AlertKind::ALL.map(AlertKind::as_str).join(", ");
            return Err(Problem::invalid("type", format!("must be one of {known}")));
        }
        Ok(Filter {
            device: given("device"),
            region: given("region"),
            fence: given("fence"),
            kind,
            regions: regions.clone(),
        })
    }

    pub(super) fn has(&self, alert: &v1::Alert) -> bool {
        let is = |wanted: &Option<String>, value: &str| {
            wanted.as_ref().is_none_or(|wanted| wanted == value)
        };
        let fence = alert.fence.as_ref().map_or("", |fence| fence.id.as_str());
        self.regions.has(&alert.region)
            && is(&self.device, &alert.device)
            && is(&self.region, &alert.region)
            && is(&self.kind, &alert.r#type)
            && is(&self.fence, fence)
    }
}

/// `device`, `region`, `fence`, `type`, `acknowledged`; `since` and `until`, times; `order`,
/// `limit`, `cursor`.
pub(super) async fn list(
    State(api): Shared,
    caller: Caller,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let known = [
        "device",
        "region",
        "fence",
        "type",
        "acknowledged",
        "since",
        "until",
        "order",
        "limit",
        "cursor",
    ];
    let parameters = Parameters::read(&uri, &known)?;
    let found = find(&api, caller.regions(), &parameters, LIMIT_MAX).await;
    found.map(Json)
}

/// The answer of [`list`] for a caller with these regions, with at most `limit` alerts if the
/// parameters have no limit.
pub(super) async fn find(
    api: &Api,
    regions: &Regions,
    parameters: &Parameters,
    limit: usize,
) -> Result<Value, Problem> {
    let limit = parameters.limit(limit)?;
    let filter = Filter::read(parameters, regions)?;
    let wanted = parameters.boolean("acknowledged")?;
    let known = acknowledgements::by_event(&api.node.cluster.meta.lock());
    let pick = move |event: &log::Event| match &event.body {
        Some(log::event::Body::Alert(alert)) if filter.has(alert) => {
            let acknowledged = known.get(&alert.event_id);
            if wanted.is_some_and(|wanted| wanted != acknowledged.is_some()) {
                return None;
            }
            let mut shown = as_json(alert)?;
            shown["acknowledged"] = acknowledged.map_or(Value::Null, |one| one.to_json());
            Some((alert.ts_ms, shown))
        }
        _ => None,
    };
    events::page(api, parameters, limit, pick).await
}

pub(super) fn as_json(alert: &v1::Alert) -> Option<Value> {
    let mut text = Vec::new();
    event_json::write_alert(&mut text, alert);
    // The text was just written as JSON.
    serde_json::from_slice(&text).ok()
}
