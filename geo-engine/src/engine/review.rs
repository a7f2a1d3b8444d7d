//! Changes of the fences around devices that stand still.
//!
//! `new fences ─► **review** ─► done`. A new fence around a parked vehicle causes no alert, unless
//! the fence has `announce`. A deleted fence ends its visits with an alert. The devices are
//! reviewed in parts, so that a change of the fences blocks nothing. A fix before its device's turn
//! is processed as if the review had been done.

use std::sync::Arc;

use super::GeoEngine;
use crate::alert::{AlertFacts, AlertKind};
use crate::device::TrackedDevice;
use crate::fence::Fence;
use crate::fence_index::EVENT_WORK;
use crate::fix::Fix;
use crate::visit::{PendingFenceChange, Visit, VisitDevice, fence_changed};

impl GeoEngine {
    /// Begins a review of the devices after a change of the fences; `None` ends it.
    pub fn set_fence_change(&mut self, change: Option<PendingFenceChange>) {
        self.fence_change = change;
    }

    /// Whether a review of the devices is in progress.
    #[must_use]
    pub fn is_reviewing(&self) -> bool {
        self.fence_change.is_some()
    }

    /// Whether a review would change the visits of the device at its current place.
    #[must_use]
    pub fn needs_review(&self, device: &str) -> bool {
        let Some(tracked) = self.devices.get(device).filter(|known| !known.is_aside) else {
            return false;
        };
        let state = &tracked.device;
        let subject = VisitDevice::of(device, &state.region, state.last.ts_ms);
        let inside = self
            .fences
            .containing_where(subject.region, state.last.at, |fence| {
                is_at(fence, subject, &state.last) && !has_closed(fence, state)
            });
        let is_visited = |id: &Arc<str>| {
            state
                .visits
                .binary_search_by(|visit| visit.fence.cmp(id))
                .is_ok()
        };
        let is_right = |visit: &Visit| {
            let fence = self.fences.get(&visit.fence);
            let is_held = |fence: &Arc<Fence>| {
                subject.is_named_by(fence) && !is_surely_left(fence, visit, &state.last)
            };
            !visit.inside || fence.is_some_and(is_held)
        };
        !inside.fences.iter().all(|fence| is_visited(&fence.id))
            || !state.visits.iter().all(is_right)
    }

    /// Estimates the work for the review of a device, in the unit of [`EVENT_WORK`]. Each fence at
    /// its place and each visit may give an alert.
    #[must_use]
    pub fn review_work(&self, device: &str) -> usize {
        let fences = self.devices.get(device).map_or(0, |tracked| {
            let state = &tracked.device;
            let near = self.fences.parts_at(Some(&state.region), state.last.at);
            near.len().max(state.visits.len())
        });
        (1 + fences) * EVENT_WORK
    }

    /// Whether the device counts as inside one of these fences. Its last position can be outside:
    /// see [`Fence::can_hold_outside`].
    #[must_use]
    pub fn visits_any(&self, device: &str, fences: &[Arc<Fence>]) -> bool {
        self.devices.get(device).is_some_and(|tracked| {
            let mut inside = tracked.device.visits.iter().filter(|visit| visit.inside);
            inside.any(|visit| fences.iter().any(|fence| fence.id == visit.fence))
        })
    }

    /// Begins visits of new fences around the device, and ends those of deleted or changed ones.
    /// Returns the alerts.
    pub fn review(&mut self, device: &str) -> Vec<AlertFacts> {
        let GeoEngine {
            fences,
            fence_change,
            devices,
            infers_unseen,
            ..
        } = self;
        let Some(tracked) = devices.get_mut(device).filter(|known| !known.is_aside) else {
            return Vec::new();
        };
        tracked.horizon = None;
        let state = &mut tracked.device;
        let (subject, last) = (
            VisitDevice::of(device, &state.region, state.last.ts_ms),
            &state.last,
        );
        let no_change = PendingFenceChange::default();
        let change = fence_change.as_ref().unwrap_or(&no_change);
        let mut alerts = Vec::new();
        let has_left = |visit: &mut Visit| {
            let Some(fence) = fences.get(&visit.fence) else {
                alerts.extend(visit.inside.then(|| change.removed(visit, last, None)));
                return true;
            };
            // The end of its hours has a reason of its own, which the next fix gives.
            let is_left = || subject.is_concern_of(fence) && is_surely_left(fence, visit, last);
            let is_out = visit.inside && (!subject.is_named_by(fence) || is_left());
            alerts.extend(is_out.then(|| fence_changed(fence, visit, last, None)));
            is_out
        };
        let _left: Vec<Visit> = state.visits.extract_if(.., has_left).collect();
        let inside = fences.containing_where(subject.region, last.at, |fence| {
            is_at(fence, subject, last) && !(*infers_unseen && has_closed(fence, state))
        });
        for fence in inside.fences {
            let place = state
                .visits
                .binary_search_by(|visit| visit.fence.cmp(&fence.id));
            // An existing visit stays: the device is inside, or about to enter.
            let Err(at) = place else { continue };
            state.visits.insert(at, Visit::begin(fence, last.ts_ms));
            if fence.announce {
                alerts.push(AlertFacts {
                    reason: Some("fence_added".to_owned()),
                    ..AlertFacts::of_fence(AlertKind::GeofenceEnter, fence, None)
                });
            }
        }
        alerts.sort_by(|a, b| (a.kind, &a.fence).cmp(&(b.kind, &b.fence)));
        self.note_step(device);
        alerts
    }
}

/// Whether a fence applies to a device with this last fix, and can be judged by it.
fn is_at(fence: &Fence, subject: VisitDevice<'_>, last: &Fix) -> bool {
    subject.is_concern_of(fence) && fence.is_judged_by(last)
}

/// Whether the silence of a device has been judged up to a time outside the hours of a fence.
fn has_closed(fence: &Fence, device: &TrackedDevice) -> bool {
    !fence.is_active(device.pace.judged_ms.max(device.last.ts_ms))
}

/// Whether the last fix proves that a device is outside. It does not if it is too inaccurate for
/// the fence, or if the fence requires further fixes, which may show that it was a jump.
fn is_surely_left(fence: &Fence, visit: &Visit, last: &Fix) -> bool {
    !visit.is_counting() && fence.is_judged_by(last) && !fence.holds(last.at)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::Coordinate;
    use crate::fence_index::FenceIndex;
    use crate::movement::Settings;

    fn fence(id: &str, properties: &str) -> Arc<Fence> {
        let text = format!(
            r#"{{"type":"Feature","id":"{id}","properties":{{"name":"N","radius_m":100{properties}}},"geometry":{{"type":"Point","coordinates":[25,60]}}}}"#
        );
        Arc::new(Fence::from_geojson(&text, 3).expect("a fence"))
    }

    fn fix(ts_ms: i64, lat: f64) -> Fix {
        Fix::new(ts_ms, Coordinate::from_degrees(lat, 25.0).expect("a place"))
    }

    /// An engine without fences, and with a device at the centre of the later ones.
    fn engine() -> GeoEngine {
        let mut engine = GeoEngine::new(Settings {
            min_distance_m: 50.0,
            max_silence_ms: None,
            max_speed_mps: None,
            max_future_ms: i64::MAX,
        });
        engine.observe("d", "r", &fix(1_000, 60.0), None, false, 1_000);
        engine
    }

    fn change(engine: &mut GeoEngine, fences: Vec<Arc<Fence>>, gone: &[&Arc<Fence>]) {
        let name = |fence: &&Arc<Fence>| {
            let facts = AlertFacts::of_fence(AlertKind::GeofenceExit, fence, None);
            (Arc::clone(&fence.id), facts.fence.expect("its name"))
        };
        engine.set_fences(Arc::new(FenceIndex::new(fences)));
        engine.set_fence_change(Some(PendingFenceChange {
            gone: gone.iter().map(name).collect(),
        }));
    }

    fn alert_texts(alerts: &[AlertFacts]) -> Vec<String> {
        let text = |alert: &AlertFacts| {
            let fence = alert.fence.as_ref().expect("a fence");
            let reason = alert.reason.as_deref().unwrap_or("-");
            format!(
                "{} {}/{} {reason}",
                alert.kind.as_str(),
                fence.id,
                fence.name
            )
        };
        alerts.iter().map(text).collect()
    }

    #[test]
    fn a_new_fence_around_a_device_causes_no_alert_and_a_deleted_one_does() {
        for is_reviewed_first in [true, false] {
            let (quiet, loud) = (fence("quiet", ""), fence("loud", r#","announce":true"#));
            let mut engine = engine();
            change(&mut engine, vec![Arc::clone(&quiet), loud], &[]);
            assert!(engine.needs_review("d"));
            if is_reviewed_first {
                assert_eq!(
                    alert_texts(&engine.review("d")),
                    ["geofenceEnter loud/N fence_added"]
                );
                assert!(!engine.needs_review("d"));
            }
            let seen = engine.observe("d", "r", &fix(2_000, 60.0), None, false, 2_000);
            let expected: &[&str] = if is_reviewed_first {
                &[]
            } else {
                &["geofenceEnter loud/N fence_added"]
            };
            assert_eq!(alert_texts(&seen.alerts), expected);
            change(&mut engine, Vec::new(), &[&quiet]);
            let alerts = match is_reviewed_first {
                true => engine.review("d"),
                false => {
                    engine
                        .observe("d", "r", &fix(3_000, 60.0), None, false, 3_000)
                        .alerts
                }
            };
            assert_eq!(
                alert_texts(&alerts),
                [
                    "geofenceExit loud/loud fence_removed",
                    "geofenceExit quiet/N fence_removed"
                ]
            );
        }
    }

    #[test]
    fn a_device_exits_a_fence_that_no_longer_applies_to_it() {
        for is_reviewed_first in [true, false] {
            let mut engine = engine();
            change(&mut engine, vec![fence("f", "")], &[]);
            assert_eq!(alert_texts(&engine.review("d")), [""; 0]);
            let others = fence("f", r#","devices":["bus-*"]"#);
            change(&mut engine, vec![others], &[]);
            assert!(engine.needs_review("d"));
            let alerts = match is_reviewed_first {
                true => engine.review("d"),
                false => {
                    let next = fix(3_000, 60.0);
                    engine.observe("d", "r", &next, None, false, 3_000).alerts
                }
            };
            assert_eq!(alert_texts(&alerts), ["geofenceExit f/N fence_changed"]);
            assert!(!engine.needs_review("d"));
        }
    }

    /// Programs put all fences again every night, mostly without a change.
    #[test]
    fn fences_that_are_put_again_do_not_confirm_a_crossing() {
        let rules = r#","min_samples":2,"max_accuracy_m":30"#;
        let mut engine = engine();
        engine.observe("d", "r", &fix(2_000, 61.0), None, false, 2_000);
        let mut see = |ts_s: i64, lat: f64, accuracy_m: f64| {
            change(&mut engine, vec![fence("f", rules)], &[]);
            assert!(!engine.needs_review("d"), "before {ts_s} s");
            assert_eq!(alert_texts(&engine.review("d")), [""; 0]);
            let fix = Fix {
                accuracy_m: Some(accuracy_m),
                ..fix(ts_s * 1000, lat)
            };
            let seen = engine.observe("d", "r", &fix, None, false, fix.ts_ms);
            alert_texts(&seen.alerts)
        };
        assert!(see(4, 60.0, 500.0).is_empty());
        assert!(see(5, 60.0, 5.0).is_empty());
        assert_eq!(see(6, 60.0, 5.0), ["geofenceEnter f/N -"]);
        assert!(see(7, 61.0, 500.0).is_empty());
        assert!(see(8, 61.0, 5.0).is_empty());
        assert!(see(9, 60.0, 5.0).is_empty(), "it was a jump");
        assert!(see(10, 61.0, 5.0).is_empty());
        assert_eq!(see(11, 61.0, 5.0), ["geofenceExit f/N -"]);
    }

    #[test]
    fn a_device_beyond_the_edge_that_counts_as_inside_visits_the_fence_until_it_is_deleted() {
        for rule in [r#","hysteresis_m":50"#, r#","min_samples":3"#] {
            let mut engine = engine();
            let yard = fence("f", rule);
            let others = [fence("g", "")];
            assert!(yard.can_hold_outside() && !others[0].can_hold_outside());
            change(&mut engine, vec![Arc::clone(&yard)], &[]);
            engine.review("d");
            engine.set_fence_change(None);
            // 133 m from the centre of a circle of 100 m.
            let seen = engine.observe("d", "r", &fix(2_000, 60.0012), None, false, 2_000);
            assert!(seen.alerts.is_empty(), "{rule}");
            change(&mut engine, Vec::new(), &[&yard]);
            assert!(
                engine.visits_any("d", &[Arc::clone(&yard)]) && !engine.visits_any("d", &others)
            );
            assert!(engine.needs_review("d"));
            assert_eq!(
                alert_texts(&engine.review("d")),
                ["geofenceExit f/N fence_removed"]
            );
            assert!(!engine.visits_any("d", &[yard]));
        }
    }

    #[test]
    fn an_inaccurate_fix_inside_does_not_delay_an_exit_or_count_for_the_speed() {
        let mut engine = engine();
        let rules = r#","confirm_s":10,"max_accuracy_m":30,"speed_limit_mps":10,"dwell_s":8"#;
        engine.set_fences(Arc::new(FenceIndex::new(vec![fence("f", rules)])));
        let mut see = |ts_s: i64, lat: f64, accuracy_m: f64, speed_mps: f64| {
            let fix = Fix {
                accuracy_m: Some(accuracy_m),
                speed_mps: Some(speed_mps),
                ..fix(ts_s * 1000, lat)
            };
            alert_texts(
                &engine
                    .observe("d", "r", &fix, None, false, fix.ts_ms)
                    .alerts,
            )
        };
        assert!(see(2, 60.0, 5.0, 0.0).is_empty());
        assert_eq!(see(12, 60.0, 5.0, 0.0), ["geofenceEnter f/N -"]);
        assert!(see(15, 60.0, 500.0, 50.0).is_empty(), "the speed is vague");
        assert_eq!(see(20, 60.0, 500.0, 0.0), ["geofenceDwell f/N -"]);
        assert!(see(30, 61.0, 5.0, 0.0).is_empty());
        assert!(see(35, 60.0, 500.0, 0.0).is_empty());
        assert_eq!(see(40, 61.0, 5.0, 0.0), ["geofenceExit f/N -"]);
    }

    #[test]
    fn a_device_that_has_not_left_for_certain_has_not_passed_the_fence() {
        let mut engine = engine();
        let rules = r#","min_samples":3,"crossed_within_m":5000"#;
        engine.set_fences(Arc::new(FenceIndex::new(vec![fence("f", rules)])));
        let mut all = Vec::new();
        let lats = [60.0, 60.0, 60.0, 60.02, 59.98, 60.02];
        for (ts_s, lat) in (2..).zip(lats) {
            let fix = fix(ts_s * 1000, lat);
            all.extend(alert_texts(
                &engine
                    .observe("d", "r", &fix, None, false, fix.ts_ms)
                    .alerts,
            ));
        }
        assert_eq!(all, ["geofenceEnter f/N -", "geofenceExit f/N -"]);
    }

    #[test]
    fn a_crossing_counts_after_its_minimum_duration_and_inaccurate_fixes_do_not_count() {
        let mut engine = engine();
        let patient = fence("f", r#","confirm_s":10,"max_accuracy_m":30"#);
        engine.set_fences(Arc::new(FenceIndex::new(vec![patient])));
        let mut see = |ts_s: i64, lat: f64, accuracy_m: f64| {
            let fix = Fix {
                accuracy_m: Some(accuracy_m),
                ..fix(ts_s * 1000, lat)
            };
            let seen = engine.observe("d", "r", &fix, None, false, fix.ts_ms);
            alert_texts(&seen.alerts)
        };
        assert!(see(2, 60.0, 5.0).is_empty());
        assert!(see(8, 60.0, 5.0).is_empty());
        assert!(see(9, 61.0, 500.0).is_empty(), "it may be anywhere");
        assert_eq!(see(12, 60.0, 5.0), ["geofenceEnter f/N -"]);
        assert!(see(20, 61.0, 5.0).is_empty());
        assert!(
            see(25, 60.0, 5.0).is_empty(),
            "it was a jump of the receiver"
        );
        assert!(see(31, 61.0, 5.0).is_empty());
        assert_eq!(see(41, 61.0, 5.0), ["geofenceExit f/N -"]);
    }
}
