//! Runs many seeds. A failed seed is printed with the command that repeats it.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_simulation::defect::Plan;
use meridian_simulation::sim::SECOND;
use meridian_simulation::{Outcome, run};

use crate::support::{on_all_cores, range, try_seed};

/// The seeds of a test run without `MERIDIAN_SEEDS`.
const SEEDS: Range<u64> = 0..60;
/// No further seed is begun when so many have failed.
const FAILED_MAX: usize = 5;

/// Runs `seeds`, and panics if one fails.
fn pass(seeds: Range<u64>) -> Vec<Outcome> {
    let failures = AtomicUsize::new(0);
    let seeds = seeds.take_while(|_| failures.load(Ordering::Relaxed) < FAILED_MAX);
    let results = on_all_cores(seeds, |seed| {
        let result = try_seed(seed, Plan::Ordinary);
        failures.fetch_add(usize::from(result.is_err()), Ordering::Relaxed);
        result
    });
    let failed = results.iter().filter_map(|result| result.as_ref().err());
    let failed: Vec<String> = failed.map(ToString::to_string).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    results.into_iter().flatten().collect()
}

#[test]
#[allow(clippy::print_stdout, reason = "it shows the size of each run")]
fn every_seed_keeps_every_invariant() {
    let outcomes = pass(range("MERIDIAN_SEEDS").unwrap_or(SEEDS));
    for outcome in &outcomes {
        let (seed, steps, took) = (outcome.seed, outcome.steps, outcome.took / SECOND);
        println!("seed {seed}: {steps} steps in {took} s of virtual time");
    }
    let has_worked = |run: &Outcome| run.acked > 0 && run.arrived > 0 && run.compared > 0;
    assert!(outcomes.iter().any(has_worked));
}

/// In this run all nodes crash, so one may serve again before it has opened the shard of a device.
#[test]
fn a_device_keeps_one_state_while_a_node_opens_its_shard() {
    pass(1048..1049);
}

#[test]
fn the_same_seed_is_the_same_run() {
    let runs = on_all_cores([3, 3, 4, 4].into_iter(), |seed| {
        let run = run(seed, Plan::Ordinary);
        (run.steps, run.took, run.acked, run.arrived, run.compared)
    });
    assert_eq!(runs[0], runs[1], "seed 3");
    assert_eq!(runs[2], runs[3], "seed 4");
}
