//! A named area, with the devices it applies to and its alert rules.

use std::sync::Arc;

use crate::bounds::{self, Bounds};
use crate::circle::Circle;
use crate::coordinate::Coordinate;
use crate::corridor::Stretch;
use crate::device_key::device_name;
use crate::distance::Surroundings;
use crate::fix::Fix;
use crate::glob;
use crate::group_members::GroupMembers;
use crate::polygon::Polygon;
use crate::schedule::FenceSchedule;
use crate::speed_rule::SpeedRule;

/// One revision of a fence. [`Fence::from_geojson`] creates and validates it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Fence {
    pub(crate) id: Arc<str>,
    pub(crate) name: Arc<str>,
    pub(crate) rev: u64,
    pub(crate) parts: Vec<FencePart>,
    pub(crate) regions: Vec<String>,
    pub(crate) devices: Vec<String>,
    pub(crate) group_members: Option<Box<GroupMembers>>,
    pub(crate) dwell_ms: Option<i64>,
    pub(crate) min_samples: u32,
    pub(crate) hysteresis_m: f64,
    pub(crate) speed_limit_mps: Option<f64>,
    /// Time that an overspeed must last before it is reported, in milliseconds. With it, the end of
    /// the overspeed is reported, too.
    pub(crate) speed_limit_after_ms: Option<i64>,
    /// Time that a crossing must last before it counts, in milliseconds.
    pub(crate) confirm_ms: Option<i64>,
    /// Limit of a fix's error radius, in metres. Less accurate fixes are ignored for this fence.
    pub(crate) max_accuracy_m: Option<f64>,
    /// Longest way between two fixes outside that can give a `geofenceCrossed`, in metres.
    pub(crate) crossed_within_m: Option<f64>,
    /// Hours in which the fence is active; always without one.
    pub(crate) schedule: Option<FenceSchedule>,
    /// Whether devices that are already inside a new fence get an enter alert.
    pub(crate) announce: bool,
}

/// A fence is the union of its parts.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum FencePart {
    Polygon(Polygon),
    Circle(Circle),
    Stretch(Stretch),
}

impl Fence {
    /// Id of the fence: at most 128 bytes.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Name of the fence; its id if it has no name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Revision number, chosen by the caller.
    #[must_use]
    pub fn rev(&self) -> u64 {
        self.rev
    }

    /// Duration of a visit until a `geofenceDwell` alert, in milliseconds.
    #[must_use]
    pub fn dwell_ms(&self) -> Option<i64> {
        self.dwell_ms
    }

    /// Speed above which a device inside gets an alert, in metres per second.
    #[must_use]
    pub fn speed_limit_mps(&self) -> Option<f64> {
        self.speed_limit_mps
    }

    /// The speed limit, if the end of an overspeed is reported, too.
    pub(crate) fn speed_rule(&self) -> Option<SpeedRule> {
        let limit = self.speed_limit_mps.zip(self.speed_limit_after_ms);
        limit.map(|(limit_mps, after_ms)| SpeedRule {
            limit_mps,
            after_ms,
        })
    }

    /// Whether a fix is accurate enough for this fence.
    pub(crate) fn is_judged_by(&self, fix: &Fix) -> bool {
        let errors = fix.accuracy_m.zip(self.max_accuracy_m);
        errors.is_none_or(|(error_m, max_m)| error_m <= max_m)
    }

    /// Whether the fence is active at a time.
    pub(crate) fn is_active(&self, ts_ms: i64) -> bool {
        let schedule = self.schedule.as_ref();
        schedule.is_none_or(|schedule| schedule.is_active(ts_ms))
    }

    /// The regions of the devices that the fence applies to; empty for all regions.
    #[must_use]
    pub fn regions(&self) -> &[String] {
        &self.regions
    }

    /// The groups of vehicles that the fence applies to, if it names some.
    #[must_use]
    pub fn group_members(&self) -> Option<&GroupMembers> {
        self.group_members.as_deref()
    }

    /// Whether the fence applies to a device: its region is listed (or none is), it is in one of
    /// the groups (or there is none), and a pattern matches it (or there is none). `device` is its
    /// key or its name; only the key tells a tenant's device from a member with the same name.
    #[must_use]
    pub fn concerns(&self, region: &str, device: &str) -> bool {
        self.applies_in(region)
            && (self.group_members()).is_none_or(|members| members.has(region, device))
            && (self.devices.is_empty()
                || self
                    .devices
                    .iter()
                    .any(|pattern| glob::matches(pattern, device_name(device))))
    }

    /// Whether the fence applies to devices of a region. The entry `NAME:*` stands for all regions
    /// `NAME:…`.
    #[must_use]
    pub fn applies_in(&self, region: &str) -> bool {
        let covers = |entry: &String| match entry.strip_suffix('*') {
            Some(prefix) if prefix.ends_with(':') => region.starts_with(prefix),
            _ => entry == region,
        };
        self.regions.is_empty() || self.regions.iter().any(covers)
    }

    /// Whether `at` is inside or on the boundary.
    #[must_use]
    pub fn contains(&self, at: Coordinate) -> bool {
        self.parts.iter().any(|part| part.contains(at))
    }

    /// Whether a device that was inside still counts as inside: it is inside, or outside by no more
    /// than `hysteresis_m`.
    pub(crate) fn holds(&self, at: Coordinate) -> bool {
        if self.contains(at) {
            return true;
        }
        let around = Surroundings::new(at, self.hysteresis_m);
        self.hysteresis_m > 0.0
            && self
                .parts
                .iter()
                .any(|part| part.outside_m(at, &around) <= self.hysteresis_m)
    }

    /// Whether a device can count as inside while its last position is outside: near the edge, or
    /// until further or more accurate fixes confirm it.
    #[must_use]
    pub fn can_hold_outside(&self) -> bool {
        self.hysteresis_m > 0.0
            || self.min_samples > 1
            || self.confirm_ms.is_some()
            || self.max_accuracy_m.is_some()
    }

    /// A box around the whole fence: west, south, east and north in degrees.
    #[must_use]
    pub fn envelope(&self) -> [f64; 4] {
        let mut sides = [f64::MAX, f64::MAX, f64::MIN, f64::MIN];
        for bounds in self.bounds() {
            let ([west, south], [east, north]) = (bounds.lower(), bounds.upper());
            sides = [
                sides[0].min(west),
                sides[1].min(south),
                sides[2].max(east),
                sides[3].max(north),
            ];
        }
        let degrees = |units: f64| units / f64::from(crate::UNITS_PER_DEGREE);
        let [west, south, east, north] = sides.map(degrees);
        let (south, north) = (south.clamp(-90.0, 90.0), north.clamp(-90.0, 90.0));
        match -180.0 <= west && west <= east && east <= 180.0 {
            true => [west, south, east, north],
            false => [-180.0, south, 180.0, north],
        }
    }

    /// Boxes that together contain the fence.
    pub(crate) fn bounds(&self) -> impl Iterator<Item = Bounds> {
        self.parts.iter().flat_map(|part| part.bounds(0.0))
    }
}

impl FencePart {
    pub(crate) fn contains(&self, at: Coordinate) -> bool {
        match self {
            FencePart::Polygon(polygon) => polygon.contains(at),
            FencePart::Circle(circle) => circle.contains(at),
            FencePart::Stretch(stretch) => stretch.contains(at),
        }
    }

    /// Distance to the boundary in metres, negative inside. For a polygon, it is a lower bound, and
    /// infinite (of either sign) beyond the reach of the surroundings.
    pub(crate) fn outside_m(&self, at: Coordinate, around: &Surroundings) -> f64 {
        match self {
            FencePart::Polygon(polygon) => {
                let distance = polygon.edge_distance_m(around);
                if polygon.contains(at) {
                    -distance
                } else {
                    distance
                }
            }
            FencePart::Circle(circle) => circle.outside_m(at),
            FencePart::Stretch(stretch) => stretch.outside_m(at),
        }
    }

    /// The boxes of all places inside the part, or outside it by at most `reach_m`.
    pub(crate) fn bounds(&self, reach_m: f64) -> impl Iterator<Item = Bounds> {
        let (a, b, reach_m) = match self {
            FencePart::Polygon(polygon) => {
                let corner = |lat, lon| {
                    Coordinate::from_e7(lat, lon).expect("a polygon's box is on the globe")
                };
                (
                    corner(polygon.lat_min, polygon.lon_min),
                    corner(polygon.top, polygon.lon_max),
                    reach_m,
                )
            }
            FencePart::Circle(circle) => (circle.center, circle.center, circle.radius_m + reach_m),
            FencePart::Stretch(stretch) => (stretch.from, stretch.to, stretch.buffer_m + reach_m),
        };
        bounds::around(a, b, reach_m)
    }
}
