//! A node that the others refuse or do not reach names the true reason, and a remedy that works.
//! `cluster recover` is named only if no node answers.

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use crate::founding::{knows, retain};
use crate::membership::{configure, lose_data, readiness};
use crate::node_certificates::{Authority, DAY};
use crate::support::{Broker, Cluster, free_port};

const SHARDS: &str = "[sharding]\nregions = []\ndefault_shards = 1\n";

/// The output of the program, from both streams, and whether it has succeeded.
fn meridian(arguments: &[&str]) -> (bool, String) {
    let mut program = Command::new(env!("CARGO_BIN_EXE_meridian"));
    let output = program.args(arguments).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

/// Waits until `cluster status` of `node` has its table, and all `parts`. Returns the text.
pub(crate) fn status_with(node: &Broker, parts: &[&str]) -> String {
    let api = format!("http://127.0.0.1:{}", node.http);
    let shown = RefCell::new(String::new());
    node.until(&format!("{parts:?} in the status"), || {
        let (has_table, text) = meridian(&["cluster", "status", "--api", &api]);
        let is_complete = has_table && parts.iter().all(|part| text.contains(part));
        shown.replace(text);
        is_complete
    });
    shown.into_inner()
}

/// Waits until `/readyz` of `node` is 503 with all `parts`.
pub(crate) fn is_not_ready_with(node: &Broker, parts: &[&str]) {
    let health = format!("http://127.0.0.1:{}/healthz", node.http);
    node.until("the process to answer", || {
        ureq::get(&health).call().is_ok()
    });
    node.until(&format!("{parts:?} in /readyz"), || {
        let (status, text) = readiness(node);
        status == 503 && parts.iter().all(|part| text.contains(part))
    });
}

/// Checks that `/readyz`, `cluster status` and the log of `node` have all `parts`, and no advice
/// that gives up data.
fn names(node: &Broker, parts: &[&str]) {
    is_not_ready_with(node, parts);
    let status = status_with(node, parts);
    node.until(&format!("{parts:?} in the log"), || {
        let has_parts = |line: &str| parts.iter().all(|part| line.contains(part));
        node.log().lines().any(has_parts)
    });
    for text in [status, readiness(node).1] {
        assert!(
            !text.contains("recover") && !text.contains("evict"),
            "{text}"
        );
    }
}

fn addresses() -> Vec<String> {
    let address = |_| format!("127.0.0.1:{}", free_port());
    (0..3).map(address).collect()
}

fn start_at(addresses: &[String], count: usize) -> Cluster {
    let nodes = (1..=count).map(|id| Broker::start_node(id, addresses, SHARDS));
    let cluster = Cluster {
        nodes: nodes.collect(),
    };
    cluster.wait_for_all_replicas();
    cluster
}

/// Restarts `node` with `to` instead of `from` in the lines of its file that begin with `key`.
fn restart_with(node: &mut Broker, key: &str, from: &str, to: &str) {
    node.kill();
    configure(node, |line| match line.starts_with(key) {
        true => line.replace(from, to),
        false => line.to_owned(),
    });
    node.restart();
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn with_certificates() -> (Authority, Cluster) {
    let authority = Authority::new(SystemTime::now() + 3000 * DAY);
    let cert = authority.path("node.pem");
    authority.issue(&cert, SystemTime::now() + 300 * DAY);
    authority.issue(&authority.path("old.pem"), SystemTime::now() - DAY);
    let cluster = Cluster::start(3, &(authority.configuration(&cert) + SHARDS));
    (authority, cluster)
}

fn restart_expired(node: &mut Broker) {
    node.kill();
    configure(node, |line| {
        let line = line.replace("/node.pem", "/old.pem");
        line.replace("/node.key", "/old.key")
    });
    node.restart();
}

#[test]
fn a_node_with_the_authority_of_another_cluster_names_the_file() {
    let (authority, mut cluster) = with_certificates();
    let other = Authority::new(SystemTime::now() + 3000 * DAY);
    let (right, wrong) = (authority.path("ca.pem"), other.path("ca.pem"));
    restart_with(&mut cluster.nodes[2], "ca", text(&right), text(&wrong));
    let node = &cluster.nodes[2];
    names(
        node,
        &[text(&wrong), "has not signed", "the same cluster.ca"],
    );
    let log = node.log();
    let is_reason = |line: &str| line.contains("Waiting to start") && line.contains(text(&wrong));
    assert!(log.lines().any(is_reason), "{log}");
    assert!(!log.contains("cluster recover"), "{log}");
    let reason = "cluster.ca of node 3 has not signed cluster.cert of node 1";
    status_with(&cluster.nodes[0], &[reason, "the same cluster.ca"]);
    restart_with(&mut cluster.nodes[2], "ca", text(&wrong), text(&right));
    cluster.wait_for_all_replicas();
}

#[test]
fn an_expired_certificate_is_named_on_one_node_and_on_all_and_is_logged_once() {
    let (authority, mut cluster) = with_certificates();
    let expired = format!("({}) has expired", text(&authority.path("old.pem")));
    restart_expired(&mut cluster.nodes[2]);
    names(&cluster.nodes[2], &[&expired, "replace cluster.cert"]);
    let log = cluster.nodes[0].log();
    for line_start in ["Cannot connect to", "Closed the connection of"] {
        let is_it = |line: &&str| line.contains(line_start) && line.contains("certificate expired");
        assert_eq!(log.lines().filter(is_it).count(), 1, "{log}");
    }
    cluster.nodes[..2].iter_mut().for_each(restart_expired);
    for node in &cluster.nodes {
        names(node, &[&expired, "replace cluster.cert"]);
    }
}

/// To the other nodes, a host with another name is the same: no process is at the address.
#[test]
fn a_node_that_listens_on_another_port_names_the_address_that_the_others_have() {
    let addresses = addresses();
    let mut cluster = start_at(&addresses, 3);
    let (old, new) = (&addresses[2], format!("127.0.0.1:{}", free_port()));
    let moved = format!("{new}\"\nadvertise = \"{old}");
    restart_with(&mut cluster.nodes[2], "bind", old, &moved);
    let reason = format!("node 1 cannot connect to node 3 at {old}");
    names(&cluster.nodes[2], &[&reason, "cluster.advertise"]);
    let status = status_with(&cluster.nodes[0], &[&reason, "cluster.advertise"]);
    assert!(!status.contains("evict"), "{status}");
    for node in &mut cluster.nodes {
        node.kill();
        configure(node, |line| line.replace(old, &new));
        node.restart();
    }
    cluster.wait_for_all_replicas();
}

#[test]
fn a_copied_machine_names_the_copy_whichever_of_the_two_has_connected_first() {
    let addresses = addresses();
    let mut cluster = start_at(&addresses, 3);
    let mut copy = Broker::start("");
    copy.kill();
    cluster.nodes[2].kill();
    let original = &cluster.nodes[2];
    let (from, to) = (original.folder.path(), copy.folder.path());
    std::fs::remove_dir_all(to.join("data")).unwrap();
    let mut cp = Command::new("cp");
    cp.arg("-a").arg(from.join("data"));
    let copied = cp.arg(from.join("meridian.toml")).arg(to).status();
    assert!(copied.unwrap().success());
    let (bind, port) = (format!("bind = {:?}", addresses[2]), free_port());
    let moved = format!(
        "bind = \"127.0.0.1:{port}\"\nadvertise = {:?}",
        addresses[2]
    );
    configure(&copy, |line| {
        line.replace(text(from), text(to))
            .replace(
                &format!(":{}\"", original.mqtt),
                &format!(":{}\"", copy.mqtt),
            )
            .replace(
                &format!(":{}\"", original.http),
                &format!(":{}\"", copy.http),
            )
            .replace(&bind, &moved)
    });
    copy.restart();
    names(&copy, &["cannot connect to node 3", "stop the copy"]);
    cluster.nodes[2].restart();
    let reason = "another process is connected as node 3";
    names(&cluster.nodes[2], &[reason, "stop the copy"]);
    copy.kill();
    cluster.wait_for_all_replicas();
}

/// The seeds of the node are old, too: another cluster has these addresses now.
#[test]
fn a_node_of_a_former_cluster_names_the_other_cluster_and_the_remedy_works() {
    let addresses = addresses();
    let mut former = start_at(&addresses, 3);
    former.nodes.iter_mut().for_each(Broker::kill);
    let mut cluster = start_at(&addresses[..2], 2);
    retain(&cluster.nodes[0], "kept");
    let mut node = former.nodes.pop().unwrap();
    node.restart();
    let parts = [
        "different clusters with the name",
        "move its data directory away",
    ];
    names(&node, &parts);
    // Two nodes of the former cluster are gone, and this one sees the new cluster in their place.
    status_with(&node, &["node 1 does not answer", &addresses[0]]);
    node.kill();
    let data = node.folder.path().join("data");
    std::fs::rename(&data, data.with_extension("former")).unwrap();
    node.restart();
    cluster.nodes.push(node);
    cluster.wait_for_all_replicas();
    assert!(knows(&cluster.nodes[2], "kept"));
}

#[test]
fn the_members_name_a_remedy_if_another_cluster_of_their_name_has_the_address_of_one() {
    let addresses = addresses();
    let elsewhere = format!("127.0.0.1:{}", free_port());
    let mut stranger = Broker::start_node(1, std::slice::from_ref(&elsewhere), SHARDS);
    let mut cluster = start_at(&addresses, 3);
    stranger.wait_until_ready();
    cluster.nodes[2].kill();
    restart_with(&mut stranger, "", &elsewhere, &addresses[2]);
    let parts = [
        "two clusters have this name",
        "move its data directory away",
    ];
    status_with(&cluster.nodes[0], &parts);
    stranger.kill();
    let data = stranger.folder.path().join("data");
    std::fs::rename(&data, data.with_extension("other")).unwrap();
    configure(&stranger, |line| match line.starts_with("seeds") {
        true => format!("seeds = {addresses:?}"),
        false => line.to_owned(),
    });
    stranger.restart();
    is_not_ready_with(&stranger, &["two nodes have the id 1", "its own node.id"]);
    stranger.kill();
    lose_data(&stranger);
    configure(&stranger, |line| line.replace("id = 1", "id = 3"));
    stranger.restart();
    cluster.nodes[2] = stranger;
    cluster.wait_for_all_replicas();
}

#[test]
fn a_node_with_another_name_of_the_cluster_names_both() {
    let mut cluster = Cluster::start(3, SHARDS);
    restart_with(&mut cluster.nodes[2], "name", "test", "tset");
    names(
        &cluster.nodes[2],
        &["tset", "test", "the same cluster.name"],
    );
}

#[test]
fn without_a_majority_no_node_is_to_be_evicted_and_recover_is_named_if_none_answers() {
    let addresses = addresses();
    let mut cluster = start_at(&addresses, 3);
    cluster.nodes[1..].iter_mut().for_each(Broker::kill);
    let node = &mut cluster.nodes[0];
    let status = status_with(node, &["no majority for meta", "troubleshooting.md"]);
    for advice in ["still available", "evict"] {
        assert!(!status.contains(advice), "{status}");
    }
    node.kill();
    node.restart();
    let parts = [&addresses[1], "cluster.seeds", "meridian cluster recover"];
    is_not_ready_with(node, &parts);
}

#[test]
fn data_of_a_cluster_with_a_file_without_one_are_refused_at_once() {
    let mut cluster = Cluster::start(3, SHARDS);
    // A node lists the voters before it has flushed the entry that names them.
    retain(&cluster.nodes[2], "flushed");
    let node = &mut cluster.nodes[2];
    node.terminate();
    node.wait_until_stopped();
    let file = node.folder.path().join("meridian.toml");
    let whole = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, whole.split_once("[cluster]").unwrap().0).unwrap();
    let reason = "has the data of a cluster with the nodes 1, 2, 3: write the section [cluster]";
    let (is_valid, output) = meridian(&["config", "check", text(&file)]);
    assert!(!is_valid && output.contains(reason), "{output}");
    node.restart();
    assert_eq!(node.wait_for_end(Duration::from_secs(60)), Some(1));
    assert!(node.log().contains(reason), "{}", node.log());
    std::fs::write(&file, whole).unwrap();
    node.restart();
    cluster.wait_for_all_replicas();
}

#[test]
fn a_cluster_of_one_goes_on_without_the_section() {
    let mut cluster = Cluster::start(1, "");
    let node = &mut cluster.nodes[0];
    retain(node, "kept");
    let file = node.folder.path().join("meridian.toml");
    let whole = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, whole.split_once("[cluster]").unwrap().0).unwrap();
    node.kill_and_restart();
    assert!(knows(node, "kept"));
    let (is_valid, output) = meridian(&["config", "check", text(&file)]);
    assert!(is_valid && !output.contains("[cluster]"), "{output}");
}
