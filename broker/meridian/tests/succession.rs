//! Only one cluster of a name serves: commands that begin a new one ask the other nodes first, a
//! replaced node stops, and an empty data directory begins nothing.

use std::net::TcpStream;
use std::time::Duration;

use crate::founding::{knows, retain, typed, typed_at, waits_for};
use crate::membership::{configure, lose_data, lose_volume, try_readiness};
use crate::support::{Broker, Cluster, free_port};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n";
/// A part of `/readyz` on a replaced node.
pub(crate) const REPLACED: &str = "of this node was replaced by";

/// Waits until the nodes at `places`, which have just been started, say that they were replaced.
/// None of them may listen for clients until then.
pub(crate) fn never_serves(cluster: &Cluster, places: &[usize]) {
    cluster.until("the nodes to learn that they were replaced", |cluster| {
        let is_replaced = |at: &&usize| {
            let node = &cluster.nodes[**at];
            assert!(
                TcpStream::connect(("127.0.0.1", node.mqtt)).is_err(),
                "{}",
                node.log()
            );
            try_readiness(node)
                .is_some_and(|(status, text)| status == 503 && text.contains(REPLACED))
        };
        places.iter().filter(is_replaced).count() == places.len()
    });
}

/// Waits until `cluster status` of `node` has `problem`.
pub(crate) fn lists(node: &Broker, problem: &str) {
    let api = format!("http://127.0.0.1:{}", node.http);
    node.until(problem, || {
        let status = typed(&["cluster", "status", "--api", &api], "");
        status.is_ok_and(|status| status.contains(problem))
    });
}

fn set(node: &Broker, key: &str, value: &str) {
    configure(node, |line| match line.starts_with(&format!("{key} = ")) {
        true => format!("{key} = {value}"),
        false => line.to_owned(),
    });
}

/// Renames the data directory of a stopped node, or renames it back.
fn mount(node: &Broker, is_mounted: bool) {
    let [data, volume] = ["data", "volume"].map(|name| node.folder.path().join(name));
    if is_mounted {
        lose_volume(node);
        std::fs::rename(volume, data).unwrap();
    } else {
        std::fs::rename(data, volume).unwrap();
        std::fs::create_dir(node.folder.path().join("data")).unwrap();
    }
}

#[test]
fn nodes_whose_volumes_are_not_mounted_wait_and_have_all_data_afterwards() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter().for_each(|node| mount(node, false));
    cluster.nodes.iter_mut().for_each(Broker::restart);
    waits_for(&cluster, 0, "mount the volumes of the data directories");
    waits_for(&cluster, 1, "shows that this node had data of the cluster");
    // The other nodes remember the cluster for a founder on a new machine.
    cluster.nodes[0].kill();
    std::fs::remove_file(cluster.nodes[0].folder.path().join("data.identity")).unwrap();
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "has lost its data");
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter().for_each(|node| mount(node, true));
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    assert!(cluster.nodes.iter().all(|node| knows(node, "cmd/hel/a")));
}

#[test]
fn a_node_without_a_cluster_does_not_start_on_an_empty_directory_until_it_is_told_to() {
    let mut node = Broker::start("");
    configure(&node, |line| {
        line.replace("[node]", "[node]\nidentity_file = \"identity\"")
    });
    node.kill_and_restart();
    node.kill();
    mount(&node, false);
    node.restart();
    assert_eq!(node.wait_for_end(Duration::from_secs(60)), Some(1));
    assert!(node.log().contains("mount the volume"), "{}", node.log());
    let store = node.folder.path().join("data/CURRENT");
    assert!(!store.exists(), "the next start would take it for data");
    typed_at(&node, "cluster found --yes", "").unwrap();
    node.restart();
    node.wait_until_ready();
}

#[test]
fn a_cluster_that_is_founded_after_a_loss_replaces_the_old_one() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[0].kill();
    lose_volume(&cluster.nodes[0]);
    // The identity file names the other nodes.
    set(&cluster.nodes[0], "seeds", "[]");
    let refused = typed_at(&cluster.nodes[0], "cluster found --yes", "").unwrap_err();
    assert!(refused.contains("only one cluster of a name"), "{refused}");
    cluster.nodes[1..].iter_mut().for_each(Broker::kill);
    typed_at(&cluster.nodes[0], "cluster found", "test").unwrap();
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_until_ready();
    cluster.nodes[1..].iter_mut().for_each(Broker::restart);
    never_serves(&cluster, &[1, 2]);
}

#[test]
fn a_recovery_is_refused_while_other_nodes_serve_and_stops_them_if_it_is_forced() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[0].kill();
    let refused = typed_at(&cluster.nodes[0], "cluster recover --yes", "").unwrap_err();
    assert!(
        refused.contains("--force") && refused.contains("is lost"),
        "{refused}"
    );
    // Nothing was changed.
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();

    cluster.nodes[0].kill();
    let forced = typed_at(&cluster.nodes[0], "cluster recover --force", "recover test").unwrap();
    assert!(forced.contains("is lost for the new cluster"), "{forced}");
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_until_ready();
    (1..3).for_each(|at| waits_for(&cluster, at, REPLACED));

    // A replaced node remembers that while its successor is down, and keeps its data.
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes[1].restart();
    never_serves(&cluster, &[1]);
    cluster.nodes[1].kill();
    let refused = typed_at(&cluster.nodes[1], "cluster recover --yes", "").unwrap_err();
    assert!(
        refused.contains("has replaced the data of this node"),
        "{refused}"
    );
    typed_at(&cluster.nodes[1], "cluster recover --yes --force", "").unwrap();
    cluster.nodes[1].restart();
    cluster.nodes[1].wait_until_ready();
    cluster.nodes[0].restart();
    never_serves(&cluster, &[0]);
}

/// Three nodes, the first one stopped and without data, and the command that restores their backup.
fn cluster_with_backup(folder: &str) -> (Cluster, String) {
    let mut cluster = Cluster::start(3, CONFIG);
    let api = format!("http://127.0.0.1:{}", cluster.nodes[0].http);
    typed(&["backup", "create", folder, "--api", &api], "").unwrap();
    cluster.nodes[0].kill();
    lose_data(&cluster.nodes[0]);
    (cluster, format!("backup restore {folder}"))
}

#[test]
fn a_restoration_is_refused_while_other_nodes_serve_and_stops_them_if_it_is_forced() {
    let folder = tempfile::tempdir().unwrap();
    let (mut cluster, restore) = cluster_with_backup(folder.path().to_str().unwrap());
    // Without seeds, only the backup names the other nodes.
    for seeds in [
        format!("[{:?}]", cluster.nodes[1].address()),
        "[]".to_owned(),
    ] {
        set(&cluster.nodes[0], "seeds", &seeds);
        let refused = typed_at(&cluster.nodes[0], &restore, "").unwrap_err();
        assert!(refused.contains("only one cluster of a name"), "{refused}");
        assert!(!cluster.nodes[0].folder.path().join("data/CURRENT").exists());
    }
    let forced = typed_at(&cluster.nodes[0], &format!("{restore} --force"), "").unwrap();
    assert!(forced.contains("is lost for the new cluster"), "{forced}");
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_until_ready();
    (1..3).for_each(|at| waits_for(&cluster, at, REPLACED));
}

#[test]
fn a_backup_that_was_tried_under_another_name_never_stops_the_original() {
    let folder = tempfile::tempdir().unwrap();
    let (mut cluster, restore) = cluster_with_backup(folder.path().to_str().unwrap());
    let trial = &mut cluster.nodes[0];
    let (old, new) = (trial.address(), format!("127.0.0.1:{}", free_port()));
    configure(trial, |line| {
        line.replace(&format!("{old:?}"), &format!("{new:?}"))
    });
    set(trial, "seeds", "[]");
    set(trial, "name", "\"trial\"");
    typed_at(trial, &restore, "").unwrap();
    set(trial, "name", "\"test\"");
    trial.restart();
    trial.wait_until_ready();
    trial.kill();
    set(
        &cluster.nodes[0],
        "seeds",
        &format!("[{:?}]", cluster.nodes[1].address()),
    );
    cluster.nodes[0].restart();
    lists(&cluster.nodes[0], "serves another cluster of the same name");
    retain(&cluster.nodes[1], "cmd/hel/a");
}

#[test]
fn a_recovery_is_refused_if_nodes_refuse_this_one_or_would_have_a_majority_with_it() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[..2].iter_mut().for_each(Broker::kill);
    waits_for(&cluster, 2, "no leader");
    let refusal = || typed_at(&cluster.nodes[0], "cluster recover --yes", "").unwrap_err();
    cluster.until("the advice to start the node", |_| {
        refusal().contains("start this node instead")
    });
    set(&cluster.nodes[0], "name", "\"tset\"");
    assert!(refusal().contains("different clusters"), "{}", refusal());
}

#[test]
fn nodes_that_join_a_recovered_one_tell_the_old_nodes_too() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes.iter_mut().for_each(Broker::kill);
    typed_at(&cluster.nodes[0], "cluster recover --yes", "").unwrap();
    lose_data(&cluster.nodes[1]);
    cluster.nodes[..2].iter_mut().for_each(Broker::restart);
    cluster.nodes[1].wait_until_ready();
    // The lineage has reached the second node when a later change of the meta group has.
    cluster.until("the second node to vote", |cluster| {
        let shards = cluster.nodes[1].get("shards");
        let mut shards = shards["data"].as_array().unwrap().iter();
        shards.all(|shard| shard["voters"].as_object().unwrap().len() == 2)
    });
    cluster.nodes[0].kill();
    cluster.nodes[2].restart();
    waits_for(&cluster, 2, REPLACED);
}

#[test]
fn a_recovered_node_with_a_new_address_finds_the_old_nodes() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes.iter_mut().for_each(Broker::kill);
    let (old, new) = (
        cluster.nodes[0].address(),
        format!("127.0.0.1:{}", free_port()),
    );
    configure(&cluster.nodes[0], |line| {
        line.replace(&format!("{old:?}"), &format!("{new:?}"))
    });
    set(&cluster.nodes[0], "seeds", "[]");
    typed_at(&cluster.nodes[0], "cluster recover --yes", "").unwrap();
    cluster.nodes.iter_mut().for_each(Broker::restart);
    (1..3).for_each(|at| waits_for(&cluster, at, REPLACED));
    cluster.nodes[0].wait_until_ready();
}

#[test]
fn a_seed_that_serves_another_cluster_of_the_name_is_a_problem() {
    let [mut first, second] = [(); 2].map(|()| Cluster::start(1, CONFIG).nodes.remove(0));
    set(&first, "seeds", &format!("[{:?}]", second.address()));
    first.kill_and_restart();
    lists(&first, "serves another cluster of the same name");
    second.wait_until_ready();
}
