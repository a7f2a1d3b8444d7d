//! Tries the conditions of a rule on the vehicles, and on the alerts of the last week.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime::wall_ms;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_queries::covered::FenceAudience;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::history::{
    self, EventOrder, HistoryQueryError, HistoryRequest, StoredEvents, TimeRange,
};
use meridian_raft::long_work;
use meridian_shard::history::DAY_MS;
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

use super::operations::wanted_rule;
use super::rule::AlertRule;
use super::vehicles::{KnownVehicle, known_vehicle};
use crate::places::PlaceFences;
use crate::saved::{SavedKind as _, SavedSettingsError};
use crate::vehicles::VehicleError;
use crate::vehicles::read::{self, KeyedVehicle, VehicleSearch};

const PAGE_ALERTS_MAX: usize = 10_000;
/// With more pages of alerts, the preview covers less than a week.
const PAGES_MAX: usize = 10;

/// The effect that a rule would have.
#[derive(Serialize, ToSchema)]
pub struct RulePreview {
    /// Number of the vehicles that it matches now.
    vehicles: usize,
    /// Number of the alerts of the last seven days that it selects.
    alerts: usize,
    /// If not all seven days were searched: the time from which they were, epoch milliseconds.
    #[schema(required)]
    since: Option<i64>,
}

/// Why a rule was not tried.
#[derive(Debug, thiserror::Error)]
pub enum RulePreviewError {
    #[error(transparent)]
    Rule(#[from] SavedSettingsError),
    #[error(transparent)]
    Vehicles(#[from] VehicleError),
    #[error(transparent)]
    History(#[from] HistoryQueryError),
}

impl OperationError for RulePreviewError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Rule(error) => error.kind(),
            Self::Vehicles(error) => error.kind(),
            Self::History(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Rule(error) => error.field(),
            Self::Vehicles(_) | Self::History(_) => None,
        }
    }
}

/// See the module. The rule needs no name and no recipients.
pub async fn preview_rule(
    node: &Arc<Node>,
    scope: &Scope,
    rule: AlertRule,
) -> Result<RulePreview, RulePreviewError> {
    let rule = Arc::new(wanted_rule(node, scope, "preview", rule)?.settings);
    rule.check_conditions().map_err(SavedSettingsError::from)?;
    let vehicles = count_vehicles(node, scope, &rule).await?;
    let now_ms = wall_ms();
    let range = TimeRange {
        since_ms: now_ms - 7 * DAY_MS,
        until_ms: now_ms,
    };
    let (mut alerts, mut cursor, mut reached_ms) = (0, None, now_ms);
    for _ in 0..PAGES_MAX {
        let request = HistoryRequest {
            events: StoredEvents::Alerts(None),
            range,
            order: EventOrder::NewestFirst,
            cursor,
            limit: PAGE_ALERTS_MAX,
        };
        let (rule, fleet) = (Arc::clone(&rule), node.vehicles().clone());
        let places = PlaceFences::read(node);
        let (reader, regions) = (Arc::clone(node), rule.visible_regions());
        let judge = move |event: &log::Event| {
            let log::event::Body::Alert(alert) = event.body.as_ref()? else {
                return None;
            };
            let is_selected = !places.is_visit(alert)
                && rule.selects(&fleet.add_to(alert))
                && !FenceAudience::of(&reader, alert).excludes(&regions);
            Some((alert.ts_ms, (alert.ts_ms, is_selected)))
        };
        let page = history::page(node, scope, request, judge).await?;
        for (ts_ms, is_selected) in page.results {
            alerts += usize::from(is_selected);
            reached_ms = reached_ms.min(ts_ms);
        }
        cursor = page.cursor;
        if cursor.is_none() {
            reached_ms = page.complete_since_ms.unwrap_or(range.since_ms);
            break;
        }
    }
    Ok(RulePreview {
        vehicles,
        alerts,
        since: (reached_ms > range.since_ms).then_some(reached_ms),
    })
}

/// Counts devices without a description, too, and vehicles that have sent nothing yet.
async fn count_vehicles(
    node: &Node,
    scope: &Scope,
    rule: &AlertRule,
) -> Result<usize, VehicleError> {
    let (choice, mut matches) = (rule.vehicles(), HashMap::new());
    let all = VehicleSearch {
        text: String::new(),
        group: None,
        after: String::new(),
        count: usize::MAX,
    };
    let described = read::list(node, scope, all).await?;
    long_work(described.len() * rule.compared_bytes(), || {
        for KeyedVehicle { key, vehicle } in described {
            let known = KnownVehicle {
                region: vehicle.region.clone().unwrap_or_default(),
                device: device_name(&key).to_owned(),
                name: vehicle.name.clone(),
                plate: None,
                group: vehicle.group.clone(),
            };
            matches.insert(key, choice.has(&known));
        }
    });
    let with_match = |key: String, device: DeviceView| {
        let known = known_vehicle(&node.cluster.meta.lock(), &device.region, device_name(&key));
        Some((key, choice.has(&known)))
    };
    matches.extend(
        DeviceSelection::all(scope)
            .filter_map(node, with_match)
            .await?,
    );
    Ok(matches.into_values().filter(|is_match| *is_match).count())
}
