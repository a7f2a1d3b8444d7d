//! The API's reads and erasures meet a region at each moment of its move to a shard of its own.

use std::collections::HashSet;
use std::sync::Arc;

use meridian_auth::{Scope, VisibleRegions};
use meridian_core::router::MoveStage;
use meridian_fleet::removal::erase_devices;
use meridian_geo_engine::{Area, Coordinate};
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::located::{self, AreaPart, NearestSearch};
use meridian_queries::questions::QueryFailure;
use meridian_queries::topics::retained_page;
use meridian_simulation::cluster::Cluster;
use meridian_simulation::defect::Plan;
use meridian_simulation::layout::Layout;
use meridian_simulation::sim::{CLIENTS, MS, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::WAIT_MAX;
use crate::support::device::Tracker;
use crate::support::failovers::{call, start, wait};

const VANS: usize = 12;
const REGION: &str = "us-east";
/// The region leaves the first shard, and then this one.
const SHORTER_NAME: &str = "us-e";

#[derive(Debug, Clone, Copy)]
enum Read {
    List,
    States,
    HiddenFromOthers,
    Nearest,
    InArea,
    Candidates,
    Retained,
}

const READS: [Read; 7] = [
    Read::List,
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
            let filter = TopicFilter::from_static("geo/us-east/+/position");
            (retained_page(node, all, &filter, None, count).await?.0).len()
        }
    })
}

/// A cluster that knows the vans, and whose disks make each step of a move take a while.
fn with_vans(sim: &Arc<Sim>, layout: Layout) -> Arc<Cluster> {
    let layout = layout.with_new_regions(&[SHORTER_NAME, REGION]);
    let cluster = Cluster::new(sim, layout, Plan::Ordinary);
    let environment = start(&cluster, meridian_queries::answer_other_nodes);
    call(sim, CLIENTS, async move {
        for key in keys() {
            let mut van = Tracker::connect(&environment, REGION, &key).await;
            van.send(r#"{"ts":1764000000,"lat":50,"lon":25}"#).await;
        }
    });
    sim.run_until(sim.now() + 2 * SECOND, || false);
    (cluster.ids.iter()).for_each(|id| cluster.disks.slow(*id, 20 * MS));
    cluster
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
        let (cluster, wrong) = (with_vans(&sim, layout), Arc::new(Mutex::new(Vec::new())));
        for (id, read) in (cluster.ids.iter()).flat_map(|id| READS.map(|read| (*id, read))) {
            let (node, wrong) = (cluster.node(id).unwrap(), Arc::clone(&wrong));
            let clock = Arc::clone(&sim);
            let reads = async move {
                loop {
                    match count(&node, read).await {
                        Ok(VANS) => {}
                        found => wrong.lock().push(format!("{read:?} at {id}: {found:?}")),
                    }
                    clock.sleep(10 * MS).await;
                }
            };
            sim.spawn(id, Box::pin(reads));
        }
        for region in [SHORTER_NAME, REGION] {
            begin_move(&cluster, region);
            wait_until_settled(&cluster, region);
        }
        let wrong = std::collections::BTreeSet::from_iter(wrong.lock().drain(..));
        assert!(wrong.is_empty(), "seed {seed}: {wrong:#?}");
        cluster.end();
    }
}

#[test]
fn an_erasure_leaves_nothing_in_a_shard_that_its_region_gets_meanwhile() {
    let mut left = Vec::new();
    for delay_ms in (0..800).step_by(50) {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let cluster = with_vans(&sim, Layout::with_region("eu"));
        let (node, clock) = (cluster.node(2).unwrap(), Arc::clone(&sim));
        begin_move(&cluster, REGION);
        let erasing = Arc::clone(&node);
        let erased = call(&sim, 2, async move {
            let mut erasure = Box::pin(erase_devices(&erasing, HashSet::from_iter(keys())));
            // The erasure finds no move yet, and is slow afterwards.
            assert!(
                futures::future::poll_immediate(&mut erasure)
                    .await
                    .is_none()
            );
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
