//! Proves that the simulation finds defects: a run with a planted defect fails within a few seeds,
//! and the same run without the defect passes.

use meridian_simulation::defect::{ALL, Defect, Plan};

use crate::support::{on_all_cores, range, try_seed};

/// The seeds for each defect. About half of them, or more, find it.
const SEEDS: std::ops::Range<u64> = 0..40;
/// Number of commits that together plant all defects.
const TURNS: u64 = 3;

/// Runs seeds until `times` of them have found `defect`. Returns a line for each of these.
fn find(defect: Defect, times: usize) -> Result<Vec<String>, String> {
    let failed = SEEDS.filter_map(|seed| try_seed(seed, Plan::Planted(defect)).err());
    let mut found = Vec::new();
    for failed in failed.take(times) {
        if let Err(control) = try_seed(failed.seed, Plan::Control(defect)) {
            return Err(format!(
                "without {defect:?}, but with its faults: {control}"
            ));
        }
        let (seed, fault) = (failed.seed, &failed.faults[0]);
        found.push(format!("seed {seed} finds {defect:?}: {fault:.120}"));
    }
    if found.len() < times {
        return Err(format!("too few seeds find {defect:?}: {found:?}"));
    }
    Ok(found)
}

/// The defects take turns: `scripts/test` sets other seeds for each commit. Without these seeds the
/// test plants all defects. With `MERIDIAN_LONG` it does so too, and three seeds must find each.
#[test]
#[allow(clippy::print_stdout, reason = "it shows how each defect is found")]
fn every_defect_is_found() {
    let (turn, times) = match std::env::var_os("MERIDIAN_LONG") {
        Some(_) => (None, 3),
        None => (range("MERIDIAN_SEEDS").map(|seeds| seeds.start % TURNS), 1),
    };
    let has_turn = |(number, _): &(u64, Defect)| turn.is_none_or(|turn| number % TURNS == turn);
    let defects = (0..).zip(ALL).filter(has_turn);
    let results = on_all_cores(defects, |(_, defect)| {
        let found = find(defect, times);
        found.map(|found| println!("{}", found.join("\n")))
    });
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n\n"));
}
