//! Proves that the simulation finds defects: a run with a planted defect fails within a few seeds,
//! and the same run without the defect passes.

use meridian_simulation::defect::{ALL, Defect, LIGHT};
use meridian_simulation::layout::Scenario;
use meridian_simulation::search::{find, on_all_cores};

use crate::support::{is_long, range};

/// Number of commits that together plant all defects.
const TURNS: u64 = 3;

/// With `MERIDIAN_LONG`, three seeds must find each defect.
#[allow(clippy::print_stdout, reason = "it shows how each defect is found")]
fn find_all(scenario: Scenario, defects: impl Iterator<Item = Defect> + Send) {
    let times = if is_long() { 3 } else { 1 };
    let results = on_all_cores(defects, |defect| {
        let found = find(scenario, defect, times);
        found.map(|found| println!("{}", found.join("\n")))
    });
    let errors: Vec<String> = results.into_iter().filter_map(Result::err).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n\n"));
}

/// The defects take turns: `scripts/test` sets other seeds for each commit. Without these seeds,
/// and with `MERIDIAN_LONG`, all defects are planted.
fn in_turn(defects: impl IntoIterator<Item = Defect>) -> impl Iterator<Item = Defect> {
    let seeds = range("MERIDIAN_SEEDS").filter(|_| !is_long());
    let turn = seeds.map(|seeds| seeds.start % TURNS);
    let has_turn =
        move |(number, _): &(u64, Defect)| turn.is_none_or(|turn| number % TURNS == turn);
    let numbered = (0..).zip(defects);
    numbered.filter(has_turn).map(|(_, defect)| defect)
}

#[test]
fn every_defect_is_found() {
    find_all(Scenario::Full, in_turn(ALL));
}

#[test]
fn every_defect_of_light_nodes_is_found() {
    find_all(Scenario::Light, LIGHT.into_iter());
}
