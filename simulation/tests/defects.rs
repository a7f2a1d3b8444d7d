//! Proves that the simulation finds defects: each planted defect is found within some hundred
//! seeds.

use meridian_simulation::defect::{ALL, Defect};

use crate::support::{range, search};

/// The seeds for each defect.
const SEEDS: std::ops::Range<u64> = 0..400;
/// Number of commits that together plant all defects.
const TURNS: u64 = 3;

fn is_found(defect: Defect) {
    let searched = search(SEEDS, Some(defect), 1);
    assert!(!searched.failed.is_empty(), "{defect:?} was not found");
}

/// The defects take turns: `scripts/test` sets other seeds for each commit. Without these seeds,
/// and with `MERIDIAN_LONG`, the test plants all defects.
#[test]
fn every_defect_is_found() {
    let turn = match std::env::var_os("MERIDIAN_LONG") {
        Some(_) => None,
        None => range("MERIDIAN_SEEDS").map(|seeds| seeds.start % TURNS),
    };
    for (number, defect) in (0..).zip(ALL) {
        if turn.is_none_or(|turn| number % TURNS == turn) {
            is_found(defect);
        }
    }
}
