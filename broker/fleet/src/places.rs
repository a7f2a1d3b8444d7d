//! Fences that are only places: their visits are recorded, and are no alerts for people.
//!
//! The geo-engine does not know the property `place_only`, so the event log, MQTT and the sinks
//! have the events of such a fence like those of any other.

use std::collections::HashMap;

use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_shard::FenceStore;
use parking_lot::Mutex;
use serde_json::Value;

const PROPERTY: &str = "place_only";
/// A speed limit of a place still raises alerts: it has no other purpose.
const VISITS: [AlertKind; 4] = [
    AlertKind::GeofenceEnter,
    AlertKind::GeofenceExit,
    AlertKind::GeofenceDwell,
    AlertKind::GeofenceCrossed,
];

/// Tells the visits of places from alerts, by one revision of the fences.
pub struct PlaceFences {
    fences: FenceStore,
    /// By id, whether a fence is only a place. Its text may be long, so it is read once.
    known: Mutex<HashMap<String, bool>>,
}

impl PlaceFences {
    /// Has the fences of all scopes, because the fence of an alert may have other regions by now.
    pub fn read(node: &Node) -> Self {
        PlaceFences {
            fences: node.cluster.meta.lock().fences().clone(),
            known: Mutex::default(),
        }
    }

    /// Whether the alert only reports the visit of a place.
    pub fn is_visit(&self, alert: &Alert) -> bool {
        let is_of_visit = VISITS.iter().any(|kind| kind.as_str() == alert.r#type);
        let fence = alert.fence.as_ref().filter(|_| is_of_visit);
        let Some((record, _)) = fence.and_then(|fence| self.fences.get(&fence.id)) else {
            return false;
        };
        let mut known = self.known.lock();
        let entry = known.entry(record.id.clone());
        *entry.or_insert_with(|| is_place(&record.feature_json))
    }
}

fn is_place(feature_json: &str) -> bool {
    feature_json.contains(PROPERTY)
        && serde_json::from_str::<Value>(feature_json)
            .is_ok_and(|feature| feature["properties"][PROPERTY] == true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_true_makes_a_fence_a_place() {
        assert!(is_place(r#"{"properties":{"place_only":true}}"#));
        for other in [
            r#"{"properties":{"place_only":false}}"#,
            r#"{"properties":{"name":"place_only"}}"#,
            r#"{"properties":null}"#,
        ] {
            assert!(!is_place(other), "{other}");
        }
    }
}
