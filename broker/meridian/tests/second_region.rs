//! A second region stands by: it has all data, serves no clients, and takes over with one command.

use std::time::{Duration, SystemTime};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::founding::{knows, retain, typed, waits_for};
use crate::membership::{configure, lose_volume, members, try_readiness};
use crate::succession::{REPLACED, lists, never_serves};
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n";
/// The place of the first standby node.
const STANDBY: usize = 3;

/// Runs `meridian cluster promote` for the region of `node`, and types `confirmation` if it asks.
pub(crate) fn promote(node: &Broker, flags: &[&str], confirmation: &str) -> Result<String, String> {
    let api = format!("http://127.0.0.1:{}", node.http);
    typed(
        &[&["cluster", "promote", "--api", &api], flags].concat(),
        confirmation,
    )
}

pub(crate) fn stands_by(cluster: &Cluster, at: usize) {
    cluster.until("the region to stand by without a lag", |cluster| {
        try_readiness(&cluster.nodes[at]).is_some_and(|(status, reason)| {
            status == 503 && reason.starts_with("standby: ") && reason.contains(" s behind")
        })
    });
}

/// Nodes that serve, and nodes that stand by. From its next start on, each one has all others as
/// its seeds. `keys` are added to the section `cluster`.
pub(crate) fn regions_of(serving: usize, standby: usize, keys: &str) -> Cluster {
    let config = format!("{keys}{CONFIG}");
    let mut cluster = Cluster::start(serving, &config);
    let addresses = |cluster: &Cluster| cluster.nodes.iter().map(Broker::address).collect();
    for at in serving..serving + standby {
        let seeds: Vec<String> = addresses(&cluster);
        cluster
            .nodes
            .push(Broker::join_standby(at + 1, &seeds, &config));
        stands_by(&cluster, at);
    }
    let seeds: Vec<String> = addresses(&cluster);
    for node in &cluster.nodes {
        configure(node, |line| match line.starts_with("seeds = ") {
            true => format!("seeds = {seeds:?}"),
            false => line.to_owned(),
        });
    }
    cluster
}

/// Three nodes that serve, and one that stands by.
fn regions() -> Cluster {
    regions_of(STANDBY, 1, "")
}

fn has_position(node: &Broker) -> bool {
    ureq::get(node.api("positions/bus-1")).call().is_ok()
}

#[test]
fn a_standby_region_has_all_data_and_continues_when_the_other_region_is_lost() {
    let mut cluster = regions();
    let leaders = cluster.leads(STANDBY);
    assert!(leaders.values().all(|leader| *leader != 4), "{leaders:?}");
    let mut refused = Client::tcp(cluster.nodes[STANDBY].mqtt, Version::V5);
    let refused = refused.login(Login::new("truck"));
    assert_eq!(refused.reason, ReasonCode::UseAnotherServer);
    retain(&cluster.nodes[0], "cmd/hel/a");
    let mut device = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
    device.login(Login::new("bus-1"));
    let fix = r#"{"ts":1764000000123,"lat":60.17,"lon":24.94}"#;
    let answer = device.publish("gps/hel/bus-1/position", fix, QoS::AtLeastOnce);
    assert_eq!(answer, ReasonCode::Success);
    cluster.until("the position in the other site", |cluster| {
        has_position(&cluster.nodes[STANDBY])
    });
    cluster.nodes[..STANDBY].iter_mut().for_each(Broker::kill);

    let stdout = promote(&cluster.nodes[STANDBY], &[], "promote node 4").unwrap();
    assert!(
        stdout.contains("everything that was acknowledged until"),
        "{stdout}"
    );
    let promoted = &cluster.nodes[STANDBY];
    assert!(has_position(promoted) && knows(promoted, "cmd/hel/a"));
    retain(promoted, "cmd/hel/b");
    // The power returns.
    cluster.nodes[..STANDBY]
        .iter_mut()
        .for_each(Broker::restart);
    never_serves(&cluster, &[0, 1, 2]);
    lists(
        &cluster.nodes[STANDBY],
        "belongs to a cluster that was replaced",
    );

    cluster.nodes[0].kill();
    lose_volume(&cluster.nodes[0]);
    cluster.nodes[0].restart();
    stands_by(&cluster, 0);
}

#[test]
fn a_region_that_was_cut_off_stops_serving_and_the_other_standby_node_follows_the_promoted_one() {
    let cluster = regions_of(1, 2, "");
    let mut device = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    device.login(Login::new("bus-1"));
    cluster.nodes[0].pause(true);
    promote(&cluster.nodes[1], &["--accept-loss"], "").unwrap();
    retain(&cluster.nodes[1], "cmd/hel/b");
    cluster.nodes[2].wait_until_ready();
    assert!(knows(&cluster.nodes[2], "cmd/hel/b"));
    assert_eq!(members(&cluster.nodes[1]).len(), 2);
    lists(
        &cluster.nodes[1],
        "has the data of a cluster that was replaced",
    );

    cluster.nodes[0].pause(false);
    waits_for(&cluster, 0, REPLACED);
    assert!(std::net::TcpStream::connect(("127.0.0.1", cluster.nodes[0].mqtt)).is_err());
}

#[test]
fn a_forced_promotion_is_refused_while_the_other_region_serves_unless_it_is_to_replace_it() {
    let cluster = regions_of(1, 1, "");
    assert_eq!(cluster.nodes[1].post("cluster/promote?forced=true"), 409);
    retain(&cluster.nodes[0], "cmd/hel/a");
    assert_eq!(
        cluster.nodes[1].post("cluster/promote?forced=true&replace=true"),
        202
    );
    waits_for(&cluster, 0, REPLACED);
    cluster.nodes[1].wait_until_ready();
}

#[test]
fn two_regions_exchange_their_places_without_a_loss() {
    let cluster = regions();
    retain(&cluster.nodes[0], "cmd/hel/a");
    promote(&cluster.nodes[STANDBY], &[], "").unwrap();
    let promoted = &cluster.nodes[STANDBY];
    promoted.wait_until_ready();
    assert!(knows(promoted, "cmd/hel/a"));
    retain(promoted, "cmd/hel/b");
    let leaders = cluster.leads(STANDBY);
    assert!(leaders.values().all(|leader| *leader == 4), "{leaders:?}");
    (0..STANDBY).for_each(|at| stands_by(&cluster, at));

    promote(&cluster.nodes[0], &[], "").unwrap();
    stands_by(&cluster, STANDBY);
    cluster.nodes[0].wait_until_ready();
    for topic in ["cmd/hel/a", "cmd/hel/b"] {
        assert!(knows(&cluster.nodes[0], topic));
    }
}

#[test]
fn the_sites_are_not_exchanged_while_a_node_that_stands_by_is_lost() {
    let mut cluster = regions_of(1, 2, "");
    cluster.nodes[2].kill();
    let standby = &cluster.nodes[1];
    standby.until("the loss to be noticed", || {
        let nodes = standby.get("nodes");
        let all = || nodes["data"].as_array().unwrap().iter();
        // A node that is far behind refuses for that reason first.
        let lag_s = all().find_map(|node| node["standby_lag_s"].as_f64());
        all().any(|node| node["id"] == 3 && node["up"] == false)
            && lag_s.is_some_and(|lag| lag < 2.0)
    });
    assert_eq!(standby.post("cluster/promote"), 409);
}

/// Kills `node`, as if that had happened a minute ago, right after it had accepted a promotion.
fn crash_during_promotion(node: &mut Broker) {
    node.kill();
    let marker = std::fs::File::create(node.folder.path().join("data/promote-node")).unwrap();
    let promoted = SystemTime::now() - Duration::from_secs(60);
    marker.set_modified(promoted).unwrap();
}

#[test]
fn a_node_that_crashed_during_its_promotion_finishes_it_unless_another_one_was_promoted() {
    let mut cluster = regions_of(1, 2, "");
    cluster.nodes[0].kill();
    cluster.nodes[1..]
        .iter_mut()
        .for_each(crash_during_promotion);
    cluster.nodes[1].restart();
    cluster.nodes[1].wait_until_ready();
    retain(&cluster.nodes[1], "cmd/hel/b");

    cluster.nodes[2].restart();
    cluster.nodes[2].wait_until_ready();
    assert!(knows(&cluster.nodes[2], "cmd/hel/b"));
    assert_eq!(members(&cluster.nodes[1]).len(), 2);
}
