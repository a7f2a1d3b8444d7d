//! Nodes that are drained by the script that stops them, as in Kubernetes.

use std::process::{Command, Stdio};

use crate::support::Cluster;

const MERIDIAN: &str = env!("CARGO_BIN_EXE_meridian");

/// Whether the first node counts the second one as drained.
fn is_second_drained(cluster: &Cluster) -> bool {
    let nodes = cluster.nodes[0].get("nodes");
    let mut nodes = nodes["data"].as_array().unwrap().iter();
    nodes.any(|node| node["id"] == 2 && node["draining"] == true)
}

fn drain_second(cluster: &Cluster) {
    let api = format!("http://127.0.0.1:{}", cluster.nodes[1].http);
    let drained = Command::new(MERIDIAN)
        .args(["cluster", "drain", "self", "--api", &api])
        .output()
        .unwrap();
    assert!(drained.status.success(), "{drained:?}");
    let lines = String::from_utf8(drained.stdout).unwrap();
    assert_eq!(
        lines.lines().last(),
        Some("node 2 is drained: it leads nothing, and can be stopped")
    );
    cluster.until("node 2 to be drained", is_second_drained);
}

#[test]
fn a_node_that_drains_itself_takes_part_again_after_its_next_start() {
    let mut cluster = Cluster::start(3, "[sharding]\ndefault_shards = 3\n");
    drain_second(&cluster);
    cluster.nodes[1].terminate();
    cluster.nodes[1].wait_until_stopped();
    let mut program = Command::new("sh");
    program.args(["-c", "exec \"$0\" \"$@\" --undrain", MERIDIAN]);
    cluster.nodes[1].restart_logging_to(program, Stdio::null());
    // A drained node is not ready.
    cluster.wait_for_all_replicas();
    cluster.until("node 2 to take part", |cluster| !is_second_drained(cluster));
    drain_second(&cluster);
}
