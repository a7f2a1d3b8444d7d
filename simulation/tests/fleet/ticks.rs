//! Batch ticks: the commands of a fleet share few entries, and are answered soon.

use meridian_shard::history::DEFAULT_RULES;

use super::*;

fn set_clocks(sim: &Sim, wall_offsets_ms: [i64; 3]) {
    for (node, wall_offset_ms) in THREE_NODES.iter().zip(wall_offsets_ms) {
        let clock = Clock {
            drift_ppm: 0,
            wall_offset_ms,
        };
        sim.set_clock(*node, clock);
    }
}

/// Starts 300 trackers on three nodes. Their region is one shard, so at an `interval` of 250 ms the
/// batches are regular.
pub(super) fn fleet_in_one_shard(sim: &Arc<Sim>, interval: Nanos) -> Fleet {
    let environment = led_by_first(environment_with(sim, Layout::with_region("eu")));
    let fleet = Fleet::connect(environment, 300, THREE_NODES, interval);
    fleet.run(2 * SECOND);
    fleet
}

/// Returns the entries of one log in the next second, and the longest delay of a PUBACK.
fn last_second(fleet: Fleet) -> (u64, Nanos) {
    last_seconds(fleet, 1)
}

fn last_seconds(fleet: Fleet, seconds: u64) -> (u64, Nanos) {
    let (before, _) = fleet.entries_and_terms();
    let delays = fleet.run(seconds * SECOND);
    let (after, _) = fleet.entries_and_terms();
    fleet.end(SECOND);
    (after - before, delays.into_iter().max().expect("a PUBACK"))
}

/// Runs 1,200 positions a second on three nodes.
fn entries_and_delay(wall_offsets_ms: [i64; 3]) -> (u64, Nanos) {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    set_clocks(&sim, wall_offsets_ms);
    let fleet = Fleet::start(&sim, 300, THREE_NODES, 250 * MS);
    fleet.run(SECOND / 2);
    last_second(fleet)
}

#[test]
fn the_positions_of_all_nodes_share_one_entry_for_each_tick() {
    let (entries, delay) = entries_and_delay([0; 3]);
    assert!(entries <= 40, "{entries} entries");
    assert!(delay <= 50 * MS, "{delay} ns");
}

#[test]
fn a_leader_proposes_as_soon_as_it_has_the_regular_batches_of_all_nodes() {
    let mean_delay = |interval| {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        set_clocks(&sim, [0; 3]);
        let fleet = fleet_in_one_shard(&sim, interval);
        let delays = fleet.run(2 * SECOND);
        let (entries, _) = last_second(fleet);
        assert!(entries <= 40, "{entries} entries");
        delays.iter().sum::<Nanos>() / delays.len() as u64
    };
    let (regular, small) = (mean_delay(250 * MS), mean_delay(560 * MS));
    assert!(regular + MS < small, "{regular} and {small} ns");
}

#[test]
fn nodes_whose_clocks_differ_write_more_entries_but_answer_as_soon() {
    let (entries, delay) = entries_and_delay([0, 8, -8]);
    assert!(entries <= 116, "{entries} entries");
    assert!(delay <= 50 * MS, "{delay} ns");
}

#[test]
fn the_ticks_of_a_fleet_outlast_a_pause_of_the_nodes() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = fleet_in_one_shard(&sim, 250 * MS);
    for node in THREE_NODES {
        sim.stop(*node, sim.now() + 300 * MS);
    }
    fleet.run(400 * MS);
    let (entries, delay) = last_second(fleet);
    assert!(entries <= 40, "{entries} entries");
    assert!(delay <= 50 * MS, "{delay} ns");
}

#[test]
fn a_few_devices_wait_for_no_tick() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = Fleet::start(&sim, 6, THREE_NODES, 250 * MS);
    let delays = fleet.run(3 * SECOND);
    let mean = delays.iter().sum::<Nanos>() / delays.len() as u64;
    assert!(mean < 12 * MS, "{mean} ns");
    fleet.end(SECOND);
}

/// Lets each tracker send at this `interval`, while most batches are late for their tick.
fn entries_and_delay_of_late_batches(interval: Nanos, seconds: u64) -> (u64, Nanos) {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = fleet_in_one_shard(&sim, interval);
    let cluster = &fleet.environment.cluster;
    let node = cluster.node(THREE_NODES[0]).expect("it serves");
    let leader = node.shards.named("eu").and_then(|eu| eu.leader.node());
    for sender in THREE_NODES {
        (cluster.network).slow(*sender, leader.expect("a leader").0, 10 * MS);
    }
    fleet.run(SECOND / 2);
    last_seconds(fleet, seconds)
}

#[test]
fn batches_that_come_late_get_no_entries_of_their_own() {
    let (entries, delay) = entries_and_delay_of_late_batches(250 * MS, 1);
    assert!(entries <= 40, "{entries} entries");
    assert!(delay <= 50 * MS, "{delay} ns");
}

#[test]
fn a_leader_does_not_wait_for_nodes_with_few_positions() {
    // A batch has 4.8 positions, well below those of a regular one.
    let (entries, _) = entries_and_delay_of_late_batches(560 * MS, 10);
    // A second has 37 ticks, and at least three of four get a second entry. A single second
    // varies too much to show that.
    assert!(entries > 640, "{entries} entries");
}

#[test]
fn regular_batches_of_nodes_whose_clocks_differ_are_answered_in_time() {
    for wall_offsets_ms in [[0, 8, -8], [0, -6, 0]] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        set_clocks(&sim, wall_offsets_ms);
        let (entries, delay) = last_second(fleet_in_one_shard(&sim, 250 * MS));
        assert!(entries <= 80, "{entries} entries with {wall_offsets_ms:?}");
        assert!(delay <= 50 * MS, "{delay} ns with {wall_offsets_ms:?}");
    }
}

#[test]
fn a_client_that_waits_for_each_answer_waits_for_no_batch_of_the_fleet() {
    for node in THREE_NODES.iter().copied() {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let fleet = fleet_in_one_shard(&sim, 250 * MS);
        let (mut van, clock) = (fleet.add_device(node), Arc::clone(&sim));
        let mean = call(&sim, CLIENTS, async move {
            let mut times = Vec::new();
            for step in 1..=100 {
                times.push(clock.now());
                publish_position(&mut van, clock.now(), step).await;
            }
            // The first ones count as a burst of a device that sends seldom.
            (clock.now() - times[50]) / 50
        });
        assert!(mean < 12 * MS, "{mean} ns at node {node}");
        fleet.end(SECOND);
    }
}

#[test]
fn the_figures_of_a_driving_fleet_are_closed_in_small_steps() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    // The simulation begins at a full hour. The figures of the hour before are due 25 s later,
    // when no device has sent a position of that hour for 10 s.
    let offset_ms = DEFAULT_RULES.final_after_ms - 25_000;
    set_clocks(&sim, [offset_ms; 3]);
    let environment = environment_with(&sim, Layout::with_region("eu"));
    let fleet = Fleet::connect(environment, 96, THREE_NODES, 200 * MS);
    fleet.seen.lock().clock_offset_ms = -60_000;
    fleet.run(SECOND);
    fleet.seen.lock().clock_offset_ms = offset_ms;
    sim.run_until(30 * SECOND, || false);
    let mut closed = fleet.events();
    closed.retain(|event| matches!(event.body, Some(Body::Figures(_))));
    let steps = closed.chunk_by(|before, next| before.at_ms == next.at_ms);
    assert_eq!(Vec::from_iter(steps.map(<[_]>::len)), [8; 12]);
    fleet.end(SECOND);
}
