//! The results of each device's last fixes, with the deciding values: the answer to "why is my
//! truck not on the map?".
//!
//! `admission, apply ─► **history** ─► explain`. In memory, on the node that judged the fixes. The
//! values are computed when an explanation is requested.

mod arrivals;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::hash::BuildHasher as _;

pub use arrivals::FixArrivals;
use compact_str::CompactString;
use foldhash::fast::RandomState;
use meridian_geo_engine::{Coordinate, RejectReason, distance_m};
use meridian_prefetch::{PrefetchMap, likely_entries};
use meridian_shard::{FixResult, log};
use parking_lot::{Mutex, RwLock};
use serde::Serialize;
use serde_json::{Value, json};
use smallvec::SmallVec;
use utoipa::ToSchema;

/// Fixes of one device.
const FIXES_MAX: usize = 50;
/// Parts of the history, each with a lock of its own, so that fixes seldom wait for each other.
const PARTS: usize = 16;
/// Devices of one part, up to 3 KB each. Beyond this number, the device of the part that has been
/// silent for longest is dropped.
const PART_DEVICES_MAX: usize = 1_875;
/// A device that a job has asked for counts as active for this time, milliseconds.
const WATCHED_MS: i64 = 5000;

/// Result of a fix.
#[derive(Debug, Clone, PartialEq)]
pub enum FixOutcome {
    /// The fix was judged.
    Result(FixResult),
    /// The time of the fix was corrected by 1,024 weeks; its result follows.
    Corrected,
    /// The fix got the time of its arrival; its result follows.
    Clocked,
    /// The fix cannot be parsed, and why.
    Unreadable(Box<str>),
}

/// Time and place of a fix.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Spot {
    /// Epoch milliseconds.
    pub ts_ms: i64,
    /// The place.
    pub at: Coordinate,
}

/// Why a fix was reported, or not.
#[derive(Debug, Serialize, ToSchema)]
pub struct ExplainedFix {
    /// Time at which the broker received the fix, epoch milliseconds.
    heard: i64,
    /// The region to which the device has sent the fix. A node of release 0.3 leaves it out.
    #[schema(required = false)]
    region: String,
    /// Time of the measurement.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    ts: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    lat: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    lon: Option<f64>,
    #[schema(value_type = FixResultName, inline)]
    result: &'static str,
    /// Code of the reason, if the fix was rejected or corrected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reason: Option<String>,
    /// The reason in words, with the measured value and the setting.
    detail: String,
}

#[derive(ToSchema)]
#[schema(rename_all = "lowercase")]
#[allow(dead_code, reason = "only describes the API")]
enum FixResultName {
    Reported,
    Filtered,
    Late,
    Duplicate,
    Rejected,
    Corrected,
}

#[derive(Debug, Clone)]
struct HistoryEntry {
    received_ms: i64,
    spot: Option<Spot>,
    outcome: FixOutcome,
}

/// The fixes that the next one is compared with.
#[derive(Debug, Clone, Copy, Default)]
struct PreviousFixes {
    reported: Option<Spot>,
    accepted: Option<Spot>,
}

#[derive(Debug, Default)]
struct DeviceHistory {
    /// The state before the first of `entries`.
    known: PreviousFixes,
    entries: VecDeque<HistoryEntry>,
    /// The regions of `entries` in their order, each with its number of entries.
    regions: SmallVec<(CompactString, usize), 1>,
    /// Keeps the device among many others while a job waits for it, epoch milliseconds.
    watched_until_ms: i64,
}

impl DeviceHistory {
    fn add(&mut self, region: &str, entry: HistoryEntry) {
        if self.entries.len() == FIXES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.known.pass(&oldest);
            self.regions[0].1 -= 1;
            self.regions.retain(|(_, count)| *count > 0);
        }
        // Doubling would end at 64 entries.
        if self.entries.len() == self.entries.capacity() {
            let len = self.entries.len();
            self.entries.reserve_exact(len.clamp(1, FIXES_MAX - len));
        }
        self.entries.push_back(entry);
        match self.regions.last_mut() {
            Some((last, count)) if **last == *region => *count += 1,
            _ => self.regions.push((region.into(), 1)),
        }
    }
}

#[derive(Debug, Default)]
struct DeviceHistories {
    /// Short names lie in the table itself, which saves each fix two waits for memory.
    by_key: PrefetchMap<CompactString, DeviceHistory>,
    /// For each key, a time at which its device sent a fix, the earliest first. The device may have
    /// sent others since.
    by_time: BinaryHeap<Reverse<(i64, CompactString)>>,
}

impl DeviceHistories {
    /// Drops the device that has been silent for longest.
    fn drop_oldest(&mut self) {
        while let Some(Reverse((noted_ms, key))) = self.by_time.pop() {
            let device = self.by_key.get(&key);
            let last = device.and_then(|device| device.entries.back());
            let received_ms = last.map_or(noted_ms, |last| last.received_ms);
            let received_ms = received_ms.max(device.map_or(0, |device| device.watched_until_ms));
            if received_ms <= noted_ms {
                self.by_key.remove(&key);
                return;
            }
            self.by_time.push(Reverse((received_ms, key)));
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct FixHistory {
    parts: [Mutex<DeviceHistories>; PARTS],
    hasher: RandomState,
    /// Settings by which fixes are judged.
    settings: RwLock<log::Settings>,
}

impl FixHistory {
    /// Sets the settings by which fixes are judged from now on.
    pub fn set_settings(&self, settings: log::Settings) {
        *self.settings.write() = settings;
    }

    fn part(&self, device: &str) -> &Mutex<DeviceHistories> {
        let hash = self.hasher.hash_one(device);
        &self.parts[hash as usize % PARTS]
    }

    /// Prefetches what [`FixHistory::note`] needs for a device.
    pub fn prefetch(&self, device: &str) {
        likely_entries(&self.part(device).lock().by_key, std::iter::once(device));
    }

    /// Records the result of a fix; `device` is the key of the device.
    pub fn note(
        &self,
        (device, region): (&str, &str),
        spot: Option<Spot>,
        outcome: FixOutcome,
        received_ms: i64,
    ) {
        let mut devices = self.part(device).lock();
        let entry = HistoryEntry {
            received_ms,
            spot,
            outcome,
        };
        if let Some(known) = devices.by_key.get_mut(device) {
            known.add(region, entry);
            return;
        }
        if devices.by_key.len() == PART_DEVICES_MAX {
            devices.drop_oldest();
        }
        let noted = Reverse((received_ms, device.into()));
        devices.by_time.push(noted);
        let known = DeviceHistory {
            entries: VecDeque::from([entry]),
            regions: SmallVec::from([(region.into(), 1)]),
            ..Default::default()
        };
        devices.by_key.insert(device.into(), known);
    }

    /// How the newest accepted fix of a device has arrived.
    #[must_use]
    pub fn arrivals(&self, device: &str, now_ms: i64) -> Option<FixArrivals> {
        let entries = {
            let mut devices = self.part(device).lock();
            let device = devices.by_key.get_mut(device)?;
            device.watched_until_ms = now_ms + WATCHED_MS;
            Vec::from_iter(device.entries.iter().cloned())
        };
        FixArrivals::of(&entries, now_ms)
    }

    /// Removes all entries of a device.
    pub fn forget(&self, device: &str) {
        let mut devices = self.part(device).lock();
        if devices.by_key.remove(device).is_some() {
            devices.by_time.retain(|Reverse((_, key))| key != device);
        }
    }

    /// The last fixes of a device, oldest first, each with the values that decided.
    #[must_use]
    pub fn explain(&self, device: &str) -> Vec<Value> {
        let devices = self.part(device).lock();
        let Some(device) = devices.by_key.get(device) else {
            return Vec::new();
        };
        let settings = *self.settings.read();
        let mut known = device.known;
        let regions = device.regions.iter();
        let regions = regions.flat_map(|(region, count)| std::iter::repeat_n(&**region, *count));
        let explain = |(entry, region)| {
            let explained = known.explain(entry, region, &settings);
            known.pass(entry);
            explained
        };
        device.entries.iter().zip(regions).map(explain).collect()
    }

    /// The values that decided about the last fix of a device, in words.
    #[must_use]
    pub fn last_detail(&self, device: &str) -> Option<String> {
        let devices = self.part(device).lock();
        let device = devices.by_key.get(device)?;
        let last = device.entries.back()?;
        let mut known = device.known;
        let before = device.entries.iter().take(device.entries.len() - 1);
        before.for_each(|entry| known.pass(entry));
        Some(known.detail(last, &self.settings.read()))
    }
}

impl PreviousFixes {
    fn pass(&mut self, entry: &HistoryEntry) {
        match entry.outcome {
            FixOutcome::Result(FixResult::Reported) => {
                self.reported = entry.spot;
                self.accepted = entry.spot;
            }
            FixOutcome::Result(FixResult::Filtered) => self.accepted = entry.spot,
            _ => {}
        }
    }

    fn explain(&self, entry: &HistoryEntry, region: &str, settings: &log::Settings) -> Value {
        let (result, reason) = match &entry.outcome {
            FixOutcome::Result(FixResult::Rejected(reason)) => {
                ("rejected", Some(reason.to_string()))
            }
            FixOutcome::Result(result) => (result.as_str(), None),
            FixOutcome::Corrected => ("corrected", Some("gps_week".to_owned())),
            FixOutcome::Clocked => ("corrected", Some("clock".to_owned())),
            FixOutcome::Unreadable(_) => ("rejected", Some("malformed".to_owned())),
        };
        json!(ExplainedFix {
            heard: entry.received_ms,
            region: region.to_owned(),
            ts: entry.spot.map(|spot| spot.ts_ms),
            lat: entry.spot.map(|spot| spot.at.lat_deg()),
            lon: entry.spot.map(|spot| spot.at.lon_deg()),
            result,
            reason,
            detail: self.detail(entry, settings),
        })
    }

    fn detail(&self, entry: &HistoryEntry, settings: &log::Settings) -> String {
        let result = match (&entry.outcome, entry.spot) {
            (FixOutcome::Unreadable(reason), _) => return reason.to_string(),
            (FixOutcome::Corrected, _) => {
                return "the receiver has a GPS week error: 1,024 weeks were added to the time"
                    .to_owned();
            }
            (FixOutcome::Clocked, _) => {
                return "the clock of the device is wrong: the time of arrival counts instead"
                    .to_owned();
            }
            (FixOutcome::Result(FixResult::Rejected(RejectReason::NoFix)), _) => {
                return "the device does not know its place; everything else in the message counts"
                    .to_owned();
            }
            (FixOutcome::Result(result), Some(spot)) => (*result, spot),
            (FixOutcome::Result(_), None) => return String::new(),
        };
        let (result, spot) = result;
        let from = |known: Option<Spot>| {
            known.map(|known| (distance_m(known.at, spot.at), spot.ts_ms - known.ts_ms))
        };
        match result {
            FixResult::Reported => reported(from(self.reported), settings),
            FixResult::Filtered => match from(self.reported) {
                Some((moved_m, _)) => format!(
                    "{} from the last reported position is not more than geo.min_distance = {}m",
                    metres(moved_m),
                    settings.min_distance_m
                ),
                None => "no change since the last reported position".to_owned(),
            },
            FixResult::Late => match from(self.accepted) {
                Some((_, later_ms)) => {
                    format!("{} older than the last fix of the device", time(-later_ms))
                }
                None => "older than the last fix of the device".to_owned(),
            },
            FixResult::Duplicate => "repeats an earlier fix".to_owned(),
            FixResult::Rejected(RejectReason::Outlier) => {
                let limit = settings.max_speed_mps.unwrap_or(f64::INFINITY);
                match from(self.accepted) {
                    Some((moved_m, passed_ms)) => format!(
                        "{} in {} is faster than geo.max_speed = {limit}m/s",
                        metres(moved_m),
                        time(passed_ms)
                    ),
                    None => format!("too far from the last fix for geo.max_speed = {limit}m/s"),
                }
            }
            FixResult::Rejected(RejectReason::Future) => format!(
                "{} ahead of the broker's clock, which is more than geo.max_future = {}",
                time(spot.ts_ms - entry.received_ms),
                time(settings.max_future_ms)
            ),
            FixResult::Rejected(RejectReason::OutOfRange) => "the time is before 1970".to_owned(),
            FixResult::Rejected(RejectReason::NoFix) => RejectReason::NoFix.to_string(),
        }
    }
}

fn reported(since: Option<(f64, i64)>, settings: &log::Settings) -> String {
    let Some((moved_m, passed_ms)) = since else {
        return "first known fix of the device".to_owned();
    };
    if moved_m > settings.min_distance_m {
        let limit = settings.min_distance_m;
        return format!(
            "{} from the last reported position is more than geo.min_distance = {limit}m",
            metres(moved_m)
        );
    }
    match settings.max_silence_ms {
        Some(limit_ms) if passed_ms >= limit_ms => format!(
            "{} after the last report is not less than geo.max_silence = {}",
            time(passed_ms),
            time(limit_ms)
        ),
        _ => "the alarm or the ignition has changed".to_owned(),
    }
}

/// `12 m`, `1,600 km`.
fn metres(metres: f64) -> String {
    if metres < 10_000.0 {
        return format!("{metres:.0} m");
    }
    let digits = format!("{:.0}", metres / 1000.0);
    let mut grouped = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    format!("{grouped} km")
}

/// `1s`, `2h 5m`; milliseconds only where there are no seconds.
fn time(ms: i64) -> String {
    let ms = ms.unsigned_abs();
    let shown = if ms < 1000 { ms } else { ms - ms % 1000 };
    humantime::format_duration(std::time::Duration::from_millis(shown)).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> log::Settings {
        log::Settings {
            min_distance_m: 50.0,
            max_silence_ms: Some(300_000),
            max_speed_mps: Some(100.0),
            max_future_ms: 120_000,
            ..Default::default()
        }
    }

    fn note(history: &FixHistory, ts_ms: i64, lat: f64, result: FixResult) {
        let at = Coordinate::from_degrees(lat, 25.0).expect("a place");
        let outcome = FixOutcome::Result(result);
        history.note(("d", "hel"), Some(Spot { ts_ms, at }), outcome, 0);
    }

    #[test]
    fn each_fix_names_the_measure_and_the_setting_that_decided() {
        let history = FixHistory::default();
        history.set_settings(settings());
        let rejected = FixResult::Rejected;
        for (ts_ms, lat, result, expected) in [
            (
                1_000,
                60.0,
                FixResult::Reported,
                "first known fix of the device",
            ),
            (
                2_000,
                60.0001,
                FixResult::Filtered,
                "11 m from the last reported position is not more than geo.min_distance = 50m",
            ),
            (
                3_000,
                45.6,
                rejected(RejectReason::Outlier),
                "1,601 km in 1s is faster than geo.max_speed = 100m/s",
            ),
            (
                500,
                60.0,
                FixResult::Late,
                "1s older than the last fix of the device",
            ),
            (
                4_000,
                60.001,
                FixResult::Reported,
                "111 m from the last reported position is more than geo.min_distance = 50m",
            ),
            (
                304_000,
                60.001,
                FixResult::Reported,
                "5m after the last report is not less than geo.max_silence = 5m",
            ),
            (
                7_500_000,
                60.001,
                rejected(RejectReason::Future),
                "2h 5m ahead of the broker's clock, which is more than geo.max_future = 2m",
            ),
        ] {
            note(&history, ts_ms, lat, result);
            assert_eq!(history.last_detail("d").as_deref(), Some(expected));
        }
    }

    #[test]
    fn the_last_fixes_are_kept_and_still_measured_from_those_before() {
        let history = FixHistory::default();
        history.set_settings(settings());
        note(&history, 0, 60.0, FixResult::Reported);
        for number in 1..=60 {
            note(&history, number * 1000, 60.0001, FixResult::Filtered);
        }
        let explained = history.explain("d");
        assert_eq!(explained.len(), FIXES_MAX);
        assert_eq!(explained[0]["ts"], 11_000);
        let detail = explained[0]["detail"].as_str().expect("words");
        assert!(detail.starts_with("11 m"), "{detail}");
        history.forget("d");
        assert!(history.explain("d").is_empty());
    }

    #[test]
    fn devices_that_were_heard_longest_ago_make_room_for_others() {
        const NOTED: usize = 2 * PARTS * PART_DEVICES_MAX;
        let history = FixHistory::default();
        let note = |device: usize, received_ms: i64| {
            history.note(
                (&device.to_string(), "hel"),
                None,
                FixOutcome::Corrected,
                received_ms,
            );
        };
        for (device, received_ms) in (0..NOTED).zip(0..) {
            note(device, received_ms);
            // It is the first one, but is heard again and again.
            if device % 1000 == 0 {
                note(0, received_ms);
            }
        }
        let is_kept = |device: &usize| !history.explain(&device.to_string()).is_empty();
        assert!(is_kept(&0) && !is_kept(&1));
        assert!((NOTED - 1000..NOTED).all(|device| is_kept(&device)));
        let kept = (0..NOTED).filter(is_kept).count();
        assert_eq!(kept, PARTS * PART_DEVICES_MAX);
    }
}
