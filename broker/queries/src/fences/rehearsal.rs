//! A rehearsal of fences on the past: the alerts that they would have given.
//!
//! `fence file, history ─► **rehearsal** ─► answer`. It changes nothing.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_geo_engine::{Area, Fence, FenceIndex};
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::history::HistoryReader;
use meridian_shard::log;
use serde::Serialize;
use utoipa::ToSchema;

use crate::device_keys::has_device;
use crate::history::nearby::devices_near;
use crate::history::{HistoryQueryError, stored};

/// Alerts that an answer lists.
const ALERTS_MAX: usize = 10_000;
/// With more boxes around the fences, one around all of them selects the devices.
const ENVELOPES_MAX: usize = 100;
/// No further device is judged after this time, which is shorter than that of any request.
const REHEARSAL_TIMEOUT: Duration = Duration::from_secs(45);

/// The alerts that fences would have given.
#[derive(Default, Serialize, ToSchema)]
pub struct Rehearsal {
    /// The beginning of the time, epoch milliseconds.
    since: i64,
    /// Number of the alerts.
    count: usize,
    /// The first 10,000 of them, oldest first.
    alerts: Vec<RehearsedAlert>,
    /// Devices that were near the fences, but were not judged within 45 s.
    devices_left_out: usize,
}

#[derive(Serialize, ToSchema)]
struct RehearsedAlert {
    /// Epoch milliseconds.
    ts: i64,
    device: String,
    region: String,
    #[serde(rename = "type")]
    kind: String,
    /// Id of the fence.
    fence: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    dwell_ms: Option<i64>,
}

/// Judges the tracks of the devices of `scope` by the fences of `change`, from a time on.
pub async fn run(
    node: &Node,
    scope: &Scope,
    change: &log::PutFences,
    since_ms: i64,
) -> Result<Rehearsal, HistoryQueryError> {
    let begun = runtime::now();
    let records = change.upserts.clone();
    let parse = move |_: &HistoryReader<'_>| {
        // They were validated before.
        let parse = |record: &log::FenceRecord| {
            Fence::from_record(&record.feature_json, 0, record.extended)
        };
        let fences = records.iter().flat_map(parse).map(Arc::new);
        Arc::new(FenceIndex::new(fences.collect()))
    };
    let fences = stored::read(node, parse).await?;
    let now_ms = wall_ms();
    let mut devices = devices_near(node, scope, since_ms..=now_ms, envelopes(&fences)).await?;
    // The answer counts the devices that were left out.
    devices.retain(|key| scope.tenant().is_none_or(|tenant| has_device(tenant, key)));
    let (settings, scope) = (node.cluster.agreed.settings().in_log(), scope.clone());
    let judge = move |history: &HistoryReader<'_>| {
        let mut devices = devices.iter();
        let mut rehearsal = Rehearsal::default();
        while runtime::since(begun) < REHEARSAL_TIMEOUT
            && let Some(device) = devices.next()
        {
            let rules = (&settings, Arc::clone(&fences));
            let mut alerts = history.of_device(device).rehearse(rules, since_ms, now_ms);
            alerts.retain(|alert| scope.has_region(&alert.region));
            rehearsal.count += alerts.len();
            rehearsal.alerts.extend(alerts.into_iter().map(shown));
            if rehearsal.alerts.len() > 2 * ALERTS_MAX {
                rehearsal.keep_first();
            }
        }
        rehearsal.keep_first();
        Rehearsal {
            since: since_ms,
            devices_left_out: devices.len(),
            ..rehearsal
        }
    };
    stored::read(node, judge).await
}

impl Rehearsal {
    fn keep_first(&mut self) {
        self.alerts.sort_by_key(|alert| alert.ts);
        self.alerts.truncate(ALERTS_MAX);
    }
}

fn envelopes(fences: &FenceIndex) -> Vec<[f64; 4]> {
    let each: Vec<_> = fences
        .iter()
        .flat_map(|fence| Area::Fence(fence).envelopes())
        .collect();
    if each.len() <= ENVELOPES_MAX {
        return each;
    }
    let around = |a: [f64; 4], b: [f64; 4]| {
        [
            a[0].min(b[0]),
            a[1].min(b[1]),
            a[2].max(b[2]),
            a[3].max(b[3]),
        ]
    };
    each.into_iter().reduce(around).into_iter().collect()
}

fn shown(alert: v1::Alert) -> RehearsedAlert {
    RehearsedAlert {
        ts: alert.ts_ms,
        device: alert.device,
        region: alert.region,
        kind: alert.r#type,
        fence: alert.fence.map(|fence| fence.id).unwrap_or_default(),
        dwell_ms: alert.dwell_ms,
    }
}
