//! With a witness, the site that stands by takes over by itself, and never beside the other one.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::founding::{knows, retain, waits_for};
use crate::membership::{configure, members, try_readiness};
use crate::second_region::{promote, regions_of, stands_by};
use crate::succession::{REPLACED, lists, never_serves};
use crate::support::{Broker, Cluster, free_port};

const TAKEOVER_AFTER: Duration = Duration::from_secs(10);

/// One node that serves, `standby` further ones, and their witness.
fn regions(standby: usize) -> (Cluster, Broker) {
    let address = format!("127.0.0.1:{}", free_port());
    let witness = Broker::witness(&address);
    witness.signal("HUP");
    let after_s = TAKEOVER_AFTER.as_secs();
    let keys = format!("witness = {address:?}\ntakeover_after = \"{after_s}s\"\n");
    (regions_of(1, standby, &keys), witness)
}

fn is_ready(node: &Broker) -> bool {
    try_readiness(node).is_some_and(|(status, _)| status == 200)
}

/// Fails if a node that stands by serves before a takeover would have happened.
fn takes_not_over(node: &Broker) {
    let begun = Instant::now();
    while begun.elapsed() < TAKEOVER_AFTER + Duration::from_secs(3) {
        assert!(!is_ready(node), "{}", node.log());
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn the_second_region_takes_over_with_all_its_nodes_and_the_witness_stops_the_first_one() {
    let (mut cluster, mut witness) = regions(2);
    retain(&cluster.nodes[0], "cmd/hel/a");
    cluster.until("the message in the second region", |cluster| {
        let retained = |node: &Broker| {
            let shards = node.get("shards");
            let mut shards = shards["data"].as_array().unwrap().iter();
            shards.any(|shard| shard["retained"] == 1)
        };
        cluster.nodes[1..].iter().all(retained)
    });
    cluster.nodes[0].kill();
    cluster.until("the second region to serve", |cluster| {
        cluster.nodes[1..].iter().all(is_ready)
    });
    assert!(
        cluster.nodes[1..]
            .iter()
            .all(|node| knows(node, "cmd/hel/a"))
    );
    let known = members(&cluster.nodes[1]);
    assert!(
        known.len() == 2 && known == members(&cluster.nodes[2]),
        "one cluster: {known:?}"
    );

    // The first region reaches only the witness, which has started again.
    cluster.nodes[1..].iter_mut().for_each(Broker::kill);
    witness.kill_and_restart();
    cluster.nodes[0].restart();
    never_serves(&cluster, &[0]);
}

#[test]
fn the_first_region_serves_with_the_witness_or_the_other_region_and_stops_without_both() {
    let (mut cluster, mut witness) = regions(1);
    witness.kill();
    lists(&cluster.nodes[0], "the witness does not answer");
    takes_not_over(&cluster.nodes[1]);
    cluster.nodes[0].wait_until_ready();
    retain(&cluster.nodes[0], "cmd/hel/a");

    cluster.nodes[1].kill();
    waits_for(&cluster, 0, "the other site may have taken over");
    assert!(TcpStream::connect(("127.0.0.1", cluster.nodes[0].mqtt)).is_err());

    witness.restart();
    cluster.nodes[0].wait_until_ready();
    assert!(knows(&cluster.nodes[0], "cmd/hel/a"));
}

#[test]
fn a_region_that_only_the_witness_still_hears_is_not_replaced_without_force() {
    let (mut cluster, _witness) = regions(1);
    // The regions lose each other: the first node moves to an address that the second one does not
    // know, and the second one to an address that the first one does not know.
    for node in &mut cluster.nodes {
        let (old, new) = (node.address(), format!("127.0.0.1:{}", free_port()));
        node.kill();
        configure(node, |line| {
            line.replace(&format!("{old:?}"), &format!("{new:?}"))
        });
    }
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.nodes[0].wait_until_ready();
    lists(
        &cluster.nodes[1],
        "the witness refuses: the other site still answers",
    );
    let refused = promote(&cluster.nodes[1], &["--accept-loss"], "").unwrap_err();
    assert!(
        refused.contains("has just heard from the cluster"),
        "{refused}"
    );
    retain(&cluster.nodes[0], "cmd/hel/a");

    promote(&cluster.nodes[1], &["--accept-loss", "--force"], "").unwrap();
    waits_for(&cluster, 0, REPLACED);
}

#[test]
fn no_region_takes_over_from_a_node_that_would_serve_without_a_lease() {
    let (mut cluster, _witness) = regions(1);
    configure(&cluster.nodes[0], |line| {
        match line.starts_with("witness = ") {
            true => String::new(),
            false => line.to_owned(),
        }
    });
    cluster.nodes[0].kill_and_restart();
    lists(&cluster.nodes[1], "cluster.witness of node 1 is not");
    takes_not_over(&cluster.nodes[1]);
    stands_by(&cluster, 1);
}
