//! Backups while the last step of a region's move or removal waits.

use super::*;

fn region(node: &Broker, name: &str) -> Value {
    let regions = node.get("regions");
    let mut regions = regions["data"].as_array().unwrap().iter();
    let found = regions.find(|region| region["region"] == name);
    found.cloned().unwrap_or_default()
}

fn add_region(node: &Broker, name: &str) {
    let request = ureq::put(node.api(&format!("regions/{name}")));
    let request = request.header("Content-Type", "application/json");
    request.send("").unwrap();
    node.until("the new shard", || region(node, name)["state"] == "active");
}

#[test]
fn a_backup_is_made_while_a_move_waits_for_a_stopped_node_and_the_restored_cluster_ends_it() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[0], "cmd/oulu/before");
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("truck"));
    let fix = format!("{{\"ts\":{},\"lat\":65.0,\"lon\":25.5}}", now_ms());
    client.publish("gps/oulu/truck/position", &fix, QoS::AtLeastOnce);
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    node.until("leaders without the stopped node", || {
        cluster
            .leads(0)
            .values()
            .all(|leader| [1, 2].contains(leader))
    });
    add_region(node, "oulu");
    retain(node, "cmd/oulu/after");
    let (known, folder) = (facts(node), tempfile::tempdir().unwrap());
    let place = [folder.path().to_str().unwrap()];
    succeeds(create(node, &place));
    assert_ne!(region(node, "oulu")["settled"], true);

    cluster.nodes[..2].iter_mut().for_each(lose);
    let node = &mut cluster.nodes[0];
    succeeds(restore(node, &place));
    start(node);
    node.until("the end of the move", || {
        region(node, "oulu")["settled"] == true
    });
    assert!(has_retained(node, "cmd/oulu/before") && has_retained(node, "cmd/oulu/after"));
    assert_eq!(facts(node), known);
}

#[test]
fn a_backup_is_made_while_a_removal_waits_for_a_consumer_who_loses_nothing_by_the_restoration() {
    // The long queues of `CONFIG` would take a copy of the backlog, so the removal would not wait.
    let mut node = Broker::start("");
    add_region(&node, "oulu");
    node.until("the move", || region(&node, "oulu")["settled"] == true);
    away(&node, "slow").subscribe(&["gps/oulu/+/note"], QoS::AtLeastOnce);
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("writer"));
    let mut publish = |numbers: std::ops::Range<u32>| {
        for number in numbers {
            client.publish("gps/oulu/van/note", &number.to_string(), QoS::AtLeastOnce);
        }
    };
    publish(0..1600);
    ureq::delete(node.api("regions/oulu")).call().unwrap();
    // It is acknowledged when another shard has taken the topics back.
    publish(1600..1601);
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    succeeds(create(&node, &place));
    assert_ne!(region(&node, "oulu"), Value::Null);

    lose(&mut node);
    succeeds(restore(&node, &place));
    start(&mut node);
    assert_eq!(queued(&node, "slow"), Vec::from_iter(0..1601));
    node.until("the removal", || region(&node, "oulu").is_null());
}
