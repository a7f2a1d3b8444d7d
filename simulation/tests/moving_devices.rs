//! Reads, erasures and changes of fences meet devices at each moment of their way to another shard:
//! with their region, or across its border.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::poll_immediate;
use meridian_auth::{Scope, VisibleRegions};
use meridian_base::runtime;
use meridian_core::router::MoveStage;
use meridian_core::shards::Shard;
use meridian_fleet::removal::erase_devices;
use meridian_geo_engine::{Area, Coordinate, DeviceView, PresenceStatus};
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::last_position;
use meridian_queries::located::{self, AreaPart, NearestSearch};
use meridian_queries::questions::QueryFailure;
use meridian_queries::topics::retained_page;
use meridian_shard::log;
use meridian_simulation::clients::Environment;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::WAIT_MAX;
use crate::support::device::Tracker;
use crate::support::failovers::{call, leader, start, wait};

const VANS: usize = 12;
const REGION: &str = "us-east-1";
/// The region leaves the first shard, and then this one.
const SHORTER_NAME: &str = "us-east";
/// Its voters are the light nodes 2, 4 and 5. All other groups have a majority without them.
const LOST: &str = "oulu";

#[derive(Debug, Clone, Copy)]
enum Read {
    List,
    /// All devices, with pauses that outlast a crossing.
    SlowScan,
    States,
    HiddenFromOthers,
    Nearest,
    InArea,
    Candidates,
    Retained,
}

const READS: [Read; 8] = [
    Read::List,
    Read::SlowScan,
    Read::States,
    Read::HiddenFromOthers,
    Read::Nearest,
    Read::InArea,
    Read::Candidates,
    Read::Retained,
];

fn keys() -> Vec<String> {
    Vec::from_iter((0..VANS).map(|van| format!("van-{van}")))
}

/// The number of the vans that a read finds.
async fn count(node: &Node, read: Read) -> Result<usize, QueryFailure> {
    let (all, area) = (Scope::cluster(), Area::Box([0.0, 0.0, 90.0, 80.0]));
    let (after, count, since_ms) = ("", 100, i64::MIN);
    Ok(match read {
        Read::List => (DeviceSelection::all(all).first(node, after, count).await?).len(),
        Read::SlowScan => {
            let selection = DeviceSelection::all(all);
            let mut scan = Box::pin(selection.filter_map(node, |key, _| Some(key)));
            loop {
                match poll_immediate(&mut scan).await {
                    Some(keys) => break keys?.len(),
                    None => runtime::sleep(Duration::from_millis(500 * node.id.0)).await,
                }
            }
        }
        Read::States => {
            let states = DeviceStates::read(node, all, &keys()).await?;
            keys().iter().filter_map(|key| states.view(key)).count()
        }
        Read::HiddenFromOthers => {
            let other = Scope::of_owner(None, &VisibleRegions::only(["eu".to_owned()]));
            let states = DeviceStates::read_for_rights(node, &other, &keys()).await?;
            keys().iter().filter(|key| states.is_hidden(key)).count()
        }
        Read::Nearest => {
            let search = NearestSearch::around(Coordinate::FIRST, count);
            located::nearest(node, all, search).await?.len()
        }
        Read::InArea => {
            let part = AreaPart {
                after,
                count,
                since_ms,
            };
            located::in_area(node, all, area, part).await?.len()
        }
        Read::Candidates => located::candidates_in(node, all, area, 0).await?.len(),
        Read::Retained => {
            let filter = TopicFilter::from_static("geo/us-east-1/+/position");
            (retained_page(node, all, &filter, None, count).await?.0).len()
        }
    })
}

/// A fix at the place of all vans.
fn fix(second: u32) -> String {
    format!(r#"{{"ts":{},"lat":50,"lon":25}}"#, 1_764_000_000 + second)
}

/// A cluster that knows the vans in `region`, and whose disks make each step take a while. Returns
/// the connections of the vans, too.
fn with_vans(sim: &Arc<Sim>, layout: Layout, region: &'static str) -> (Environment, Vec<Tracker>) {
    let cluster = Cluster::new(sim, layout, Plan::Ordinary);
    let environment = start(&cluster, meridian_queries::answer_other_nodes);
    let of_vans = environment.clone();
    let vans = call(sim, CLIENTS, async move {
        let mut vans = Vec::new();
        for key in keys() {
            let mut van = Tracker::connect(&of_vans, region, &key).await;
            van.send(&fix(0)).await;
            vans.push(van);
        }
        vans
    });
    pass(sim, 2 * SECOND);
    (cluster.ids.iter()).for_each(|id| cluster.disks.slow(*id, 20 * MS));
    (environment, vans)
}

/// The same before the moves of [`REGION`].
fn before_moves(sim: &Arc<Sim>, layout: Layout) -> (Arc<Cluster>, Vec<Tracker>) {
    let layout = layout.with_new_regions(&[SHORTER_NAME, REGION]);
    let (environment, vans) = with_vans(sim, layout, REGION);
    (environment.cluster, vans)
}

fn pass(sim: &Arc<Sim>, time: u64) {
    sim.run_until(sim.now() + time, || false);
}

/// Repeats `reads` on the nodes `ids` from now on. Returns the wrong results so far.
fn keep_reading(cluster: &Cluster, ids: &[u64], reads: &[Read]) -> Arc<Mutex<BTreeSet<String>>> {
    let wrong = Arc::new(Mutex::new(BTreeSet::new()));
    for (&id, &read) in (ids.iter()).flat_map(|id| reads.iter().map(move |read| (id, read))) {
        let (node, wrong) = (cluster.node(id).unwrap(), Arc::clone(&wrong));
        let reads = async move {
            loop {
                match count(&node, read).await {
                    Ok(VANS) => {}
                    found => _ = wrong.lock().insert(format!("{read:?}: {found:?}")),
                }
                runtime::sleep(Duration::from_millis(10)).await;
            }
        };
        cluster.sim.spawn(id, Box::pin(reads));
    }
    wrong
}

fn states(cluster: &Cluster) -> Vec<DeviceView> {
    let node = cluster.node(1).unwrap();
    let all = DeviceSelection::all(Scope::cluster());
    let scan = async move { all.filter_map(&node, |_, state| Some(state)).await };
    call(&cluster.sim, 1, scan).unwrap()
}

fn begin_move(cluster: &Cluster, region: &'static str) {
    let node = cluster.node(1).unwrap();
    cluster.sim.spawn(
        1,
        Box::pin(async move {
            node.cluster.regions.add_region(region).await.unwrap();
        }),
    );
}

fn wait_until_settled(cluster: &Cluster, region: &str) {
    let is_settled = |id: &u64| {
        let node = cluster.node(*id).unwrap();
        let stage = node.shards.map().stage(region);
        stage == Some(MoveStage::Routed) && located::moving_region(&node).is_none()
    };
    let are_settled = || cluster.ids.iter().all(is_settled);
    assert!(wait(&cluster.sim, WAIT_MAX, are_settled));
}

#[test]
fn each_read_finds_each_device_once_while_its_region_moves() {
    let layouts = [Layout::with_region("eu"), Layout::with_shares(&["us"])];
    for (seed, layout) in (1..).zip(layouts) {
        let sim = Sim::new(seed);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, _vans) = before_moves(&sim, layout);
        let wrong = keep_reading(&cluster, cluster.ids, &READS);
        for region in [SHORTER_NAME, REGION] {
            begin_move(&cluster, region);
            wait_until_settled(&cluster, region);
        }
        pass(&sim, 10 * SECOND);
        assert_eq!(*wrong.lock(), BTreeSet::new(), "seed {seed}");
        cluster.end();
    }
}

#[test]
fn an_erasure_leaves_nothing_in_a_shard_that_its_region_gets_meanwhile() {
    let mut left = Vec::new();
    for delay_ms in (0..800).step_by(50) {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, _vans) = before_moves(&sim, Layout::with_region("eu"));
        let (node, clock) = (cluster.node(2).unwrap(), Arc::clone(&sim));
        begin_move(&cluster, REGION);
        let erasing = Arc::clone(&node);
        let erased = call(&sim, 2, async move {
            let mut erasure = Box::pin(erase_devices(&erasing, HashSet::from_iter(keys())));
            // The erasure finds no move yet, and is slow afterwards.
            assert!(poll_immediate(&mut erasure).await.is_none());
            clock.sleep(delay_ms * MS).await;
            erasure.await
        });
        erased.unwrap();
        wait_until_settled(&cluster, REGION);
        let found = call(&sim, 2, async move {
            count(&node, Read::List).await.unwrap() + count(&node, Read::Retained).await.unwrap()
        });
        left.extend((found > 0).then_some((delay_ms, found)));
        cluster.end();
    }
    assert_eq!(left, []);
}

#[test]
fn each_read_finds_each_device_once_while_one_crosses_a_border() {
    let regions = ["ams", REGION];
    let layouts = [
        Layout::with_regions(&regions),
        Layout::with_shares(&regions),
    ];
    for (seed, layout) in (1..).zip(layouts) {
        let sim = Sim::new(seed);
        let _guard = SimRuntime::enter(&sim);
        let (environment, _vans) = with_vans(&sim, layout, REGION);
        let cluster = Arc::clone(&environment.cluster);
        // The retained position follows the device to another topic.
        let wrong = keep_reading(&cluster, cluster.ids, &READS[..READS.len() - 1]);
        call(&sim, CLIENTS, async move {
            for (second, region) in (1..=10).zip(regions.into_iter().cycle()) {
                let mut van = Tracker::connect(&environment, region, "van-0").await;
                van.send(&fix(second)).await;
                environment.cluster.sim.sleep(1700 * MS).await;
            }
        });
        assert_eq!(*wrong.lock(), BTreeSet::new(), "seed {seed}");
        cluster.end();
    }
}

#[test]
fn a_node_that_has_missed_a_move_finds_each_device_from_its_start_on() {
    for seed in 1..=8 {
        let sim = Sim::new(seed);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, _vans) = before_moves(&sim, Layout::with_region("eu"));
        pass(&sim, 20 * SECOND);
        cluster.crash(3);
        pass(&sim, 8 * SECOND);
        begin_move(&cluster, REGION);
        pass(&sim, 10 * SECOND);
        cluster.start(3);
        assert!(wait(&sim, WAIT_MAX, || cluster.node(3).is_some()));
        let wrong = keep_reading(&cluster, &[3], &[Read::List, Read::HiddenFromOthers]);
        wait_until_settled(&cluster, REGION);
        assert_eq!(*wrong.lock(), BTreeSet::new(), "seed {seed}");
        cluster.end();
    }
}

#[test]
fn the_copy_in_the_former_shard_does_not_stand_in_for_a_new_shard_that_is_lost() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_shares(&["ams"]).with_new_regions(&[LOST]);
    let cluster = with_vans(&sim, layout, LOST).0.cluster;
    let crash = |id| {
        cluster.crash(id);
        pass(&sim, 10 * SECOND);
        cluster.node(1).unwrap()
    };
    // The former shards keep their copy for this node.
    let node = crash(5);
    begin_move(&cluster, LOST);
    let is_routed = || node.shards.map().stage(LOST) == Some(MoveStage::Routed);
    assert!(wait(&sim, WAIT_MAX, is_routed));

    let node = crash(4);
    let confirmed = call(&sim, 1, async move {
        last_position::linearizable(&node, Scope::cluster(), "van-0")
            .await
            .is_ok()
    });
    let node = crash(2);
    let found = call(
        &sim,
        1,
        async move { count(&node, Read::States).await.ok() },
    );
    assert_eq!((confirmed, found), (false, None));
    cluster.end();
}

#[test]
fn a_region_gets_no_shard_while_most_of_its_voters_are_down() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_shares(&["ams"]).with_new_regions(&[LOST]);
    let cluster = with_vans(&sim, layout, LOST).0.cluster;
    [4, 5].into_iter().for_each(|id| cluster.crash(id));
    pass(&sim, 10 * SECOND);
    let node = cluster.node(1).unwrap();
    let added = async move { node.cluster.regions.add_region(LOST).await };
    let error = call(&sim, 1, added).unwrap_err().to_string();
    assert!(error.contains("the nodes 4, 5 do not answer"), "{error}");

    [4, 5].into_iter().for_each(|id| cluster.start(id));
    pass(&sim, 10 * SECOND);
    begin_move(&cluster, LOST);
    wait_until_settled(&cluster, LOST);
    cluster.end();
}

/// Adds a fence around the vans.
fn add_depot(cluster: &Cluster) {
    let feature = r#"{"type":"Feature","id":"depot","properties":{"radius_m":100},
        "geometry":{"type":"Point","coordinates":[25,50]}}"#;
    let change = log::PutFences {
        upserts: vec![log::FenceRecord {
            id: "depot".to_owned(),
            feature_json: feature.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let node = cluster.node(2).unwrap();
    let added = async move { node.cluster.groups.change_fences(change).await };
    assert!(matches!(call(&cluster.sim, 2, added), Ok(Some(_))));
}

/// The fixes that have waited for the move would be judged as after a change of the fences.
#[test]
fn a_move_without_a_change_of_the_fences_causes_no_review() {
    for layout in [Layout::with_region("eu"), Layout::with_shares(&["us"])] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, _vans) = before_moves(&sim, layout);
        add_depot(&cluster);
        pass(&sim, 3 * SECOND);
        begin_move(&cluster, REGION);
        let node = leader(&cluster, REGION);
        let shard = node.shards.named(REGION).unwrap();
        assert!(wait(&sim, WAIT_MAX, || shard.outline().is_open()));
        assert!(!shard.outline().is_reviewing());
        cluster.end();
    }
}

#[test]
fn a_fence_that_is_added_during_a_move_has_the_parked_devices() {
    let mut outside = Vec::new();
    for delay_ms in (0..500).step_by(40) {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, _vans) = before_moves(&sim, Layout::with_region("eu"));
        begin_move(&cluster, REGION);
        pass(&sim, delay_ms * MS);
        add_depot(&cluster);
        wait_until_settled(&cluster, REGION);
        pass(&sim, 3 * SECOND);
        let is_inside = |van: &DeviceView| van.fences.iter().any(|id| &**id == "depot");
        outside.extend((!states(&cluster).iter().all(is_inside)).then_some(delay_ms));
        cluster.end();
    }
    assert_eq!(outside, [0; 0]);
}

#[test]
fn a_parked_device_is_offline_when_its_connection_ends_after_two_moves() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (cluster, vans) = before_moves(&sim, Layout::with_region("eu"));
    for region in [SHORTER_NAME, REGION] {
        begin_move(&cluster, region);
        wait_until_settled(&cluster, region);
    }
    let presence = || Vec::from_iter(states(&cluster).iter().map(|van| van.presence));
    assert_eq!(presence(), [PresenceStatus::Online; VANS]);
    drop(vans);
    pass(&sim, 10 * SECOND);
    assert_eq!(presence(), [PresenceStatus::Offline; VANS]);
    cluster.end();
}

#[test]
fn a_move_keeps_the_positions_that_the_movement_filter_has_held_back() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (cluster, mut vans) = before_moves(&sim, Layout::with_region("eu"));
    let _vans = call(&sim, CLIENTS, async move {
        for van in &mut vans {
            van.send(&fix(1)).await;
        }
        vans
    });
    begin_move(&cluster, REGION);
    wait_until_settled(&cluster, REGION);
    let times = Vec::from_iter(states(&cluster).iter().map(|van| van.last.ts_ms));
    assert_eq!(times, [1_764_000_001_000; VANS]);
    cluster.end();
}

#[test]
fn a_device_is_offline_when_its_connection_ends_during_a_move() {
    let mut online = Vec::new();
    for delay_ms in (1500..2100).step_by(40) {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let (cluster, vans) = before_moves(&sim, Layout::with_region("eu"));
        // The node reports the end of a connection after two seconds.
        drop(vans);
        pass(&sim, delay_ms * MS);
        begin_move(&cluster, REGION);
        pass(&sim, 15 * SECOND);
        let is_offline = |van: &DeviceView| van.presence == PresenceStatus::Offline;
        online.extend((!states(&cluster).iter().all(is_offline)).then_some(delay_ms));
        cluster.end();
    }
    assert_eq!(online, [0; 0]);
}

/// Lets the first van send a fix to `region`, over a further connection.
fn cross(environment: &Environment, region: &'static str) -> impl Future<Output = ()> + use<> {
    let environment = environment.clone();
    async move {
        let mut van = Tracker::connect(&environment, region, "van-0").await;
        van.send(&fix(1)).await;
    }
}

#[test]
fn a_device_that_crosses_after_a_move_is_offline_when_both_connections_have_ended() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let layout = Layout::with_region("eu").with_new_regions(&[REGION]);
    let (environment, _vans) = with_vans(&sim, layout, REGION);
    let cluster = Arc::clone(&environment.cluster);
    begin_move(&cluster, REGION);
    wait_until_settled(&cluster, REGION);
    call(&sim, CLIENTS, cross(&environment, "eu"));
    pass(&sim, 10 * SECOND);
    let van = states(&cluster).into_iter().find(|van| van.region == "eu");
    assert_eq!(van.unwrap().presence, PresenceStatus::Offline);
    cluster.end();
}

#[test]
fn a_device_that_leaves_a_moving_region_has_no_retained_position_there() {
    let mut left = Vec::new();
    for delay_ms in (0..400).step_by(25) {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let layout = Layout::with_region("eu").with_new_regions(&[REGION]);
        let (environment, _vans) = with_vans(&sim, layout, REGION);
        let cluster = Arc::clone(&environment.cluster);
        begin_move(&cluster, REGION);
        pass(&sim, delay_ms * MS);
        sim.spawn(CLIENTS, Box::pin(cross(&environment, "eu")));
        let node = cluster.node(1).unwrap();
        let is_sealed = |shard: &Shard| shard.outline().sealed_at(REGION).is_some();
        assert!(wait(&sim, WAIT_MAX, || node.shards.iter().any(is_sealed)));
        // The move waits for this node, and outlasts the last step of the crossing.
        cluster.disks.lag(3, 4 * SECOND);
        pass(&sim, 5 * SECOND);
        cluster.disks.lag(3, 0);
        pass(&sim, 15 * SECOND);
        let found = call(&sim, 1, async move { count(&node, Read::Retained).await });
        left.extend((found.unwrap() != VANS - 1).then_some(delay_ms));
        cluster.end();
    }
    assert_eq!(left, [0; 0]);
}

#[test]
fn the_copy_of_a_device_that_has_crossed_does_not_stand_in_for_its_lost_shard() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let (environment, _vans) = with_vans(&sim, Layout::with_shares(&["ams", LOST]), "ams");
    let cluster = Arc::clone(&environment.cluster);
    call(&sim, CLIENTS, cross(&environment, LOST));
    [2, 4, 5].into_iter().for_each(|id| cluster.crash(id));
    pass(&sim, 10 * SECOND);
    let node = cluster.node(1).unwrap();
    let found = call(&sim, 1, async move { count(&node, Read::States).await });
    assert_eq!(found.ok(), None);
    cluster.end();
}
