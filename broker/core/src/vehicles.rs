//! This node's vehicles and severities, for the alerts that leave it.
//!
//! `meta group ─► **descriptions** ─► subscribers, sinks, API`. The event log has no vehicles:
//! the replicas of a shard would see different ones. An alert gets its vehicle when it is read.

use std::sync::Arc;

use meridian_proto::v1;
use meridian_shard::log::event::Body;
use meridian_shard::vehicles::{Vehicle, Vehicles};
use parking_lot::RwLock;

use crate::severity::{AlertSeverity, Severities};

/// The vehicles and severities of the meta group, behind locks of their own. No lock of a shard is
/// taken while one is held, so callers may have a shard locked.
#[derive(Debug, Clone, Default)]
pub struct FleetDescriptions {
    vehicles: Arc<RwLock<Vehicles>>,
    severities: Arc<RwLock<Severities>>,
}

impl FleetDescriptions {
    pub(crate) fn replace(&self, vehicles: Vehicles) {
        // Freed after the lock is released.
        let _former = std::mem::replace(&mut *self.vehicles.write(), vehicles);
    }

    pub(crate) fn replace_severities(&self, severities: Severities) {
        *self.severities.write() = severities;
    }

    /// The severity of an alert, by the present choices of its company.
    #[must_use]
    pub fn severity_of(&self, alert: &v1::Alert) -> AlertSeverity {
        self.severities.read().of(alert)
    }

    /// All vehicles, as they are now.
    #[must_use]
    pub fn all(&self) -> Vehicles {
        self.vehicles.read().clone()
    }

    /// The present vehicle of a device.
    #[must_use]
    pub fn of(&self, region: &str, device: &str) -> Option<Arc<Vehicle>> {
        self.vehicles.read().of(region, device)
    }

    /// A copy of an alert with the vehicle of its time, and with its severity.
    #[must_use]
    pub fn add_to(&self, alert: &v1::Alert) -> v1::Alert {
        let vehicle = self
            .vehicles
            .read()
            .at(&alert.region, &alert.device, alert.ts_ms);
        v1::Alert {
            vehicle: vehicle.and_then(|vehicle| vehicle.in_alert()).map(Box::new),
            previous_in_other_region: None,
            severity: Some(self.severity_of(alert).as_str().to_owned()),
            ..alert.clone()
        }
    }

    /// A copy of a correction whose right alert has its vehicle.
    #[must_use]
    pub fn add_to_correction(&self, correction: &v1::Correction) -> v1::Correction {
        v1::Correction {
            alert: correction.alert.as_ref().map(|alert| self.add_to(alert)),
            ..correction.clone()
        }
    }

    /// A copy of an event with its vehicle; `None` for the kinds of events that have none.
    pub(crate) fn add_to_event(&self, event: &Body) -> Option<Body> {
        match event {
            Body::Alert(alert) => Some(Body::Alert(Box::new(self.add_to(alert)))),
            Body::Correction(correction) => {
                let correction = self.add_to_correction(correction);
                Some(Body::Correction(Box::new(correction)))
            }
            _ => None,
        }
    }
}
