//! Finds the devices that a report brings near to each other, and those that it separates.
//!
//! Uses reported positions only: they are equal on all replicas, and there are few of them. So the
//! result is as exact as the movement filter.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GeoEngine;
use crate::alert::{AlertFacts, AlertKind};
use crate::coordinate::Coordinate;
use crate::device_key::{device_name, key_prefix};
use crate::fix::Fix;
use crate::movement::TimedPoint;
use crate::position_cache::PositionCache;

/// Limit of alerts of each kind for one report, in a crowd. The first neighbours by name count, so
/// that a device that leaves a crowd leaves those that it was reported near to.
const ALERTS_MAX: usize = 100;
/// Smallest edge of the cells in which neighbours are searched, in metres.
const CELL_M_MIN: f64 = 50.0;

/// Reported positions, kept while proximity alerts are enabled.
#[derive(Debug)]
pub(super) struct Proximity {
    /// Distance up to which two devices are near to each other, in metres.
    radius_m: f64,
    reported: PositionCache,
    /// See [`GeoEngine::compare_all_neighbours`].
    compares_all: bool,
    /// See [`GeoEngine::keep_tenants_apart`].
    keeps_apart: bool,
}

impl GeoEngine {
    /// Enables alerts for devices that come within `radius_m` of each other; `None` disables them.
    pub fn set_proximity(&mut self, radius_m: Option<f64>) {
        let known = self.proximity.as_ref().map(|proximity| proximity.radius_m);
        if known == radius_m {
            return;
        }
        self.proximity = radius_m.map(|radius_m| {
            let mut proximity = Proximity {
                radius_m,
                reported: PositionCache::with_cells(radius_m.max(CELL_M_MIN)),
                compares_all: false,
                keeps_apart: false,
            };
            for (name, tracked) in self.devices.iter().filter(|(_, known)| !known.is_aside) {
                proximity.put(name, &tracked.device.region, tracked.device.reported);
            }
            proximity
        });
    }

    /// Whether the next reports are compared with all neighbours, or only with the nearest, as
    /// release 0.1 does. In a crowd, that release reports devices that stay where they are.
    pub fn compare_all_neighbours(&mut self, all: bool) {
        if let Some(proximity) = &mut self.proximity {
            proximity.compares_all = all;
        }
    }

    /// Whether the next reports are compared only with devices whose keys have the same prefix. If
    /// that is a region, the engine cannot tell its tenant, so each such region is kept apart.
    pub fn keep_tenants_apart(&mut self, apart: bool) {
        if let Some(proximity) = &mut self.proximity {
            proximity.keeps_apart = apart;
        }
    }
}

impl Proximity {
    pub(super) fn reported(&self) -> &PositionCache {
        &self.reported
    }

    pub(super) fn put(&mut self, device: &str, region: &str, reported: TimedPoint) {
        let fix = Fix::new(reported.ts_ms, reported.at);
        self.reported.put(device, region, &fix);
    }

    pub(super) fn remove(&mut self, device: &str) {
        self.reported.remove(device);
    }

    /// Whether `device` gets alerts about `other`.
    fn is_compared(&self, device: &str, other: &str) -> bool {
        other != device && (!self.keeps_apart || key_prefix(other) == key_prefix(device))
    }

    /// Moves the reported position of `device` from `from`, if it had one, to `to`. Returns alerts
    /// for the devices that came within the radius, and for those that left it.
    pub(super) fn report(
        &mut self,
        device: &str,
        region: &str,
        from: Option<Coordinate>,
        to: TimedPoint,
        previous: Option<&Fix>,
    ) -> Vec<AlertFacts> {
        let (come, gone) = if self.compares_all {
            // The limit applies to the changes. In a limited set of neighbours, devices would come
            // and go that stay where they are.
            let only_at = |at, other| {
                let counts = |known: &str| self.is_compared(device, known);
                let reported = &self.reported;
                reported.within_only(counts, at, other, self.radius_m, ALERTS_MAX)
            };
            let gone = from.map(|from| only_at(from, Some(to.at)));
            (only_at(to.at, from), gone.unwrap_or_default())
        } else {
            self.compare_nearest(device, from, to.at)
        };
        self.put(device, region, to);
        let alert = |kind, other: &Arc<str>| AlertFacts {
            reason: Some(device_name(other).to_owned()),
            ..AlertFacts::new(kind, previous)
        };
        let come = come
            .iter()
            .map(|other| alert(AlertKind::ProximityEnter, other));
        let gone = gone
            .iter()
            .map(|other| alert(AlertKind::ProximityExit, other));
        come.chain(gone).collect()
    }

    /// The devices that are near to `to` and not to `from`, and the reverse. Of the devices near to
    /// each place, only the nearest count, as in release 0.1.
    fn compare_nearest(
        &self,
        device: &str,
        from: Option<Coordinate>,
        to: Coordinate,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let near = |at| -> BTreeSet<Arc<str>> {
            // Find all of them: with a limit here, replicas could choose different ones at equal
            // distances.
            let found = self.reported.within(at, self.radius_m, usize::MAX);
            let others = found.into_iter().map(|located| located.device);
            others
                .filter(|other| self.is_compared(device, other))
                .take(ALERTS_MAX)
                .map(Arc::from)
                .collect()
        };
        let (before, now) = (from.map(near).unwrap_or_default(), near(to));
        let come = now.difference(&before).cloned().collect();
        let gone = before.difference(&now).cloned().collect();
        (come, gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::movement::Settings;

    fn engine() -> GeoEngine {
        GeoEngine::new(Settings {
            min_distance_m: 10.0,
            max_silence_ms: None,
            max_speed_mps: None,
            max_future_ms: i64::MAX,
        })
    }

    /// Moves `device` to `east_m` metres east of a fixed place at `ts_ms`. Returns its alerts.
    fn at(engine: &mut GeoEngine, device: &str, ts_ms: i64, east_m: f64) -> Vec<String> {
        let at = Coordinate::from_degrees(0.0, east_m / 111_195.08).expect("a place");
        let seen = engine.observe(device, "r", &Fix::new(ts_ms, at), None, false, ts_ms);
        seen.alerts
            .into_iter()
            .map(|alert| {
                let other = alert.reason.unwrap_or_default();
                format!("{} {other}", alert.kind.as_str())
            })
            .collect()
    }

    #[test]
    fn two_devices_give_one_alert_when_they_come_close_and_one_when_they_part() {
        let mut engine = engine();
        assert!(at(&mut engine, "a", 1, 0.0).is_empty());
        engine.set_proximity(Some(100.0));
        assert!(at(&mut engine, "b", 1, 500.0).is_empty());
        assert_eq!(at(&mut engine, "b", 2, 90.0), ["proximityEnter a"]);
        assert!(at(&mut engine, "b", 3, 50.0).is_empty());
        assert!(at(&mut engine, "a", 4, 20.0).is_empty());
        assert_eq!(
            at(&mut engine, "c", 5, 30.0),
            ["proximityEnter a", "proximityEnter b"]
        );
        assert_eq!(
            at(&mut engine, "a", 6, 400.0),
            ["proximityExit b", "proximityExit c"]
        );
        engine.set_proximity(None);
        assert!(at(&mut engine, "a", 7, 40.0).is_empty());
    }

    #[test]
    fn in_a_crowd_only_devices_that_come_or_go_are_reported() {
        let mut engine = engine();
        engine.set_proximity(Some(100.0));
        engine.compare_all_neighbours(true);
        let crowd = ALERTS_MAX + 50;
        let name = |number: usize| format!("d{number:03}");
        for number in 0..crowd {
            at(&mut engine, &name(number), 1, 0.5 * number as f64);
        }
        let first = |kind: &str| -> Vec<String> {
            let names = (0..ALERTS_MAX).map(name);
            names.map(|name| format!("{kind} {name}")).collect()
        };
        assert_eq!(at(&mut engine, "truck", 1, 0.0), first("proximityEnter"));
        // Other devices are the nearest there, and all are still near.
        assert!(at(&mut engine, "truck", 2, 70.0).is_empty());
        assert_eq!(at(&mut engine, "truck", 3, 900.0), first("proximityExit"));
        // One device has left the crowd, and the next one by name takes its place.
        at(&mut engine, &name(0), 4, 500.0);
        let back = at(&mut engine, "truck", 5, 0.0);
        assert_eq!(back.len(), ALERTS_MAX);
        assert_eq!(back[0], "proximityEnter d001");
    }

    /// Replicas of both releases apply the same entries.
    #[test]
    fn without_a_request_the_nearest_neighbours_count_as_in_release_0_1() {
        let mut engine = engine();
        engine.set_proximity(Some(100.0));
        for number in 0..=ALERTS_MAX {
            at(
                &mut engine,
                &format!("d{number:03}"),
                1,
                0.5 * number as f64,
            );
        }
        at(&mut engine, "truck", 1, 0.0);
        assert_eq!(
            at(&mut engine, "truck", 2, 50.0),
            ["proximityEnter d100", "proximityExit d000"]
        );
    }

    #[test]
    fn a_restored_device_has_the_neighbours_that_it_had() {
        let mut engine = engine();
        at(&mut engine, "a", 1, 0.0);
        at(&mut engine, "b", 1, 50.0);
        let mut restored = self::engine();
        restored.set_proximity(Some(100.0));
        for device in ["a", "b"] {
            let state = engine.device_state(device).expect("known");
            restored
                .restore_device(device, &state)
                .expect("what was written");
        }
        assert!(at(&mut restored, "b", 2, 20.0).is_empty());
        assert_eq!(at(&mut restored, "b", 3, 200.0), ["proximityExit a"]);
    }
}
