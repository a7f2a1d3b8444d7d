//! Two nodes serve on older copies of their disks, and the third one starts later.

use std::process::Command;

use crate::founding::{knows, retain};
use crate::kept_out::{is_not_ready_with, status_with};
use crate::membership::lose_data;
use crate::support::{Broker, Cluster};

fn copy(node: &Broker, from: &str, to: &str) {
    let mut cp = Command::new("cp");
    cp.args(["-a", from, to]).current_dir(node.folder.path());
    assert!(cp.status().unwrap().success());
}

fn restart(nodes: &mut [Broker]) {
    nodes.iter_mut().for_each(Broker::restart);
    nodes.iter().for_each(Broker::wait_until_ready);
}

#[test]
fn the_two_go_on_and_only_the_third_is_not_ready_with_the_entries_of_both_sides() {
    let mut cluster = Cluster::start(3, "[sharding]\nregions = []\ndefault_shards = 1\n");
    cluster.nodes.iter_mut().for_each(Broker::kill);
    for node in &cluster.nodes[..2] {
        copy(node, "data", "older");
    }
    restart(&mut cluster.nodes);
    // Each change of the leader begins a term, so the third node gets the highest one.
    for at in [0, 1, 2, 0] {
        cluster.lead(&[("default-0", at)]);
    }
    retain(&cluster.nodes[2], "only/third");
    // The third node stops first, and hands over what it leads. Otherwise it may resume the lead of
    // meta, whose applied entries need not differ, and so cause an election among the two.
    for nodes in cluster.nodes.chunks_mut(2).rev() {
        nodes.iter().for_each(Broker::terminate);
        nodes
            .iter_mut()
            .for_each(|node| _ = node.wait_until_stopped());
    }
    for node in &cluster.nodes[..2] {
        lose_data(node);
        copy(node, "older", "data");
    }
    restart(&mut cluster.nodes[..2]);
    retain(&cluster.nodes[0], "only/two");
    cluster.nodes[2].restart();
    let parts = [
        "default-0: ",
        "entries only on this node",
        "choose one side",
    ];
    is_not_ready_with(&cluster.nodes[2], &parts);
    for node in &cluster.nodes[..2] {
        node.wait_until_ready();
        retain(node, "later");
        assert!(knows(node, "only/two"));
        let status = status_with(node, &parts);
        assert_eq!(status.matches("different data").count(), 1, "{status}");
        assert!(status.contains("node 3 is not ready: the nodes have different data"));
    }
}
