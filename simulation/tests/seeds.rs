//! Runs many seeds. A failed seed is printed with the command that repeats it.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_simulation::Outcome;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::Scenario;
use meridian_simulation::search::{on_all_cores, try_seed};
use meridian_simulation::sim::SECOND;

use crate::support::range;

/// The seeds of a test run without `MERIDIAN_SEEDS`.
const SEEDS: Range<u64> = 0..8;
/// The same for light runs, and `MERIDIAN_LIGHT_SEEDS`. Each set of roles has one of them.
const LIGHT_SEEDS: Range<u64> = 0..5;
/// The same for sessions in the shards of regions, and `MERIDIAN_HOMES_SEEDS`.
const HOMES_SEEDS: Range<u64> = 0..2;
/// No further seed is begun when so many have failed.
const FAILED_MAX: usize = 5;

/// Runs `seeds`, and panics if one fails.
fn pass(scenario: Scenario, seeds: Range<u64>) -> Vec<Outcome> {
    let failures = AtomicUsize::new(0);
    let seeds = seeds.take_while(|_| failures.load(Ordering::Relaxed) < FAILED_MAX);
    let results = on_all_cores(seeds, |seed| {
        let result = try_seed(seed, scenario, Plan::Ordinary);
        failures.fetch_add(usize::from(result.is_err()), Ordering::Relaxed);
        result
    });
    let failed = results.iter().filter_map(|result| result.as_ref().err());
    let failed: Vec<String> = failed.map(ToString::to_string).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    results.into_iter().flatten().collect()
}

#[test]
fn every_seed_keeps_every_invariant() {
    pass_with_work(Scenario::Full, range("MERIDIAN_SEEDS").unwrap_or(SEEDS));
}

#[test]
fn light_nodes_keep_every_invariant() {
    let seeds = range("MERIDIAN_LIGHT_SEEDS").unwrap_or(LIGHT_SEEDS);
    pass_with_work(Scenario::Light, seeds);
}

#[test]
fn sessions_in_regions_keep_every_invariant() {
    let seeds = range("MERIDIAN_HOMES_SEEDS").unwrap_or(HOMES_SEEDS);
    pass_with_work(Scenario::Homes, seeds);
}

#[allow(clippy::print_stdout, reason = "it shows the size of each run")]
fn pass_with_work(scenario: Scenario, seeds: Range<u64>) {
    let outcomes = pass(scenario, seeds);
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
    pass(Scenario::Full, 1048..1049);
}

/// After a crash of all nodes, a light node hears of a region before it learns that the region has
/// sessions.
#[test]
fn a_light_node_closes_the_sessions_of_its_earlier_run_in_a_region() {
    pass(Scenario::Homes, 20_823_000_085..20_823_000_086);
}

/// In these runs, a region gets its own shard while a SUBSCRIBE waits for a leader.
#[test]
fn a_subscription_gets_the_latest_retained_message_of_a_region_that_moves() {
    for seed in [20_823_001_055, 20_823_001_252] {
        pass(Scenario::Light, seed..seed + 1);
    }
}

/// The device sends a fix for a region that is moving, and then two for the region of its state.
#[test]
fn fixes_do_not_overtake_one_that_follows_its_region() {
    pass(Scenario::Light, 20_823_002_313..20_823_002_314);
}

/// A node starts while the shard of a region is being removed, and a client publishes there.
#[test]
fn messages_keep_their_order_on_a_node_that_starts_during_the_removal_of_their_shard() {
    pass(Scenario::Homes, 20_827_000_028..20_827_000_029);
}

/// A light node gains a replica, lags, and then gets a snapshot.
#[test]
fn a_snapshot_disconnects_live_subscribers_of_a_replica_that_was_gained_after_the_start() {
    pass(Scenario::Homes, 20_827_000_365..20_827_000_366);
}

/// A member of a group leaves with messages, and returns as the first subscriber of another shard.
#[test]
fn returned_messages_reach_a_member_in_a_shard_that_had_no_subscriptions() {
    pass(Scenario::Homes, 40_100_562..40_100_563);
}

/// The leader of a message's shard has no link to the home of the first member of a group.
#[test]
fn a_member_in_a_shard_that_had_no_subscriptions_gets_messages_that_were_passed_without_it() {
    pass(Scenario::Homes, 50_100_129..50_100_130);
}

#[test]
fn the_same_seed_is_the_same_run() {
    let seeds = [
        (Scenario::Full, 3),
        (Scenario::Full, 4),
        (Scenario::Light, 4),
    ];
    let twice = seeds.into_iter().flat_map(|seed| [seed, seed]);
    let runs = on_all_cores(twice, |(scenario, seed)| {
        let run = try_seed(seed, scenario, Plan::Ordinary);
        let run = run.unwrap_or_else(|failed| panic!("{failed}"));
        (run.steps, run.took, run.acked, run.arrived, run.compared)
    });
    for (seed, runs) in seeds.iter().zip(runs.chunks(2)) {
        assert_eq!(runs[0], runs[1], "{seed:?}");
    }
}
