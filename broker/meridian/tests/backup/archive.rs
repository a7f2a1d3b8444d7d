//! Old days of the history in the bucket of the backups.

use serde_json::json;

use super::buckets::bucket;
use super::*;

const DAY_MS: u64 = 86_400_000;
/// Positions of a truck on each of three days.
const POSITIONS: u64 = 40;

/// Has two trucks drive on three past days, and waits until their hours are closed.
fn drive(node: &Broker) {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("gateway"));
    let midnight_ms = now_ms() / DAY_MS * DAY_MS - 5 * DAY_MS;
    for truck in ["truck-1", "truck-2"] {
        let fix = |number: u64| {
            let ts = midnight_ms + number / POSITIONS * DAY_MS + number % POSITIONS * 60_000;
            json!({ "ts": ts, "lat": 60.0 + number as f64 / 200.0, "lon": 25 })
        };
        let fixes = json!((0..3 * POSITIONS).map(fix).collect::<Vec<_>>()).to_string();
        let topic = format!("gps/hel/{truck}/position");
        assert!(!client.publish(&topic, &fixes, QoS::AtLeastOnce).is_error());
        let hours = format!("figures?device={truck}&since={}", midnight_ms + 4 * DAY_MS);
        node.until("closed hours", || ask(node, &hours).1[0].is_object());
    }
}

fn track(node: &Broker, truck: &str) -> (u16, Value) {
    ask(node, &format!("devices/{truck}/track?limit=1000"))
}

/// The status of a request, and its results or its refusal.
fn ask(node: &Broker, path: &str) -> (u16, Value) {
    let request = ureq::get(node.api(path));
    let request = request.config().http_status_as_error(false).build();
    let mut answer = request.call().unwrap();
    let body: Value = serde_json::from_str(&answer.body_mut().read_to_string().unwrap()).unwrap();
    let status = answer.status().as_u16();
    (status, body.get("data").unwrap_or(&body).clone())
}

fn restart_with(node: &mut Broker, change: impl Fn(String) -> String) {
    node.kill();
    let file = node.folder.path().join("meridian.toml");
    std::fs::write(&file, change(std::fs::read_to_string(&file).unwrap())).unwrap();
    node.restart();
}

/// The keys of `[backup]` for an encrypted folder of the server.
fn keys(folder: &Path, url: &str) -> String {
    let key = folder.join("backup.key");
    std::fs::write(&key, "5a".repeat(32)).unwrap();
    let (id, secret) = (s3::KEY_ID, s3::SECRET);
    let keys = format!(
        "endpoint = {url:?}\naccess_key_id = {id:?}\nsecret_access_key = {secret:?}\nkey_file = {key:?}"
    );
    let backup = section(Path::new("s3://fleet/b"), &keys);
    format!("{CONFIG}{backup}[history]\narchive_after = \"off\"\n")
}

fn archives(config: String) -> String {
    config.replace("archive_after = \"off\"", "archive_after = \"1s\"")
}

/// Number of days that have objects in the bucket.
fn archived_days(folder: &Path) -> usize {
    std::fs::read_dir(folder.join("fleet/b/history/hel")).map_or(0, Iterator::count)
}

#[test]
fn old_days_move_to_the_bucket_and_all_nodes_and_a_restored_one_read_them_there() {
    let folder = tempfile::tempdir().unwrap();
    let (_server, url) = bucket(folder.path());
    let mut cluster = Cluster::start(3, &keys(folder.path(), &url));
    drive(&cluster.nodes[0]);
    let before = track(&cluster.nodes[0], "truck-1");
    assert_eq!(before.1.as_array().unwrap().len() as u64, 3 * POSITIONS);
    for node in &mut cluster.nodes {
        restart_with(node, archives);
        node.wait_until_ready();
    }
    let node = &cluster.nodes[0];
    node.until("three days", || archived_days(folder.path()) == 3);
    node.until("an erased truck", || {
        let answer = ureq::delete(node.api("devices/truck-2")).call();
        matches!(answer, Ok(_) | Err(ureq::Error::StatusCode(404)))
    });
    for node in &cluster.nodes {
        node.until("the track", || track(node, "truck-1") == before);
        node.until("no track", || track(node, "truck-2") == (200, json!([])));
    }

    let config = node.folder.path().join("meridian.toml");
    let place = ["--config", config.to_str().unwrap()];
    node.until("a backup", || create(node, &place).0);
    cluster.nodes.iter_mut().for_each(lose);
    let node = &mut cluster.nodes[0];
    succeeds(restore(node, &["--no-log"]));
    start(node);
    assert_eq!(track(node, "truck-1"), before);
}

#[test]
fn without_the_bucket_old_tracks_are_an_error_and_figures_and_erasure_go_on() {
    let folder = tempfile::tempdir().unwrap();
    let (mut server, url) = bucket(folder.path());
    let mut node = Broker::start(&keys(folder.path(), &url));
    drive(&node);
    let before = track(&node, "truck-1");
    restart_with(&mut node, archives);
    node.wait_until_ready();
    // The third day begins when the first one is in the log.
    node.until("three days", || archived_days(folder.path()) == 3);
    server.kill();
    node.until("a moved day", || track(&node, "truck-1").0 == 503);
    let refusal = track(&node, "truck-1").1.to_string();
    assert!(refusal.contains("are in the archive"), "{refusal}");
    assert_ne!(node.get("figures?device=truck-1")["data"], json!([]));
    ureq::delete(node.api("devices/truck-2")).call().unwrap();
    assert_eq!(track(&node, "truck-2"), (200, json!([])));
    node.until("the problem", || {
        has_problem(&node, "history_archive_failed")
    });

    server.run();
    node.until("the track", || track(&node, "truck-1") == before);
    node.until("no problem", || {
        !has_problem(&node, "history_archive_failed")
    });

    std::fs::write(folder.path().join("backup.key"), "7b".repeat(32)).unwrap();
    restart_with(&mut node, archives);
    node.wait_until_ready();
    node.until("another key", || {
        has_problem(&node, "history_archive_unreadable")
    });
    let refusal = track(&node, "truck-1").1.to_string();
    assert!(refusal.contains("has another key"), "{refusal}");
}

#[test]
fn no_day_moves_to_a_folder_that_only_one_node_has() {
    let backup = "[backup]\npath = \".\"\n[history]\narchive_after = \"1s\"\n";
    let cluster = Cluster::start(3, &format!("{CONFIG}{backup}"));
    drive(&cluster.nodes[0]);
    cluster.until("the refusal", |cluster| {
        let mut nodes = cluster.nodes.iter();
        nodes.any(|node| node.log().contains("only 1 of the 3 voters of hel use"))
    });
    for node in &cluster.nodes {
        assert!(!node.folder.path().join("history/hel").exists());
    }
}
