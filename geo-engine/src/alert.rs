//! Kinds of alerts, and their contents.

use std::sync::Arc;

use crate::fence::Fence;
use crate::fix::Fix;

/// Kinds of alerts, with Traccar's names, in the order of the alerts of one fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlertKind {
    /// The device has left a fence.
    GeofenceExit,
    /// The device has entered a fence.
    GeofenceEnter,
    /// The device has been inside a fence for its dwell time.
    GeofenceDwell,
    /// The device is faster than a fence allows.
    DeviceOverspeed,
    /// The device moves after a stop.
    DeviceMoving,
    /// The device has been in one place for a long time.
    DeviceStopped,
    /// The device has sent an alarm of its own.
    Alarm,
    /// The device has sent a fix after it was offline.
    DeviceOnline,
    /// The device's connection has ended, or it has sent no fix for a long time.
    DeviceOffline,
    /// The device has sent no fix for a very long time.
    DeviceInactive,
    /// The device has come near to another one.
    ProximityEnter,
    /// The device is no longer near to another one.
    ProximityExit,
    /// The device has passed a fence between two fixes that are both outside.
    GeofenceCrossed,
    /// An overspeed has ended.
    DeviceOverspeedEnd,
    /// The ignition was turned on.
    IgnitionOn,
    /// The ignition was turned off.
    IgnitionOff,
    /// The device has left its place with the ignition off.
    DeviceTowed,
}

impl AlertKind {
    /// All kinds.
    pub const ALL: [AlertKind; 17] = [
        AlertKind::GeofenceExit,
        AlertKind::GeofenceEnter,
        AlertKind::GeofenceDwell,
        AlertKind::DeviceOverspeed,
        AlertKind::DeviceMoving,
        AlertKind::DeviceStopped,
        AlertKind::Alarm,
        AlertKind::DeviceOnline,
        AlertKind::DeviceOffline,
        AlertKind::DeviceInactive,
        AlertKind::ProximityEnter,
        AlertKind::ProximityExit,
        AlertKind::GeofenceCrossed,
        AlertKind::DeviceOverspeedEnd,
        AlertKind::IgnitionOn,
        AlertKind::IgnitionOff,
        AlertKind::DeviceTowed,
    ];

    /// Name of the kind in topics and events.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            AlertKind::GeofenceExit => "geofenceExit",
            AlertKind::GeofenceEnter => "geofenceEnter",
            AlertKind::GeofenceDwell => "geofenceDwell",
            AlertKind::DeviceOverspeed => "deviceOverspeed",
            AlertKind::DeviceMoving => "deviceMoving",
            AlertKind::DeviceStopped => "deviceStopped",
            AlertKind::Alarm => "alarm",
            AlertKind::DeviceOnline => "deviceOnline",
            AlertKind::DeviceOffline => "deviceOffline",
            AlertKind::DeviceInactive => "deviceInactive",
            AlertKind::ProximityEnter => "proximityEnter",
            AlertKind::ProximityExit => "proximityExit",
            AlertKind::GeofenceCrossed => "geofenceCrossed",
            AlertKind::DeviceOverspeedEnd => "deviceOverspeedEnd",
            AlertKind::IgnitionOn => "ignitionOn",
            AlertKind::IgnitionOff => "ignitionOff",
            AlertKind::DeviceTowed => "deviceTowed",
        }
    }
}

/// The revision of a fence that an alert is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FenceName {
    /// Id of the fence.
    pub id: Arc<str>,
    /// Name of the fence.
    pub name: Arc<str>,
    /// Revision of the fence.
    pub rev: u64,
}

/// The part of an alert that the geo-engine determines. The caller adds the fix that caused it.
#[derive(Debug, Clone, PartialEq)]
pub struct AlertFacts {
    /// Kind of the alert.
    pub kind: AlertKind,
    /// The fence, if the alert is about one.
    pub fence: Option<FenceName>,
    /// The previous accepted fix.
    pub previous: Option<Fix>,
    /// Time since the visit began, since the device came to the place of its stop, or since its
    /// last fix, in milliseconds.
    pub dwell_ms: Option<i64>,
    /// Speed limit, in metres per second.
    pub limit_mps: Option<f64>,
    /// Measured speed, in metres per second.
    pub value_mps: Option<f64>,
    /// The alarm text of the device, the reason for offline, or the other device.
    pub reason: Option<String>,
}

impl AlertFacts {
    pub(crate) fn new(kind: AlertKind, previous: Option<&Fix>) -> Self {
        let previous = previous.cloned();
        AlertFacts {
            kind,
            fence: None,
            previous,
            dwell_ms: None,
            limit_mps: None,
            value_mps: None,
            reason: None,
        }
    }

    pub(crate) fn of_fence(kind: AlertKind, fence: &Fence, previous: Option<&Fix>) -> Self {
        let name = FenceName {
            id: Arc::clone(&fence.id),
            name: Arc::clone(&fence.name),
            rev: fence.rev,
        };
        AlertFacts {
            fence: Some(name),
            ..AlertFacts::new(kind, previous)
        }
    }
}
