//! Proves that the simulation finds defects: a run with a planted defect fails within a few seeds,
//! and the same run without the defect passes.

use meridian_simulation::defect::{ALL, Defect, LIGHT};
use meridian_simulation::layout::Scenario;
use meridian_simulation::search::{find, on_all_cores};

use crate::support::range;

/// Number of commits that together plant all defects of full nodes.
const TURNS: u64 = 3;

/// With `MERIDIAN_LONG`, each test plants all its defects, and three seeds must find each.
fn is_long() -> bool {
    std::env::var_os("MERIDIAN_LONG").is_some()
}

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

/// The defects take turns: `scripts/test` sets other seeds for each commit. Without these seeds the
/// test plants all defects.
#[test]
fn every_defect_is_found() {
    let seeds = range("MERIDIAN_SEEDS").filter(|_| !is_long());
    let turn = seeds.map(|seeds| seeds.start % TURNS);
    let has_turn = |(number, _): &(u64, Defect)| turn.is_none_or(|turn| number % TURNS == turn);
    let defects = (0..).zip(ALL).filter(has_turn);
    find_all(Scenario::Full, defects.map(|(_, defect)| defect));
}

#[test]
fn every_defect_of_light_nodes_is_found() {
    find_all(Scenario::Light, LIGHT.into_iter());
}
