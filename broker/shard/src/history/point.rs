//! One position in the track of a device.

use std::sync::Arc;

use meridian_geo_engine::{Coordinate, Fix, Travel, device_name};
use meridian_proto::v1;

use super::way::WayStep;
use crate::convert::position_from_fix;
use crate::event::event_id;

/// A fix, and its result in the order of time.
#[derive(Debug, Clone, PartialEq)]
pub struct TrackPoint {
    /// The fix as the device has sent it.
    pub fix: Fix,
    /// The region to which it was sent.
    pub region: Arc<str>,
    /// Its result.
    pub role: PointRole,
    /// The place and the accuracy that count instead of those of the fix, which is within the error
    /// of the receiver.
    pub judged: Option<(Coordinate, Option<f64>)>,
    /// Set if the movement filter passes it: the way since the last such point, in millimetres.
    pub way_mm: Option<i64>,
    /// The revision of the fences by which it is judged.
    pub fences_revision: u64,
    /// The event that consumers got.
    pub published: Option<PublishedPoint>,
}

/// The result of a fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PointRole {
    /// Accepted. The device has travelled there from the point before.
    Step,
    /// Accepted. The device has not driven since the point before: any distance was carried.
    Carried,
    /// Accepted, without a distance: the place before was wrong.
    Jump,
    /// An old place, which the device has repeated while it moved on.
    Stale,
    /// Too far from the point before.
    Outlier,
    /// Late, and not judged yet.
    Waiting,
    /// Never judged: too late, or its time has another place.
    Ignored,
    /// The point before, reported again with another alarm or ignition.
    Repeated,
}

impl PointRole {
    /// By the number that blocks store.
    pub(super) const ALL: [PointRole; 8] = [
        PointRole::Step,
        PointRole::Jump,
        PointRole::Outlier,
        PointRole::Waiting,
        PointRole::Ignored,
        PointRole::Repeated,
        PointRole::Carried,
        PointRole::Stale,
    ];

    /// The number that blocks store.
    pub(super) fn number(self) -> i64 {
        Self::ALL.iter().take_while(|role| **role != self).count() as i64
    }

    /// The role of an accepted fix.
    pub(crate) fn of_step(before: Option<Coordinate>, place: Coordinate, step: WayStep) -> Self {
        match step.step_m > 0.0 || before == Some(place) {
            true if step.travel == Travel::Carried => PointRole::Carried,
            true => PointRole::Step,
            false => PointRole::Jump,
        }
    }

    /// Whether the device counts as having been there.
    #[must_use]
    pub fn is_accepted(self) -> bool {
        matches!(self, PointRole::Step | PointRole::Carried | PointRole::Jump)
    }
}

/// The fields of [`v1::EnrichedPosition`] beside the fix.
#[derive(Debug, Clone, PartialEq)]
pub struct PublishedPoint {
    /// The shard of the event.
    pub shard: Arc<str>,
    /// Its offset.
    pub offset: u64,
    pub(super) received_ms: i64,
    pub(super) distance_m: Option<f64>,
    pub(super) speed_calc_mps: Option<f64>,
    pub(super) odometer_m: f64,
    pub(super) fences: Vec<Arc<str>>,
    pub(super) suppressed: u64,
    pub(super) is_late: bool,
}

impl PublishedPoint {
    pub(crate) fn of(event: &v1::EnrichedPosition) -> Self {
        PublishedPoint {
            shard: event.shard.as_str().into(),
            offset: event.offset,
            received_ms: event.received_ts_ms,
            distance_m: event.distance_m,
            speed_calc_mps: event.speed_calc_mps,
            odometer_m: event.odometer_calc_m,
            fences: event.fences.iter().map(|id| id.as_str().into()).collect(),
            suppressed: event.suppressed,
            is_late: event.late,
        }
    }
}

impl TrackPoint {
    /// A point that was neither reported nor published.
    pub(crate) fn new(fix: Fix, region: &str, role: PointRole, fences_revision: u64) -> Self {
        TrackPoint {
            fix,
            region: region.into(),
            role,
            judged: None,
            way_mm: None,
            fences_revision,
            published: None,
        }
    }

    /// Whether the point stays as long as its day. The others serve only repairs.
    pub(super) fn is_lasting(&self) -> bool {
        self.published.is_some() || self.way_mm.is_some()
    }

    /// The place at which the device counts to be.
    #[must_use]
    pub fn place(&self) -> Coordinate {
        self.judged.map_or(self.fix.at, |(place, _)| place)
    }

    /// The fix at that place.
    #[must_use]
    pub fn judged_fix(&self) -> Fix {
        let (at, accuracy_m) = self.judged.unwrap_or((self.fix.at, self.fix.accuracy_m));
        Fix {
            at,
            accuracy_m,
            ..self.fix.clone()
        }
    }

    /// The event of the point, if it was published. `device` is the key of its device.
    #[must_use]
    pub fn event(&self, device: &str) -> Option<v1::EnrichedPosition> {
        let published = self.published.as_ref()?;

        Some(v1::EnrichedPosition {
            position: Some(match published.is_late {
                true => position_from_fix(&self.fix),
                false => position_from_fix(&self.judged_fix()),
            }),
            event_id: event_id(&published.shard, published.offset),
            device: device_name(device).to_owned(),
            region: self.region.to_string(),
            shard: published.shard.to_string(),
            offset: published.offset,
            received_ts_ms: published.received_ms,
            distance_m: published.distance_m,
            speed_calc_mps: published.speed_calc_mps,
            odometer_calc_m: published.odometer_m,
            fences: published.fences.iter().map(ToString::to_string).collect(),
            suppressed: published.suppressed,
            late: published.is_late,
        })
    }
}
