//! Configuration files that differ, or that leave something out.

use std::time::{Duration, SystemTime};

use serde_json::json;

use super::{ALL, is_without_problems, lists, refuses, with_values};
use crate::authority::{Authority, in_days};
use crate::cluster::Cluster;
use crate::report::Report;
use crate::scene::{SHARD, Scene};

/// `geo.input` and `cluster.replication` of one node differ from those of the others.
pub(super) fn other_settings(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    let mut right = String::new();
    cluster.kill(&[1])?;
    cluster.node(1).configure(|config| {
        config.clone_into(&mut right);
        let config = with_one_copy(config);
        format!("{config}\n[geo]\ninput = [\"gps/{{region}}/{{device}}/positon\"]\n")
    })?;
    cluster.restart(&[1])?;
    cluster.wait_for_all_replicas(&ALL)?;
    lists(cluster, 0, "geo.input, cluster.replication")?;
    // The leader judges the positions of its shard.
    cluster.wait_until("node 2 does not lead the shard", |cluster| {
        let _leads_already = cluster.node(0).post(&format!("shards/{SHARD}/transfer/2"));
        cluster.leader(SHARD, 0) == Some(1)
    })?;
    ALL.iter().try_for_each(|at| keeps_position(cluster, *at))?;
    let _answer = cluster.node(0).post("cluster/rebalance");
    cluster.kill(&[1])?;
    cluster.node(1).configure(|_| right)?;
    cluster.restart(&[1])
}

/// Each file names no other node, so there are three clusters of one.
pub(super) fn own_seeds(cluster: &mut Cluster, _report: &mut Report) -> Result<(), String> {
    let right = begin_anew(cluster, |own, config| {
        with_values(config, &[("seeds", own), ("bootstrap", "[]")])
    })?;
    for at in ALL {
        lists(cluster, at, "only 1 of 3 replicas")?;
    }
    cluster.kill(&ALL)?;
    (1..ALL.len()).try_for_each(|at| cluster.node(at).lose_data())?;
    start_with(cluster, right)
}

/// Each file names its own node as the founder.
pub(super) fn own_bootstrap(cluster: &mut Cluster, _report: &mut Report) -> Result<(), String> {
    let right = begin_anew(cluster, |own, config| {
        with_values(config, &[("bootstrap", own)])
    })?;
    for at in ALL {
        refuses(
            cluster,
            at,
            "cluster.bootstrap must be the same on all nodes",
        )?;
    }
    cluster.kill(&ALL)?;
    start_with(cluster, right)
}

/// Publishes a position through node `at`, and waits until all nodes know it.
fn keeps_position(cluster: &Cluster, at: usize) -> Result<(), String> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let fix = json!({ "ts": now.as_secs(), "lat": 60.0, "lon": 25.0 }).to_string();
    let topic = format!("gps/{SHARD}/careless-{at}/position");
    let publish = json!({ "topic": topic, "payload": fix, "qos": 1 }).to_string();
    cluster.wait_until("a position is not acknowledged", |cluster| {
        cluster.node(at).post_json("publish", &publish) == Some(204)
    })?;
    let path = format!("positions/careless-{at}");
    cluster.wait_until("an acknowledged position is lost", |cluster| {
        let knows = |node: &usize| cluster.node(*node).get(&path).is_some();
        ALL.iter().all(knows)
    })
}

/// The founder's file asks for one copy of each shard, the others for three, which counts.
pub(super) fn found_with_one_copy(
    cluster: &mut Cluster,
    _report: &mut Report,
) -> Result<(), String> {
    let founder = format!("[\"{}\"]", cluster.address(0));
    begin_anew(cluster, |own, config| match own == founder {
        true => with_one_copy(config),
        false => config.to_owned(),
    })?;
    cluster.wait_for_all_replicas(&ALL)
}

/// The second part of [`found_with_one_copy`].
pub(super) fn correct_copies(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    lists(cluster, 0, "cluster.replication")?;
    cluster.kill(&[0])?;
    let node = cluster.node(0);
    node.configure(|config| with_values(config, &[("replication", "3")]))?;
    cluster.restart(&[0])
}

/// All nodes get new addresses at the same time.
pub(super) fn new_addresses(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    cluster.kill(&ALL)?;
    cluster.change_addresses(&ALL)?;
    cluster.restart(&ALL)
}

/// The certificate of one node expires, after the nodes have warned of it.
pub(super) fn expired_certificate(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    let authority = Authority::new()?;
    cluster.kill(&ALL)?;
    for at in ALL {
        let node = cluster.node(at);
        let expires = in_days(if at == 1 { 10 } else { 365 });
        let files = authority.certify(node.folder(), expires)?;
        node.configure(|config| config.replacen("[cluster]\n", &format!("[cluster]\n{files}"), 1))?;
    }
    cluster.restart(&ALL)?;
    lists(
        cluster,
        0,
        "node.pem of this node, which other nodes check, expires in",
    )?;
    let yesterday = SystemTime::now() - Duration::from_secs(86_400);
    renew(cluster, &authority, yesterday)?;
    let problem = lists(cluster, 0, "certificate expired")?;
    report.none(
        "advice to give up the data of a healthy node",
        u64::from(problem.contains("evict")),
    );
    renew(cluster, &authority, in_days(365))
}

fn renew(cluster: &mut Cluster, authority: &Authority, expires: SystemTime) -> Result<(), String> {
    cluster.kill(&[1])?;
    authority.certify(cluster.node(1).folder(), expires)?;
    cluster.restart(&[1])
}

fn with_one_copy(config: &str) -> String {
    config.replacen("[cluster]\n", "[cluster]\nreplication = 1\n", 1)
}

/// Starts all nodes without data, and with changed files. `change` gets a list with the node's own
/// address, and the file. Returns the files before the change.
fn begin_anew(
    cluster: &mut Cluster,
    change: impl Fn(&str, &str) -> String,
) -> Result<Vec<String>, String> {
    cluster.kill(&ALL)?;
    let mut right = Vec::new();
    for at in ALL {
        cluster.node(at).lose_machine()?;
        let own = format!("[\"{}\"]", cluster.address(at));
        cluster.node(at).configure(|config| {
            right.push(config.to_owned());
            change(&own, config)
        })?;
    }
    cluster.restart(&ALL)?;
    Ok(right)
}

/// Starts all nodes with these files, and waits until they form one cluster.
fn start_with(cluster: &mut Cluster, files: Vec<String>) -> Result<(), String> {
    for (at, file) in ALL.into_iter().zip(files) {
        cluster.node(at).configure(|_| file)?;
    }
    cluster.restart(&ALL)?;
    cluster.wait_for_all_replicas(&ALL)?;
    is_without_problems(cluster)
}
