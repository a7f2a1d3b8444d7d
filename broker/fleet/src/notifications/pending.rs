//! Alerts on their way from the leader of their shard to the notifier.
//!
//! `sink ─► **pending alerts** ─► backlog`. Each batch is a record of its own. The notifier
//! deletes it when the backlogs of its rules have it.

use std::sync::Arc;

use meridian_auth::RecordOwner;
use meridian_cluster::table::{RoomLimit, TableRecord, key_of};
use meridian_shard::{event_id, facts};
use serde::{Deserialize, Serialize};

use super::summary::AlertSummary;

/// Size of all pending alerts. Further ones wait in the event logs.
pub(super) const PENDING_BYTES_MAX: usize = 2 << 20;
/// The usual size of a pending alert.
pub(super) const ALERT_BYTES: usize = 256;

/// The place of an alert in the log of its shard. The time comes first, because a cluster that was
/// restored from a backup uses offsets again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AlertPlace {
    pub(super) at_ms: i64,
    pub(super) offset: u64,
}

/// An alert, with the ids of the rules that select it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct PendingAlert {
    pub(super) shard: String,
    pub(super) place: AlertPlace,
    pub(super) rules: Vec<String>,
    /// The rules that selected the alert until a correction removed or changed it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) withdrawn_from: Vec<String>,
    pub(super) summary: AlertSummary,
}

/// The selected alerts of one batch of the sink, in the order of their logs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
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
        let [first, last] =
            [alerts.first()?, alerts.last()?].map(|one| event_id(&one.shard, one.place.offset));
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

/// Whether the alerts take half of their room, so that the sinks would soon have to wait.
pub(super) fn is_crowded(alerts: &[&PendingAlert]) -> bool {
    let mut bytes = 0;
    alerts.iter().any(|alert| {
        bytes += serde_json::to_vec(alert)
            .expect("an alert has no maps")
            .len();
        bytes > PENDING_BYTES_MAX / 2
    })
}

/// The alerts of all batches, by place.
pub(super) fn in_order(batches: &[Arc<PendingBatch>]) -> Vec<&PendingAlert> {
    let mut alerts: Vec<&PendingAlert> = batches.iter().flat_map(|of| &of.alerts).collect();
    alerts.sort_by_key(|alert| alert.place);
    alerts
}
