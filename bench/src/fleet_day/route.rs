//! The way of one vehicle through its region.

use std::f64::consts::TAU;

use fastrand::Rng;

/// The regions are `r0`, `r1` and so on. `bench/fleet_day/cluster.py` puts its fences there.
pub(super) const REGIONS: u32 = 3;
const DEGREE_M: f64 = 111_195.0;
/// Distance between two positions: each of them passes the movement filter.
const STEP_M: f64 = 120.0;
/// Shortens the steps at short intervals, because the broker takes a faster vehicle for an outlier.
const SPEED_MPS_MAX: f64 = 90.0;
/// The error of a receiver that stands. The movement filter holds such positions back.
const DRIFT_M: f64 = 3.0;

/// A vehicle that drives on, and turns a little at each position.
pub(super) struct Route {
    lat: f64,
    lon: f64,
    /// Radians from north.
    course: f64,
}

impl Route {
    pub(super) fn new(region: u32, random: &mut Rng) -> Self {
        Route {
            lat: 40.0 + f64::from(region) + 0.4 * random.f64(),
            lon: -4.0 + 0.5 * random.f64(),
            course: TAU * random.f64(),
        }
    }

    /// The payload of the next position, which is `elapsed_s` after the last one.
    pub(super) fn advance(&mut self, ts_ms: u64, elapsed_s: f64, random: &mut Rng) -> String {
        let step = STEP_M.min(SPEED_MPS_MAX * elapsed_s) / DEGREE_M;
        self.course = (self.course + 0.6 * (random.f64() - 0.5)).rem_euclid(TAU);
        self.lat += step * self.course.cos();
        self.lon += step * self.course.sin() / self.lat.to_radians().cos();
        let (lat, lon, course) = (self.lat, self.lon, self.course.to_degrees() as u32 % 360);
        format!(
            r#"{{"ts":{ts_ms},"lat":{lat:.6},"lon":{lon:.6},"speed_mps":12.0,"course_deg":{course}}}"#
        )
    }

    /// The payload of the next position of a vehicle that stays where it is.
    pub(super) fn stand(&self, ts_ms: u64, random: &mut Rng) -> String {
        let [lat, lon] = [self.lat, self.lon].map(|at| at + random.f64() * DRIFT_M / DEGREE_M);
        format!(r#"{{"ts":{ts_ms},"lat":{lat:.6},"lon":{lon:.6},"speed_mps":0.0}}"#)
    }
}
