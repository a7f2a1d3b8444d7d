//! Replays a trace through the engine.

use std::collections::{BTreeMap, HashMap};

use meridian_geo_engine::{
    AlertKind, Class, Fix, GeoEngine, Observation, Settings, StopRules, Suppressed, Verdict,
    decode_json,
};

use super::files::Case;

/// The path of the fixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// All fixes go through the log.
    Observe,
    /// Only the fixes that the leader does not suppress go through the log.
    Suppress,
}

/// Results of a replay.
pub(crate) struct Outcome {
    pub(crate) engine: GeoEngine,
    /// By device: the fixes that were suppressed since its last one in the log.
    pending: HashMap<String, Suppressed>,
    /// Class of each row.
    pub(crate) classes: Vec<&'static str>,
    /// By device and fence: enter, exit and dwell alerts with their times, in order.
    pub(crate) events: BTreeMap<(String, String), Vec<(AlertKind, i64)>>,
    /// By device: stopped and moving alerts, with their time and that of the anchor.
    pub(crate) stops: BTreeMap<String, Vec<(AlertKind, i64, i64)>>,
    /// By device: times of reported fixes that were not late.
    pub(crate) kept: BTreeMap<String, Vec<i64>>,
    /// Number of reports for late fixes.
    pub(crate) late_reports: usize,
    pub(crate) logged: usize,
}

pub(crate) fn run(case: &Case, path: Path) -> Outcome {
    let settings = Settings {
        min_distance_m: 50.0,
        max_silence_ms: None,
        max_speed_mps: None,
        max_future_ms: 0,
    };
    let mut engine = GeoEngine::new(settings);
    engine.set_fences(case.fences.clone());
    // The written rules hold whether or not every message counts.
    engine.count_every_message((path == Path::Suppress).then(StopRules::default));
    engine.infer_unseen(true);
    engine.use_long_ids(true);
    let mut outcome = Outcome {
        engine,
        pending: HashMap::new(),
        classes: Vec::new(),
        events: BTreeMap::new(),
        stops: BTreeMap::new(),
        kept: BTreeMap::new(),
        late_reports: 0,
        logged: 0,
    };
    for row in &case.rows {
        let fix = decode_json(row.payload.as_bytes()).map(|mut fixes| fixes.remove(0));
        let class = match fix {
            Ok(Ok(fix)) => outcome.replay(&row.device, &case.region, &fix, path),
            _ => "rejected",
        };
        outcome.classes.push(class);
    }
    for (device, suppressed) in &outcome.pending {
        outcome.engine.touch(device, suppressed);
    }
    let usable = case.rows.len()
        - outcome
            .classes
            .iter()
            .filter(|class| **class == "rejected")
            .count();
    assert_eq!(
        outcome.logged < usable,
        path == Path::Suppress,
        "only suppression saves entries"
    );
    outcome
}

impl Outcome {
    /// Sends a fix on its path. Returns its class.
    fn replay(&mut self, device: &str, region: &str, fix: &Fix, path: Path) -> &'static str {
        let now_ms = fix.ts_ms;
        let verdict = match path {
            Path::Observe => Verdict::Log,
            Path::Suppress => {
                let pending = self.pending.get(device);
                self.engine.admit(device, region, fix, pending, now_ms)
            }
        };
        match verdict {
            Verdict::Log => {
                let pending = self.pending.remove(device);
                let before = pending.as_ref();
                let engine = &mut self.engine;
                let observation = engine.observe(device, region, fix, before, false, now_ms);
                self.logged += 1;
                self.take(device, now_ms, observation)
            }
            Verdict::Suppress(suppressed) => {
                self.engine.positions_mut().update(device, region, fix);
                self.pending.insert(device.to_owned(), suppressed);
                "accepted"
            }
            Verdict::Duplicate => "duplicate",
            Verdict::Reject(reason) => panic!("{fix:?} {reason}: no such rule is on"),
        }
    }

    fn take(&mut self, device: &str, ts_ms: i64, observation: Observation) -> &'static str {
        let sorted = observation
            .alerts
            .is_sorted_by(|a, b| (a.kind, &a.fence) <= (b.kind, &b.fence));
        assert!(sorted, "alerts of one fix come in order");
        for alert in observation.alerts {
            match (&alert.fence, alert.kind) {
                (Some(fence), kind) => {
                    let key = (device.to_owned(), fence.id.to_string());
                    self.events.entry(key).or_default().push((kind, ts_ms));
                }
                (None, kind) => {
                    let anchor_ms = ts_ms - alert.dwell_ms.expect("stops know how long");
                    self.stops
                        .entry(device.to_owned())
                        .or_default()
                        .push((kind, ts_ms, anchor_ms));
                }
            }
        }
        match (&observation.class, &observation.report) {
            (Class::Accepted, Some(report)) => {
                assert!(!report.late);
                self.kept.entry(device.to_owned()).or_default().push(ts_ms);
            }
            (Class::Late, report) => {
                assert!(
                    report.as_ref().is_some_and(|report| report.late),
                    "late fixes are forwarded"
                );
                self.late_reports += 1;
            }
            (_, report) => assert!(report.is_none() || observation.class == Class::Accepted),
        }
        match observation.class {
            Class::Accepted => "accepted",
            Class::Late => "late",
            Class::Duplicate => "duplicate",
            Class::Rejected(_) => "rejected",
        }
    }
}
