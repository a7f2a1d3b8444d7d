//! The backup that a restoration takes: if several clusters share a folder, and if one is damaged.

use super::*;

#[test]
fn the_backup_of_a_cluster_that_began_empty_is_not_restored_by_itself() {
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    let mut node = Broker::start(&section(folder.path(), ""));
    scheduled_after(&node, "");
    retain(&node, "cmd/hel/a");
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("truck"));
    let fix = format!("{{\"ts\":{},\"lat\":60.2,\"lon\":24.9}}", now_ms());
    client.publish("gps/hel/truck/position", &fix, QoS::AtLeastOnce);
    next_second();
    succeeds(create(&node, &place));

    lose(&mut node);
    start_empty(&mut node);
    node.until("the report of the other cluster", || {
        has_problem(&node, "backup_other_cluster")
    });
    lose(&mut node);
    let [_, good, empty] = &listed(&place)[..] else {
        panic!("{:?}", listed(&place));
    };
    assert!(good["devices"] == 1 && empty["devices"] == 0);
    let [good, empty] = [good, empty].map(|row| row["cluster_id"].as_str().unwrap());
    let (is_done, output) = restore(&node, &[]);
    assert!(!is_done && good != empty, "{output}");
    assert!(output.contains(good) && output.contains(empty), "{output}");

    succeeds(restore(&node, &[good]));
    start(&mut node);
    assert!(has_retained(&node, "cmd/hel/a"));
    // The restored cluster has taken the place of both.
    let name = scheduled_after(&node, "");
    lose(&mut node);
    let output = succeeds(restore(&node, &[]));
    assert!(output.contains(&name), "{output}");
    start(&mut node);
    assert!(has_retained(&node, "cmd/hel/a"));
    scheduled_after(&node, "");
    assert!(!has_problem(&node, "backup_other_cluster"));
}

/// Starts a node that has lost its data as a new machine would, which knows no earlier cluster.
fn start_empty(node: &mut Broker) {
    next_second();
    for entry in std::fs::read_dir(node.folder.path()).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() && !path.ends_with("meridian.toml") {
            std::fs::remove_file(path).unwrap();
        }
    }
    start(node);
}

#[test]
fn a_damaged_shard_is_taken_from_an_older_backup_on_request() {
    let mut node = Broker::start(CONFIG);
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    retain(&node, "cmd/hel/early");
    succeeds(create(&node, &place));
    retain(&node, "cmd/hel/late");
    retain(&node, "news/late");
    next_second();
    succeeds(create(&node, &place));
    lose(&mut node);
    for file in files(&folder.path().join("chunks")) {
        let content = std::fs::read(&file).unwrap();
        if String::from_utf8_lossy(&content).contains("cmd/hel/late") {
            std::fs::remove_file(file).unwrap();
        }
    }

    let older = listed(&place)[0]["name"].as_str().unwrap().to_owned();
    let (is_done, output) = restore(&node, &place);
    assert!(
        !is_done && output.contains(&format!("{older} is whole")),
        "{output}"
    );
    let output = succeeds(restore(&node, &[place[0], "--replace-damaged"]));
    assert!(
        output.contains(&format!("the data of hel from {older}")),
        "{output}"
    );
    start(&mut node);
    assert!(has_retained(&node, "cmd/hel/early") && has_retained(&node, "news/late"));
    assert!(!has_retained(&node, "cmd/hel/late"));
}
