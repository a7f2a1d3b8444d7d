//! Where a vehicle of the demo is at each moment.
//!
//! `streets, company ─► **itinerary** ─► setup, tracker`. In the past, a vehicle works one shift a
//! day. From shortly before the start of the demo it drives with short stops, so that the map is
//! alive at any hour.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::ops::Range;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::company::{BUSIEST, DEPOTS, DemoVehicle, SHUTTLE, SHUTTLE_SITES, SITES};
use super::streets::{Streets, TownSpot};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;
/// Seven whole days, and today.
const PAST_MS: i64 = 8 * DAY_MS;
/// Longer than `geo.stop_after`, so that a stop ends its trip.
const STOP_MS_MIN: i64 = 5 * MINUTE_MS;
const TRIP_M_MIN: f64 = 400.0;

static STREETS: LazyLock<Streets> =
    LazyLock::new(|| Streets::leading_to(&SITES.map(|site| site.at)));

/// A fix, as a tracker sends it. Speed and course hold until the next one.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct DemoFix {
    pub(super) ts: i64,
    lat: f64,
    lon: f64,
    speed_mps: f64,
    course_deg: f64,
    pub(super) ignition: bool,
}

impl DemoFix {
    fn parked(ts: i64, TownSpot { lon, lat }: TownSpot) -> DemoFix {
        DemoFix {
            ts,
            lat,
            lon,
            ..DemoFix::default()
        }
    }

    pub(super) fn spot(&self) -> TownSpot {
        let DemoFix { lon, lat, .. } = *self;
        TownSpot { lon, lat }
    }
}

/// See the module.
pub(super) struct Itinerary {
    pub(super) vehicle: DemoVehicle,
    /// The end of the work in shifts.
    busy_from_ms: i64,
    /// The last corner or stop that the vehicle has reached.
    reached: DemoFix,
    /// The rest of the present or next trip.
    ahead: VecDeque<DemoFix>,
    departure_ms: i64,
    /// Gives the same choices for the same vehicle and start.
    dice: DefaultHasher,
}

impl Itinerary {
    /// The vehicle goes on from `last`, its last fix of an earlier run.
    pub(super) fn new(vehicle: DemoVehicle, last: Option<DemoFix>, now_ms: i64) -> Itinerary {
        let mut dice = DefaultHasher::new();
        (vehicle, now_ms).hash(&mut dice);
        // The vehicles are at different points of their trips when the demo starts.
        let busy_from_ms = match vehicle {
            // Its first outage begins when the page is open.
            SHUTTLE => now_ms + MINUTE_MS / 2,
            _ => now_ms - i64::from(vehicle.0 * 137 % 1500) * 1000,
        };
        let first_ms = if vehicle.is_hired() {
            busy_from_ms
        } else {
            now_ms - PAST_MS
        };
        let reached = last.unwrap_or(DemoFix::parked(first_ms, SITES[vehicle.depot()].at));
        let mut itinerary = Itinerary {
            vehicle,
            busy_from_ms,
            reached,
            ahead: VecDeque::new(),
            departure_ms: first_ms.max(reached.ts + 1000),
            dice,
        };
        if last.is_none() {
            itinerary.departure_ms = itinerary.next_shift_ms(first_ms).min(busy_from_ms);
        }
        itinerary
    }

    /// Moves on to the time `ts`. Returns the corners and stops on the way.
    pub(super) fn advance(&mut self, ts: i64) -> Vec<DemoFix> {
        let mut passed = Vec::new();
        loop {
            match self.ahead.front() {
                None => self.plan_trip(),
                Some(next) if next.ts > ts => return passed,
                Some(next) => {
                    self.reached = *next;
                    passed.extend(self.ahead.pop_front());
                }
            }
        }
    }

    /// Moves on to the time `ts`, and returns the fix of that moment.
    pub(super) fn fix_at(&mut self, ts: i64) -> DemoFix {
        self.advance(ts);
        let (from, to) = (self.reached, self.ahead[0]);
        let share = (ts - from.ts) as f64 / (to.ts - from.ts).max(1) as f64;
        let TownSpot { lon, lat } = from.spot().toward(to.spot(), share);
        DemoFix {
            ts,
            lat,
            lon,
            ..from
        }
    }

    fn plan_trip(&mut self) {
        let (mut ts, mut at) = (self.departure_ms, self.reached.spot());
        let is_busy = ts >= self.busy_from_ms;
        let ends_shift = !is_busy && self.is_after_shift(ts);
        let is_hasty = match self.vehicle {
            SHUTTLE => is_busy,
            vehicle => !vehicle.is_hired() && self.roll(0..25) == 0,
        };
        for to in self.choose_way(is_busy, ends_shift) {
            let speed_mps = self.roll(if is_hasty { 110..135 } else { 45..80 }) as f64 / 10.0;
            self.ahead.push_back(DemoFix {
                speed_mps,
                course_deg: at.course_deg(to).floor(),
                ignition: true,
                ..DemoFix::parked(ts, at)
            });
            ts += ((at.distance_m(to) / speed_mps * 1000.0) as i64).max(1000);
            at = to;
        }
        self.ahead.push_back(DemoFix::parked(ts, at));
        let wanted_ms = match self.vehicle {
            _ if ends_shift => self.next_shift_ms(ts),
            BUSIEST => ts + self.roll(12 * MINUTE_MS..45 * MINUTE_MS),
            _ => ts + self.roll(HOUR_MS..2 * HOUR_MS),
        };
        let earliest_ms = ts + STOP_MS_MIN + self.roll(0..MINUTE_MS);
        self.departure_ms = wanted_ms.min(self.busy_from_ms).max(earliest_ms);
    }

    /// The corners of the next trip, without its beginning. Each past fix delays the start of the
    /// demo, so only a busy vehicle takes detours.
    fn choose_way(&mut self, is_busy: bool, ends_shift: bool) -> Vec<TownSpot> {
        let legs = if is_busy && self.vehicle != SHUTTLE {
            4
        } else {
            1
        };
        let (mut way, mut at) = (Vec::new(), self.reached.spot());
        for _ in 0..legs {
            let is_far = |site: &usize| SITES[*site].at.distance_m(at) > TRIP_M_MIN;
            let may_load = is_busy && !self.vehicle.is_hired();
            let sites: Vec<usize> = match self.vehicle {
                SHUTTLE => vec![SHUTTLE_SITES[usize::from(!is_far(&SHUTTLE_SITES[0]))]],
                vehicle if ends_shift => vec![vehicle.depot()],
                _ if may_load => (0..SITES.len()).filter(is_far).collect(),
                _ => (DEPOTS..SITES.len()).filter(is_far).collect(),
            };
            let site = sites[self.roll(0..sites.len() as i64) as usize];
            // The vehicles at one site do not all park on the same spot.
            way.extend_from_slice(&STREETS.way(at, site, self.roll(0..25) as f64)[1..]);
            at = way[way.len() - 1];
        }
        way
    }

    fn since_shift_began_ms(&self, ts: i64) -> i64 {
        (ts - self.vehicle.shift_hour() * HOUR_MS).rem_euclid(DAY_MS)
    }

    fn is_after_shift(&self, ts: i64) -> bool {
        // The first day of 1970 was a Thursday.
        let is_weekend = matches!(ts / DAY_MS % 7, 2 | 3);
        let hours = match self.vehicle {
            BUSIEST => 9,
            _ if is_weekend => 4,
            _ => 6,
        };
        self.since_shift_began_ms(ts) > hours * HOUR_MS
    }

    fn next_shift_ms(&mut self, ts: i64) -> i64 {
        ts - self.since_shift_began_ms(ts) + DAY_MS + self.roll(0..40 * MINUTE_MS)
    }

    fn roll(&mut self, range: Range<i64>) -> i64 {
        self.dice.write_u8(0);
        range.start + (self.dice.finish() % range.start.abs_diff(range.end)) as i64
    }
}

#[cfg(test)]
mod tests {
    use super::super::company::{OWN_VEHICLES, SITE_RADIUS_M};
    use super::*;

    const START_MS: i64 = 1_800_000_000_000;

    fn assert_plausible(fixes: &[DemoFix]) {
        for pair in fixes.windows(2) {
            let seconds = (pair[1].ts - pair[0].ts) as f64 / 1000.0;
            assert!(
                pair[0].spot().distance_m(pair[1].spot()) < 14.0 * seconds,
                "{pair:?}"
            );
        }
        for stop in fixes.iter().filter(|fix| !fix.ignition) {
            let mut distances = SITES.iter().map(|site| site.at.distance_m(stop.spot()));
            assert!(distances.any(|metres| metres < SITE_RADIUS_M), "{stop:?}");
        }
    }

    #[test]
    fn at_any_hour_and_weekday_many_vehicles_drive_and_the_past_is_small() {
        for now_ms in (0..7).map(|day| START_MS + day * (DAY_MS + 3 * HOUR_MS)) {
            let (mut fixes, mut driving) = (0, 0);
            for vehicle in (1..=OWN_VEHICLES).map(DemoVehicle) {
                let mut itinerary = Itinerary::new(vehicle, None, now_ms);
                let past = itinerary.advance(now_ms);
                assert_plausible(&past);
                for day in 0..7 {
                    assert!(past.iter().any(|fix| (now_ms - fix.ts) / DAY_MS == day));
                }
                fixes += past.len();
                driving += u32::from(itinerary.fix_at(now_ms).ignition);
            }
            assert!((12..OWN_VEHICLES).contains(&driving), "{driving}");
            // Three nodes without optimisation need about a CPU second for 1,000 fixes.
            assert!(fixes < 18_000, "{fixes}");
        }
    }

    #[test]
    fn after_a_pause_of_any_length_a_vehicle_goes_on_from_its_place() {
        for vehicle in (1..=8).map(DemoVehicle) {
            let last = Itinerary::new(vehicle, None, START_MS).fix_at(START_MS + MINUTE_MS);
            for now_ms in [5000, HOUR_MS, 100 * DAY_MS].map(|pause_ms| last.ts + pause_ms) {
                let gap = Itinerary::new(vehicle, Some(last), now_ms).advance(now_ms);
                assert!(gap[0].ts >= now_ms - PAST_MS);
                assert_plausible(&[vec![last], gap].concat());
            }
        }
    }
}
