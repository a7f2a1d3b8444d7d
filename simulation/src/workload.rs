//! The clients and operators of a run, and their work.

mod moves;

use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt as _;
use meridian_mqtt::packet::QoS;
use meridian_shard::log;

use crate::clients::{Claimant, Environment, Publisher, Subscriber, Traffic, Watcher, WillClient};
use crate::cluster::Cluster;
use crate::defect::Defect;
use crate::layout::whole;
use crate::sim::{CLIENTS, EPOCH_MS, MS, SECOND};

/// The fence that the device enters and leaves.
pub(crate) const FENCE: &str = r#"{"type":"Feature","id":"yard","properties":{},"geometry":{"type":"Polygon",
"coordinates":[[[25.0,60.0],[25.1,60.0],[25.1,60.1],[25.0,60.1],[25.0,60.0]]]}}"#;

/// The ids of the clients with wills.
pub(crate) const WILL_CLIENTS: [&str; 2] = ["mortal-1", "mortal-2"];

/// Starts all clients and operators.
pub(crate) fn start(environment: &Environment) {
    let sim = &environment.cluster.sim;
    start_publishers(environment);
    start_subscribers(environment);
    for name in WILL_CLIENTS {
        let will_client = WillClient {
            name: name.to_owned(),
            rng: rng(environment, name),
        };
        sim.spawn(CLIENTS, will_client.run(environment.clone()).boxed());
    }
    for number in [0, 1] {
        let claimant = Claimant {
            name: "claimed".to_owned(),
            number,
            last_at: environment.times.heal_from + 3 * SECOND * (1 + number as u64),
            rng: rng(environment, &format!("claimant {number}")),
        };
        sim.spawn(CLIENTS, claimant.run(environment.clone()).boxed());
    }
    sim.spawn(CLIENTS, put_fences(environment.clone()).boxed());
    let adding = add_regions(environment.clone(), rng(environment, "operator"));
    sim.spawn(CLIENTS, adding.boxed());
    if let Some(region) = environment.cluster.removed_region() {
        let rng = rng(environment, "operator that removes");
        sim.spawn(
            CLIENTS,
            remove_region(environment.clone(), region, rng).boxed(),
        );
    }
    if environment.cluster.layout.is_light() {
        start_watchers(environment);
        moves::start(environment);
    }
}

fn start_watchers(environment: &Environment) {
    let count = match environment.cluster.plan.provoked() {
        Some(_) => 1,
        None => 3,
    };
    for name in (1..=count).map(|number| format!("watcher{number}")) {
        let rng = rng(environment, &name);
        let run = Watcher { name, rng }.run(environment.clone());
        environment.cluster.sim.spawn(CLIENTS, run.boxed());
    }
}

/// Changes the traffic of the publisher `name` for a run that provokes `defect`. Some defects show
/// only in messages that are on their way at a certain moment.
fn aim_traffic(name: &str, traffic: &mut Traffic, defect: Option<Defect>) {
    match (defect, name) {
        (Some(Defect::CountsReturnedAsDone | Defect::ReportsSealEarly), "once") => {
            // Both halves of the region have some of these.
            traffic.topics = ('a'..='f').map(|last| format!("t/once/{last}")).collect();
            (traffic.count, traffic.pause) = (180, 150 * MS);
        }
        (Some(Defect::PlacesRouteEarly), "state") => {
            (traffic.count, traffic.pause) = (60, 400 * MS);
        }
        _ => {}
    }
}

/// The random number generator of a client or an operator.
fn rng(environment: &Environment, name: &str) -> Rng {
    environment.cluster.sim.rng(&format!("client {name}"))
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

fn start_publishers(environment: &Environment) {
    let plain = Traffic {
        topics: Vec::new(),
        qos: QoS::AtLeastOnce,
        retain: false,
        count: 20,
        window: 4,
        pause: 900 * MS,
        payloads: Vec::new(),
    };
    let once = Traffic {
        topics: strings(&["t/once/a", "t/once/b"]),
        ..plain.clone()
    };
    let twice = Traffic {
        topics: strings(&["t/twice/a", "t/twice/b"]),
        qos: QoS::ExactlyOnce,
        ..plain.clone()
    };
    let state = Traffic {
        topics: strings(&["state/x", "state/y"]),
        retain: true,
        window: 1,
        count: 14,
        ..plain.clone()
    };
    let truck = Traffic {
        // The truck drives along a border between two regions.
        topics: strings(&[
            "gps/eu/truck/position",
            "gps/eu/truck/position",
            "gps/us/truck/position",
        ]),
        payloads: fixes(&mut rng(environment, "truck fixes")),
        ..plain
    };
    for (name, mut traffic) in [
        ("once", once),
        ("twice", twice),
        ("state", state),
        ("truck", truck),
    ] {
        aim_traffic(name, &mut traffic, environment.cluster.plan.provoked());
        let publisher = Publisher {
            name: name.to_owned(),
            traffic,
            rng: rng(environment, name),
        };
        let run = publisher_after_fences(publisher, environment.clone());
        environment.cluster.sim.spawn(CLIENTS, run.boxed());
    }
}

fn start_subscribers(environment: &Environment) {
    let subscribers: [(&str, &[&str], QoS, bool); 11] = [
        ("least", &["t/#"], QoS::AtLeastOnce, true),
        (
            "exact",
            &["t/#", "state/#", "geo/+/+/alert/#"],
            QoS::ExactlyOnce,
            true,
        ),
        ("live", &["t/#"], QoS::AtLeastOnce, false),
        ("mourner", &["wills/#"], QoS::AtLeastOnce, true),
        ("group-1", &["$share/g/t/#"], QoS::AtLeastOnce, true),
        ("group-2", &["$share/g/t/#"], QoS::AtLeastOnce, true),
        ("exact-1", &["$share/exact/t/#"], QoS::ExactlyOnce, true),
        ("exact-2", &["$share/exact/t/#"], QoS::ExactlyOnce, true),
        ("stays", &["$share/mixed/t/#"], QoS::AtLeastOnce, true),
        ("comes-1", &["$share/mixed/t/#"], QoS::AtLeastOnce, false),
        ("comes-2", &["$share/mixed/t/#"], QoS::AtLeastOnce, false),
    ];
    // Only the nodes with its home shard have such a session while it is offline, until a split.
    let local = ["local-1", "local-2", "local-3"]
        .map(|name| (name, &["t/once/#"][..], QoS::AtLeastOnce, true));
    let local = local
        .into_iter()
        .filter(|_| environment.cluster.layout.session_regions.contains(&"once"));
    for (name, filters, qos, persistent) in subscribers.into_iter().chain(local) {
        let subscriber = Subscriber {
            name: name.to_owned(),
            filters: strings(filters),
            qos,
            persistent,
            rng: rng(environment, name),
        };
        let run = subscriber.run(environment.clone());
        environment.cluster.sim.spawn(CLIENTS, run.boxed());
    }
}

/// Runs a publisher. The device waits until the fences exist.
async fn publisher_after_fences(publisher: Publisher, environment: Environment) {
    let sim = Arc::clone(&environment.cluster.sim);
    while publisher.name == "truck" && !has_fences(&environment.cluster) {
        sim.sleep(50 * MS).await;
    }
    publisher.run(environment).await;
}

/// Whether a majority of the nodes has the fences: then they are in the log.
fn has_fences(cluster: &Cluster) -> bool {
    let judges = |id: &u64| {
        cluster.node(*id).is_some_and(|node| {
            let mut shards = node.shards.iter();
            shards.all(|shard| shard.outline().fences_revision() > 0)
        })
    };
    cluster.ids.iter().filter(|id| judges(id)).count() > cluster.ids.len() / 2
}

async fn put_fences(environment: Environment) {
    // A large change is an attachment of its entries.
    let padding = " ".repeat(20_000 * rng(&environment, "fences").usize(..2));
    let cluster = environment.cluster;
    loop {
        for &id in cluster.ids {
            let Some(node) = cluster.node(id) else {
                continue;
            };
            let feature_json = format!("{FENCE}{padding}");
            // The task belongs to the node, so a crash ends it.
            let put = async move {
                let change = log::PutFences {
                    upserts: vec![log::FenceRecord {
                        id: "yard".to_owned(),
                        feature_json,
                        rev: 0,
                        extended: true,
                    }],
                    ..Default::default()
                };
                // The states show whether it worked.
                let _result = node.cluster.groups.change_fences(change).await;
            };
            cluster.sim.spawn(id, put.boxed());
            cluster.sim.sleep(8 * SECOND).await;
            if has_fences(&cluster) {
                return;
            }
        }
        cluster.sim.sleep(100 * MS).await;
    }
}

/// Gives regions their own shards, one after the other, and repeats each attempt until the cluster
/// has the shard.
async fn add_regions(environment: Environment, mut rng: Rng) {
    let cluster = environment.cluster;
    let knows = |region: &str| {
        let node = |id: u64| cluster.node(id);
        let mut nodes = cluster.ids.iter().copied().filter_map(node);
        // A removed shard keeps its place.
        nodes.any(|node| node.shards.map().place_of(region).is_some())
    };
    for region in cluster.new_regions().iter().copied() {
        let pause = rng.u64(..environment.times.heal_from / cluster.new_regions().len() as u64);
        // The clients need some seconds to subscribe.
        let pause = if cluster.has_timed_steps() {
            5 * SECOND + pause / 8
        } else {
            pause
        };
        cluster.sim.sleep(pause).await;
        while !knows(region) {
            let id = cluster.any_node(&mut rng);
            if let Some(node) = cluster.node(id) {
                // The task belongs to the node, so a crash ends it. The shards show whether it
                // worked.
                let add = async move {
                    let regions = &node.cluster.regions;
                    let _result = match whole(region) {
                        whole if whole == region => regions.add_region(region).await.map(drop),
                        whole => regions.split_shard(whole).await.map(drop),
                    };
                };
                cluster.sim.spawn(id, add.boxed());
            }
            cluster.sim.sleep(SECOND).await;
        }
    }
}

/// Removes the shard of a region to which a client publishes. Repeats the attempt until a node has
/// removed the shard.
async fn remove_region(environment: Environment, region: &'static str, mut rng: Rng) {
    let cluster = environment.cluster;
    let is_removed = || {
        let mut nodes = cluster
            .ids
            .iter()
            .copied()
            .filter_map(|id| cluster.node(id));
        nodes.any(|node| node.shards.map().has_removed(region))
    };
    cluster
        .sim
        .sleep(rng.u64(..environment.times.heal_from))
        .await;
    while !is_removed() {
        let id = cluster.any_node(&mut rng);
        if let Some(node) = cluster.node(id) {
            // The task belongs to the node, so a crash ends it. The map shows whether it worked.
            let remove = async move {
                drop(meridian_cluster::remove_region(&node.cluster.regions, region).await)
            };
            cluster.sim.spawn(id, remove.boxed());
        }
        cluster.sim.sleep(SECOND).await;
    }
}

/// The fixes of a device that enters and leaves the fence.
fn fixes(rng: &mut Rng) -> Vec<String> {
    let fix = |number: i64| {
        let lon = if rng.bool() { 25.05 } else { 25.15 } + rng.f64() / 100.0;
        let lat = 60.05 + rng.f64() / 1000.0;
        let ts = EPOCH_MS + 1000 * number;
        format!(r#"{{"ts":{ts},"lat":{lat:.6},"lon":{lon:.6}}}"#)
    };
    (1..=20).map(fix).collect()
}
