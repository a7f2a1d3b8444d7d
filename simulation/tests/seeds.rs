//! Runs many seeds. A failed seed is printed with the command that repeats it.

use crate::support::{range, search};

/// The seeds of a normal test run.
const SEEDS: std::ops::Range<u64> = 0..500;

#[test]
fn every_seed_keeps_every_invariant() {
    let asked = range("MERIDIAN_SEEDS");
    let searched = search(asked.unwrap_or(SEEDS), None, 5);
    let failed: Vec<String> = searched.failed.iter().map(ToString::to_string).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    assert!(searched.acked > 0 && searched.arrived > 0 && searched.compared > 0);
}

/// In this run all nodes crash, and one serves again before it has opened the shard of a device.
#[test]
fn a_device_keeps_one_state_while_a_node_opens_its_shard() {
    let searched = search(1048..1049, None, 1);
    let failed: Vec<String> = searched.failed.iter().map(ToString::to_string).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [3, 4] {
        let (first, second) = (
            meridian_simulation::run(seed, None),
            meridian_simulation::run(seed, None),
        );
        let of = |outcome: &meridian_simulation::Outcome| {
            (outcome.steps, outcome.took, outcome.acked, outcome.arrived)
        };
        assert_eq!(of(&first), of(&second), "seed {seed}");
    }
}
