//! Divides the figures of a period at a midnight inside it, as in the time zone of India.
//!
//! `stored figures, track, alerts ─► **divided period** ─► sums by day`. The two parts always add
//! up to the stored figures.

use meridian_geo_engine::AlertKind;
use meridian_proto::v1::{Alert, Figures};
use meridian_shard::history::{AlertsOf, EventPlace, HistoryReader};

/// One period, and the time at which it is divided.
pub(super) struct DividedPeriod<'a> {
    /// Its stored figures, one for each device or region; at least one.
    pub(super) rows: &'a [Figures],
    pub(super) at_ms: i64,
    /// Selects the regions.
    pub(super) is_wanted: &'a dyn Fn(&str) -> bool,
}

impl DividedPeriod<'_> {
    fn bounds_ms(&self) -> [i64; 3] {
        [self.rows[0].starts_ms, self.at_ms, self.rows[0].ends_ms]
    }

    fn sum(&self, of: fn(&Figures) -> i64) -> i64 {
        self.rows.iter().map(of).sum()
    }

    fn empty_parts(&self) -> [Figures; 2] {
        [0, 1].map(|at| Figures {
            starts_ms: self.bounds_ms()[at],
            ends_ms: self.bounds_ms()[at + 1],
            revision: self.rows.iter().map(|row| row.revision).sum(),
            ..Figures::default()
        })
    }

    /// The parts of the figures of the devices with these keys.
    pub(super) fn of_devices(&self, history: &HistoryReader<'_>, keys: &[String]) -> [Figures; 2] {
        let [mut first, mut second] = self.empty_parts();
        let (mut first_m, mut first_ms) = (0.0, 0);
        for key in keys {
            let track = history.of_device(key);
            let driven = track.driven(&self.bounds_ms(), self.is_wanted);
            first_m += driven[0].distance_m;
            first_ms += driven[0].moving_ms;
            for (part, driven) in [&mut first, &mut second].into_iter().zip(driven) {
                let speed_mps = (driven.speed_max_mps * 1000.0).round() / 1000.0;
                part.speed_max_mps = Some(part.speed_max_mps().max(speed_mps));
                let last = track.last_accepted(part.ends_ms - 1);
                let last = last.filter(|point| (self.is_wanted)(&point.region));
                part.heard_until_ms = part.heard_until_ms.max(last.map(|point| point.fix.ts_ms));
            }
        }
        let whole_m: f64 = self.rows.iter().map(Figures::distance_m).sum();
        first.distance_m = Some(whole_m.min(first_m));
        second.distance_m = Some(whole_m - first.distance_m());
        [first.moving_s, second.moving_s] = shares(self.sum(Figures::moving_s), seconds(first_ms));
        // The figures of a new device lack the beginning of the period, never its end.
        let second_s = seconds(second.ends_ms - self.at_ms) * self.sum(|_| 1);
        [second.stopped_s, first.stopped_s] =
            shares(self.sum(Figures::stopped_s), second_s - second.moving_s());
        [first, second]
    }

    /// The parts of the figures of a fence, for all devices or for those with these keys.
    pub(super) fn of_fence(
        &self,
        history: &HistoryReader<'_>,
        fence: &str,
        keys: Option<&[String]>,
    ) -> [Figures; 2] {
        let [starts_ms, at_ms, ends_ms] = self.bounds_ms();
        let crossings = self.crossings(history, fence, keys);
        let before = |end_ms: i64| crossings.iter().filter(move |(ts_ms, _)| *ts_ms < end_ms);
        let added_ms = |end_ms: i64| -> i64 {
            before(end_ms)
                .map(|(ts_ms, step)| step * (end_ms - ts_ms))
                .sum()
        };
        // The time that no crossing explains is that of the devices that were inside at first.
        let (stay_s, length_ms) = (self.sum(Figures::stay_s), ends_ms - starts_ms);
        let inside = (stay_s * 1000 - added_ms(ends_ms) + length_ms / 2) / length_ms;
        let first_ms = inside * (at_ms - starts_ms) + added_ms(at_ms);
        let count =
            |of: i64| -> i64 { before(at_ms).map(|(_, step)| i64::from(*step == of)).sum() };
        let [mut first, mut second] = self.empty_parts();
        [first.stay_s, second.stay_s] = shares(stay_s, seconds(first_ms));
        [first.entries, second.entries] = shares(self.sum(Figures::entries), count(1));
        [first.exits, second.exits] = shares(self.sum(Figures::exits), count(-1));
        let (devices, in_first) = (self.sum(Figures::devices), inside + first.entries());
        first.devices = Some(in_first.min(devices).max(0));
        second.devices = Some(
            (in_first - first.exits() + second.entries())
                .min(devices)
                .max(0),
        );
        [first, second]
    }

    /// The times of the entries, each with 1, and of the exits, each with -1.
    fn crossings(
        &self,
        history: &HistoryReader<'_>,
        fence: &str,
        keys: Option<&[String]>,
    ) -> Vec<(i64, i64)> {
        let sources = match keys {
            Some(keys) => keys.iter().map(|key| AlertsOf::Device(key)).collect(),
            None => vec![AlertsOf::Fence(fence)],
        };
        let [from, _, to] = self.bounds_ms().map(EventPlace::before);
        let mut crossings = Vec::new();
        for source in sources {
            history.alerts(source, &from..&to, false, &mut |alert: Alert| {
                let is = |kind: AlertKind| i64::from(alert.r#type == kind.as_str());
                let step = is(AlertKind::GeofenceEnter) - is(AlertKind::GeofenceExit);
                let is_there = alert.fence.is_some_and(|its| its.id == fence);
                if step != 0 && is_there && (self.is_wanted)(&alert.region) {
                    crossings.push((alert.ts_ms, step));
                }
                true
            });
        }
        crossings
    }
}

/// A share of a whole, and the rest.
fn shares(whole: i64, share: i64) -> [Option<i64>; 2] {
    let share = share.min(whole).max(0);
    [Some(share), Some(whole - share)]
}

fn seconds(ms: i64) -> i64 {
    (ms + 500) / 1000
}
