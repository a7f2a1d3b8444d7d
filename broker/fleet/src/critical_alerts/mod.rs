//! The critical alerts that no dispatcher has acknowledged, however old they are.
//!
//! `event log ─► search ─► **critical alerts** ─► API`. They are records in the meta group, so each
//! node lists them without a search of the history.

mod search;

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_core::severity::AlertSeverity;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::covered::shown_alert;

use crate::acknowledgements::AcknowledgementIndex;
use crate::critical_record::CriticalRecord;

/// Records the critical alerts of the shards that this node leads.
pub fn start(node: &Arc<Node>) {
    node.spawn(search::run(Arc::clone(node)));
}

/// The open critical alerts that `scope` covers, with their vehicles.
pub fn open(node: &Node, scope: &Scope) -> Vec<Alert> {
    let mut records = node.table::<CriticalRecord>(scope).list();
    records.retain(|one| one.acknowledged_ms.is_none() && is_critical(node, &one.alert));
    if !records.is_empty() {
        // A node of release 0.3 acknowledges an alert without a change of its record.
        let known = AcknowledgementIndex::read(node, scope);
        records.retain(|one| known.get(&one.alert.event_id).is_none());
    }
    records
        .iter()
        .filter_map(|one| shown_alert(node, scope, one.alert.clone()))
        .map(|alert| node.vehicles().add_to(&alert))
        .collect()
}

fn is_critical(node: &Node, alert: &Alert) -> bool {
    node.vehicles().severity_of(alert) == AlertSeverity::Critical
}
