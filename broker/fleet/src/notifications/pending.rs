//! Alerts on their way from the leader of their shard to the notifier.
//!
//! `sink ─► **pending alerts** ─► backlog`. Each batch is a record that never changes. The notifier
//! deletes it when the backlogs of its rules have it.

use meridian_auth::RecordOwner;
use meridian_cluster::table::{RoomLimit, TableRecord, key_of};
use meridian_proto::v1::Alert;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

use super::vehicles::KnownVehicle;
use super::words::one_line;

/// The parts of an alert that its sentence needs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct AlertSummary {
    pub(super) event_id: String,
    pub(super) kind: String,
    pub(super) ts_ms: i64,
    pub(super) region: String,
    /// The name of the vehicle, or else its id.
    pub(super) vehicle: String,
    /// The name of the fence; empty without one.
    pub(super) fence: String,
    pub(super) reason: String,
    pub(super) dwell_ms: i64,
    // Whole numbers, which JSON keeps exactly.
    pub(super) limit_mm_per_s: i64,
    pub(super) value_mm_per_s: i64,
    pub(super) battery_pct: i64,
}

impl AlertSummary {
    pub(super) fn new(alert: &Alert, vehicle: &KnownVehicle) -> Self {
        let fence = alert.fence.as_ref();
        let fence = fence.map(|of| if of.name.is_empty() { &of.id } else { &of.name });
        let battery_pct = alert.position.as_ref().and_then(|fix| fix.battery_pct);
        AlertSummary {
            event_id: alert.event_id.clone(),
            kind: alert.r#type.clone(),
            ts_ms: alert.ts_ms,
            region: alert.region.clone(),
            vehicle: one_line(vehicle.name.as_ref().unwrap_or(&alert.device)),
            fence: fence.map(|name| one_line(name)).unwrap_or_default(),
            reason: one_line(alert.reason()),
            dwell_ms: alert.dwell_ms(),
            limit_mm_per_s: (1000.0 * alert.limit_mps()).round() as i64,
            value_mm_per_s: (1000.0 * alert.value_mps()).round() as i64,
            battery_pct: battery_pct.unwrap_or_default().round() as i64,
        }
    }
}

/// The place of an alert in the log of its shard. The time comes first, because a cluster that was
/// restored from a backup uses offsets again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AlertPlace {
    pub(super) at_ms: i64,
    pub(super) offset: u64,
}

/// An alert, with the ids of the rules that select it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PendingAlert {
    pub(super) shard: String,
    pub(super) place: AlertPlace,
    pub(super) rules: Vec<String>,
    pub(super) summary: AlertSummary,
}

/// The selected alerts of one batch of the sink, in the order of their logs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PendingBatch {
    /// The prefix of its kind, and then the id of the record.
    key: String,
    pub(super) alerts: Vec<PendingAlert>,
}

impl TableRecord for PendingBatch {
    const PREFIX: &'static str = facts::PENDING_ALERTS;
    const NOUN: &'static str = "pending alerts";
    // The sink limits the size of all batches.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

impl PendingBatch {
    /// `None` without alerts. A repeated batch gets the same key.
    pub(super) fn new(alerts: Vec<PendingAlert>) -> Option<Self> {
        let [first, last] = [alerts.first()?, alerts.last()?].map(|one| &one.summary.event_id);
        let key = key_of::<Self>(&format!("{first} {last} {}", alerts.len()));
        Some(PendingBatch { key, alerts })
    }

    pub(super) fn id(&self) -> &str {
        self.key.strip_prefix(Self::PREFIX).unwrap_or(&self.key)
    }

    /// The size of its record.
    pub(super) fn bytes(&self) -> usize {
        serde_json::to_vec(self).expect("a batch has no maps").len()
    }
}
