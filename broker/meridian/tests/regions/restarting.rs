//! The regions in the file of a node that starts again.

use super::removal::remove;
use super::{CONFIG, is_active, is_settled, put, state_of};
use crate::membership::configure;
use crate::support::{Broker, Cluster};

/// Puts a list of regions into the file of a stopped node. A running one would notice the change.
fn set_regions(node: &Broker, regions: &[&str]) {
    configure(node, |line| match line.starts_with("regions = ") {
        true => format!("regions = {regions:?}"),
        false => line.to_owned(),
    });
}

#[test]
fn a_region_that_is_new_in_the_files_at_a_rolling_restart_is_added_once() {
    let mut cluster = Cluster::start(3, CONFIG);
    for at in 0..3 {
        cluster.nodes[at].kill();
        set_regions(&cluster.nodes[at], &["hel", "oulu"]);
        cluster.nodes[at].restart();
        cluster.wait_for_all_replicas();
        cluster.until("the region to have its shard", |cluster| {
            is_settled(cluster, "oulu") && is_active(cluster, "oulu")
        });
    }
    for node in &cluster.nodes {
        let regions = node.get("regions");
        let regions = regions["data"].as_array().unwrap().iter();
        let shards: Vec<&str> = regions
            .map(|region| region["shard"].as_str().unwrap())
            .collect();
        assert_eq!(shards, ["hel", "oulu"]);
    }
}

#[test]
fn a_region_that_was_removed_while_a_node_was_away_does_not_return_with_the_file_of_the_node() {
    let mut cluster = Cluster::start(3, CONFIG);
    assert_eq!(put(&cluster.nodes[0], "regions/oulu", ""), 202);
    cluster.until("the region to have its shard", |cluster| {
        is_settled(cluster, "oulu")
    });
    cluster.nodes[2].kill();
    set_regions(&cluster.nodes[2], &["hel", "oulu", "tku"]);
    cluster.until("the removal to be accepted", |cluster| {
        // An earlier attempt without an answer may have succeeded.
        [202, 404].contains(&remove(&cluster.nodes[0], "oulu").0)
    });
    cluster.until("the region to be removed", |cluster| {
        let mut others = cluster.nodes[..2].iter();
        others.all(|node| state_of(node, "oulu").is_null())
    });
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    // The node adds the regions in the order of its file.
    cluster.until("the last region of the file to be added", |cluster| {
        is_settled(cluster, "tku")
    });
    for node in &cluster.nodes {
        assert!(state_of(node, "oulu").is_null(), "{}", node.log());
    }
    let expected = "was removed from the cluster";
    assert!(cluster.nodes[2].log().contains(expected));
}
