//! The journeys of the demo's vehicles, made from recordings of phones in Helsinki.
//!
//! `recording ─► **journeys** ─► demo`. A journey is a loop: the recorded way, and the same way
//! back. It begins shortly before a fence, so the first minute has movement and alerts.

use std::collections::BTreeMap;
use std::io::Read as _;

use meridian_geo_engine::{Coordinate, Fence, distance_m, split_collection};

const TRACE: &[u8] = include_bytes!("../../../../testdata/geo/traces/helsinki_quick.csv.gz");
pub(super) const FENCES: &str = include_str!("../../../../testdata/geo/fences/helsinki.geojson");
/// A faster step is an error of the phone's receiver: 120 km/h.
const SPEED_MAX_MPS: f64 = 120.0 / 3.6;
const TOWN_SPEED_MPS: f64 = 50.0 / 3.6;
/// Longer stops are cut to this, which is enough for a vehicle to count as parked.
const STOP_MS_MAX: u64 = 7 * 60_000;
/// The steps of a journey before its first fence.
const STEPS_BEFORE_FENCE: usize = 2;
/// The beginning of a journey is the place with the longest way in so many steps.
const LIVELY_STEPS: usize = 30;
/// A step that takes longer would look like a halt.
const LIVELY_STEP_MS_MAX: u64 = 15_000;

/// The way to the next fix.
#[derive(Debug, Clone, Copy)]
pub(super) struct JourneyStep {
    pub(super) takes_ms: u64,
    pub(super) to: Coordinate,
    pub(super) speed_mps: f64,
}

impl JourneyStep {
    fn between((from_ms, from): (u64, Coordinate), (to_ms, to): (u64, Coordinate)) -> Self {
        let takes_ms = from_ms.abs_diff(to_ms).max(1);
        let way_m = distance_m(from, to);
        // A phone may have moved far during a gap in its recording.
        let driving_ms = (way_m * 1000.0 / TOWN_SPEED_MPS) as u64;
        JourneyStep {
            takes_ms: takes_ms.min(STOP_MS_MAX.max(driving_ms)),
            to,
            speed_mps: way_m * 1000.0 / takes_ms as f64,
        }
    }
}

/// The names of the vehicles, with their journeys.
pub(super) fn journeys() -> Result<Vec<(String, Vec<JourneyStep>)>, String> {
    let fences = split_collection(FENCES).map_err(|error| error.to_string())?;
    let fences = fences.iter().map(|(_, text)| Fence::from_geojson(text, 0));
    let fences: Result<Vec<Fence>, _> = fences.collect();
    let fences = fences.map_err(|error| error.to_string())?;
    let journey = |(name, fixes): (String, Vec<(u64, Coordinate)>)| {
        let pairs = || fixes.windows(2);
        let there = pairs().map(|pair| JourneyStep::between(pair[0], pair[1]));
        let back = (pairs().rev()).map(|pair| JourneyStep::between(pair[1], pair[0]));
        let mut steps: Vec<JourneyStep> = there.chain(back).collect();
        let first = liveliest(&steps, &fences);
        steps.rotate_left(first);
        (name, steps)
    };
    Ok(recordings()?.into_iter().map(journey).collect())
}

/// The times and places of each phone, without its outliers.
fn recordings() -> Result<BTreeMap<String, Vec<(u64, Coordinate)>>, String> {
    let mut text = String::new();
    flate2::read::GzDecoder::new(TRACE)
        .read_to_string(&mut text)
        .map_err(|error| error.to_string())?;
    let mut phones: BTreeMap<String, Vec<(u64, Coordinate)>> = BTreeMap::new();
    for line in text.lines().skip(1) {
        let (name, fix) = read_fix(line).ok_or_else(|| format!("not a recorded fix: {line}"))?;
        let fixes = phones.entry(name.to_owned()).or_default();
        let step = fixes.last().map(|last| JourneyStep::between(*last, fix));
        if step.is_none_or(|step| step.speed_mps <= SPEED_MAX_MPS) {
            fixes.push(fix);
        }
    }
    Ok(phones)
}

fn read_fix(line: &str) -> Option<(&str, (u64, Coordinate))> {
    let mut cells = line.split(',');
    let (name, ts_ms) = (cells.next()?, cells.next()?.parse().ok()?);
    let at = Coordinate::from_degrees(cells.next()?.parse().ok()?, cells.next()?.parse().ok()?)?;
    Some((name, (ts_ms, at)))
}

/// The index of the step after which a vehicle soon crosses a fence, and then drives farthest.
fn liveliest(steps: &[JourneyStep], fences: &[Fence]) -> usize {
    let is_lively = |step: &JourneyStep| step.takes_ms <= LIVELY_STEP_MS_MAX;
    let crosses_soon = |next: &[JourneyStep]| {
        let (from, to) = (next[0].to, next[STEPS_BEFORE_FENCE].to);
        next[..=STEPS_BEFORE_FENCE].iter().all(is_lively)
            && (fences.iter()).any(|fence| fence.contains(from) != fence.contains(to))
    };
    let way_m = |next: &[JourneyStep]| {
        let lively = next.iter().filter(|step| is_lively(step));
        let ways = lively.map(|step| step.speed_mps * step.takes_ms as f64 / 1000.0);
        ways.sum::<f64>() as u64
    };
    let beginnings = steps.windows(LIVELY_STEPS).enumerate();
    let best = beginnings.max_by_key(|(_, next)| (crosses_soon(next), way_m(next)));
    best.map_or(0, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_vehicle_jumps_or_races_and_each_moves_in_its_first_half_minute() {
        let journeys = journeys().unwrap();
        assert_eq!(journeys.len(), 8);
        for (name, steps) in journeys {
            for (before, step) in steps.iter().zip(steps.iter().cycle().skip(1)) {
                let speed_mps = distance_m(before.to, step.to) * 1000.0 / step.takes_ms as f64;
                assert!(speed_mps <= SPEED_MAX_MPS, "{name}: {speed_mps} m/s");
            }
            assert!(steps[1].takes_ms + steps[2].takes_ms <= 30_000, "{name}");
            assert!(distance_m(steps[0].to, steps[2].to) > 50.0, "{name}");
        }
    }
}
