//! Backups of running nodes: a new cluster begins with them, and damage is found and named.

use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use serde_json::Value;

use self::s3::S3Server;
use crate::founding::{knows, retain};
use crate::membership::lose_data;
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, free_port, now_ms};

#[path = "../../../sinks/tests/support/s3.rs"]
mod s3;

mod archive;
mod buckets;
mod clusters;
mod history;
mod log;
mod regions;
mod schedule;

const CONFIG: &str =
    "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n[limits]\nmax_queued = 60000\n";

/// A user without rights, in the place of the one that the package creates.
const SERVICE: u32 = 65_534;

/// Runs `meridian backup`. Returns whether it has succeeded, and its output.
fn backup(arguments: &[&str]) -> (bool, String) {
    let done = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .arg("backup")
        .args(arguments)
        .env("AWS_ACCESS_KEY_ID", s3::KEY_ID)
        .env("AWS_SECRET_ACCESS_KEY", s3::SECRET)
        .output()
        .unwrap();
    let output = [done.stdout, done.stderr].concat();
    (done.status.success(), String::from_utf8(output).unwrap())
}

fn create(node: &Broker, place: &[&str]) -> (bool, String) {
    let api = format!("http://127.0.0.1:{}", node.http);
    backup(&[&["create", "--api", &api][..], place].concat())
}

/// Restores the newest backup for a stopped node.
fn restore(node: &Broker, place: &[&str]) -> (bool, String) {
    let config = node.folder.path().join("meridian.toml");
    let arguments = ["restore", "--config", config.to_str().unwrap()];
    backup(&[&arguments[..], place].concat())
}

fn succeeds((is_done, output): (bool, String)) -> String {
    assert!(is_done, "{output}");
    output
}

/// The section `[backup]` for a folder, with further lines.
fn section(folder: &Path, more: &str) -> String {
    format!("[backup]\npath = {folder:?}\n{more}\n")
}

/// The rows of `meridian backup list`, oldest first.
fn listed(place: &[&str]) -> Vec<Value> {
    let listed = succeeds(backup(&[&["list", "--json"][..], place].concat()));
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let mut rows = listed["data"].as_array().unwrap().clone();
    rows.sort_by_key(|row| row["name"].to_string());
    rows
}

/// Waits until a node knows a scheduled backup other than `before`, and returns its name.
fn scheduled_after(node: &Broker, before: &str) -> String {
    let last = || node.get("backup")["last_scheduled"].clone();
    node.until("a scheduled backup", || {
        last().as_str().is_some_and(|name| name != before)
    });
    last().as_str().unwrap().to_owned()
}

/// Waits for a second that no backup has in its name yet.
fn next_second() {
    let left_ms = 1000 - now_ms() % 1000;
    std::thread::sleep(Duration::from_millis(left_ms));
}

/// Whether a node reports a problem with this code.
fn has_problem(node: &Broker, code: &str) -> bool {
    let metrics = node.metrics();
    metrics.contains(&format!("meridian_problems{{code=\"{code}\"}} 1"))
}

/// Whether a node has the message that [`retain`] leaves on `topic`.
fn has_retained(node: &Broker, topic: &str) -> bool {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("reader"));
    client.subscribe(&[topic], QoS::AtMostOnce);
    // It follows the retained message, if there is one.
    client.send(topic, "probe").unwrap();
    client.messages_until(1)[0].1 == "kept"
}

/// Ends a node, and deletes its data.
fn lose(node: &mut Broker) {
    node.kill();
    lose_data(node);
}

/// Starts a stopped node, and waits until it is ready.
fn start(node: &mut Broker) {
    node.restart();
    node.wait_until_ready();
}

/// Connects a client whose session goes on after its connection.
fn away(node: &Broker, id: &str) -> Client {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login {
        clean: false,
        expiry_s: 86_400,
        ..Login::new(id)
    });
    client
}

/// The numbers in the queue of an offline client, which has at least 100.
fn queued(node: &Broker, id: &str) -> Vec<u32> {
    let messages = away(node, id).messages_at_least(100, Duration::from_secs(3));
    let number = |(_, payload): &(String, String)| payload.parse().unwrap();
    messages.iter().map(number).collect()
}

/// Fences and positions.
fn facts(node: &Broker) -> (Value, Value) {
    let position = node.get("positions/truck?consistency=linearizable");
    let position = serde_json::json!([position["lat"], position["lon"], position["region"]]);
    (node.get("fences"), position)
}

/// Makes a backup, again and again while the shards have no leader.
fn create_meanwhile(node: &Broker, place: &[&str]) -> (bool, String) {
    let started = Instant::now();
    loop {
        let created = create(node, place);
        if created.0 || started.elapsed() > Duration::from_secs(60) {
            return created;
        }
    }
}

/// Publishes a message with its number, which waits in the queues of the offline clients.
fn publish(client: &mut Client, number: u32) {
    let answer = client.publish("cmd/hel/load", &number.to_string(), QoS::AtLeastOnce);
    assert!(!answer.is_error(), "{answer:?}");
}

/// Makes a backup through the second node, while `client` publishes and the third node is killed.
/// Returns the number after that of the last message; `first` is the number of the first one.
fn create_under_load(nodes: &mut [Broker], place: &[&str], client: &mut Client, first: u32) -> u32 {
    let is_done = AtomicBool::new(false);
    let (staying, lost) = nodes.split_at_mut(2);
    let asked = &staying[1];
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut next = first;
            while !is_done.load(Ordering::Relaxed) && next < 50_000 {
                publish(client, next);
                next += 1;
            }
            next
        });
        std::thread::sleep(Duration::from_millis(300));
        let creating = scope.spawn(|| create_meanwhile(asked, place));
        lost[0].kill();
        let created = creating.join().unwrap();
        is_done.store(true, Ordering::Relaxed);
        let published = writing.join().unwrap();
        succeeds(created);
        published
    })
}

#[test]
fn one_node_and_then_three_start_from_a_backup_made_under_load_during_a_failover() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.lead(&[("hel", 2)]);
    cluster.nodes[0].put_fences(&["helsinki"]);
    retain(&cluster.nodes[1], "cmd/hel/a");
    for id in ["first", "second"] {
        away(&cluster.nodes[2], id).subscribe(&["cmd/hel/load"], QoS::AtLeastOnce);
    }
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("writer"));
    let fix = format!("{{\"ts\":{},\"lat\":60.2,\"lon\":24.9}}", now_ms());
    client.publish("gps/hel/truck/position", &fix, QoS::AtLeastOnce);
    (0..100).for_each(|number| publish(&mut client, number));
    let known = facts(&cluster.nodes[0]);

    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    let published = create_under_load(&mut cluster.nodes, &place, &mut client, 100);
    assert!(published > 100, "there was no load");
    succeeds(backup(&["verify", place[0]]));
    cluster.until("every node to know the age of the backup", |cluster| {
        cluster.nodes[..2].iter().all(knows_age)
    });

    for node in &mut cluster.nodes {
        node.kill();
        lose_data(node);
    }
    let output = succeeds(restore(&cluster.nodes[0], &place));
    assert!(output.contains("new cluster"), "{output}");
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_until_ready();
    let check = |node: &Broker, id: &str| {
        assert!(knows(node, "cmd/hel/a"));
        assert_eq!(facts(node), known);
        let queued = queued(node, id);
        assert!((100..=published as usize).contains(&queued.len()));
        assert!(queued.iter().copied().eq(0..queued.len() as u32));
    };
    check(&cluster.nodes[0], "first");
    retain(&cluster.nodes[0], "cmd/hel/b");

    cluster.nodes[1].restart();
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    check(&cluster.nodes[2], "second");
    assert!(cluster.nodes.iter().all(|node| knows(node, "cmd/hel/b")));
    assert!(knows_age(&cluster.nodes[2]));
}

/// Whether the node reports the age of the last backup.
fn knows_age(node: &Broker) -> bool {
    let metrics = node.metrics();
    let mut lines = metrics.lines();
    lines.any(|line| line.starts_with("meridian_backup_age_seconds "))
}

/// All files in `folder` and below it.
fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap();
    let found = entries.flat_map(|entry| {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files(&path),
            false => vec![path],
        }
    });
    found.collect()
}

#[test]
fn a_flipped_byte_is_found_in_each_file_and_existing_data_are_never_replaced() {
    let own = tempfile::tempdir().unwrap();
    let users = own.path().join("users.toml");
    let text = "# ann: hunter2\n[users.ann]\npassword = \"$argon2id$x\"\n";
    std::fs::write(&users, text).unwrap();
    let mut node = Broker::start(&format!(
        "[auth]\nallow_anonymous = true\nusers_file = {users:?}\n"
    ));
    retain(&node, "cmd/hel/a");
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    let output = succeeds(create(&node, &place));
    assert!(output.contains("Not in the backup: "), "{output}");
    succeeds(backup(&["verify", place[0]]));
    let (is_done, output) = restore(&node, &place);
    assert!(!is_done && output.contains("has data already"), "{output}");

    let files = files(folder.path());
    assert!(files.len() > 3, "{files:?}");
    for file in &files {
        let whole = std::fs::read(file).unwrap();
        let text = String::from_utf8_lossy(&whole);
        assert!(!text.contains("hunter2"), "{}", file.display());
        let mut altered = whole.clone();
        altered[whole.len() / 2] ^= 1;
        std::fs::write(file, altered).unwrap();
        let (is_done, output) = backup(&["verify", place[0]]);
        let name = file.file_name().unwrap().to_str().unwrap();
        assert!(!is_done && output.contains(name), "{name}: {output}");
        std::fs::write(file, whole).unwrap();
    }

    node.kill();
    lose_data(&node);
    std::fs::remove_file(&users).unwrap();
    // The state of a shard is the largest one.
    let chunks = files.iter().filter(|file| !file.ends_with("manifest.json"));
    let state = chunks.max_by_key(|file| file.metadata().unwrap().len());
    let state = state.unwrap();
    let whole = std::fs::read(state).unwrap();
    std::fs::write(state, &whole[1..]).unwrap();
    let (is_done, output) = restore(&node, &place);
    let name = state.file_name().unwrap().to_str().unwrap();
    assert!(!is_done && output.contains(name), "{output}");
    let data = node.folder.path().join("data");
    assert!(!data.join("CURRENT").exists() && !users.exists());
    std::fs::write(state, whole).unwrap();
    // A restoration that was killed has left a part of the users.
    let unfinished = own.path().join("users.toml.unfinished");
    std::fs::write(&unfinished, "[users.an").unwrap();
    // Only root can give the directory to another user, and restores for that user then.
    let _is_given = chown(&data, Some(SERVICE), Some(SERVICE)).is_ok();
    succeeds(restore(&node, &place));
    assert!(!unfinished.exists());
    let owner = data.metadata().unwrap().uid();
    let restored = [self::files(&data), vec![users.clone()]].concat();
    for file in &restored {
        assert_eq!(file.metadata().unwrap().uid(), owner, "{}", file.display());
    }
    assert!(
        std::fs::read_to_string(&users)
            .unwrap()
            .contains("$argon2id$x")
    );
    node.restart();
    node.wait_until_ready();
    assert!(knows(&node, "cmd/hel/a"));
}

#[test]
fn a_backup_is_written_to_a_bucket_and_restored_from_it() {
    let mut node = Broker::start("");
    retain(&node, "cmd/hel/a");
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(&folder.path().join("objects"));
    let url = server.url();
    let place = ["s3://fleet/backups", "--endpoint", &url];
    let (is_done, output) = create(&node, &place);
    assert!(!is_done && output.contains("NoSuchBucket"), "{output}");
    server.create_bucket("fleet");
    let list = |place: &[&str]| succeeds(backup(&[&["list"][..], place].concat()));
    assert_eq!(list(&place).lines().count(), 1);
    // An upload that was interrupted has no manifest.
    let unfinished = folder
        .path()
        .join("objects/fleet/backups/99991231T000000Z-node1");
    std::fs::create_dir_all(&unfinished).unwrap();
    std::fs::write(unfinished.join("0000-meta.state"), "a part").unwrap();
    assert_eq!(list(&place).lines().count(), 1);
    succeeds(create(&node, &place));
    assert_eq!(list(&place).lines().count(), 2);
    succeeds(backup(&[&["verify"][..], &place].concat()));
    node.kill();
    lose_data(&node);
    succeeds(restore(&node, &place));
    node.restart();
    node.wait_until_ready();
    assert!(knows(&node, "cmd/hel/a"));
}

#[test]
fn one_node_makes_the_scheduled_backups_and_another_one_takes_over() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = S3Server::start(&folder.path().join("objects"));
    server.create_bucket("fleet");
    let (url, key) = (server.url(), folder.path().join("key"));
    std::fs::write(&key, "0a".repeat(32)).unwrap();
    let schedule = format!(
        "[backup]\npath = \"s3://fleet/b\"\nendpoint = {url:?}\nevery = \"1s\"\nkey_file = {key:?}\n\
         access_key_id = {:?}\nsecret_access_key = {:?}\n",
        s3::KEY_ID,
        s3::SECRET
    );
    let mut cluster = Cluster::start(3, &format!("{CONFIG}{schedule}"));
    retain(&cluster.nodes[0], "cmd/hel/a");
    let place = ["s3://fleet/b", "--endpoint", &url];
    let made_by = || -> Vec<u64> {
        let listed = succeeds(backup(&[&["list", "--json"][..], &place].concat()));
        let listed: Value = serde_json::from_str(&listed).unwrap();
        let backups = listed["data"].as_array().unwrap().iter();
        let nodes = backups.map(|backup| backup["node"].as_u64().unwrap());
        nodes.collect()
    };
    cluster.until("the first backup", |_| !made_by().is_empty());
    let shown = cluster.nodes[0].get("backup");
    assert_eq!(shown["schedule"]["place"], "s3://fleet/b");
    assert_eq!(shown["schedule"]["encrypted"], true);
    let metrics = cluster.nodes[0].metrics();
    assert!(metrics.contains("\nmeridian_backup_interval_seconds 1\n"));

    let first = *made_by().last().unwrap();
    let made_by_others = || made_by().iter().filter(|node| **node != first).count();
    let before = made_by_others();
    server.kill();
    let lost = usize::try_from(first).unwrap() - 1;
    cluster.nodes[lost].kill();
    server.run();
    cluster.until("another node to make a backup", |_| {
        made_by_others() > before
    });
    let (is_done, output) = backup(&[&["verify"][..], &place].concat());
    assert!(!is_done && output.contains("--key-file"), "{output}");
    let key = ["--key-file", key.to_str().unwrap()];
    succeeds(backup(&[&["verify"][..], &place, &key].concat()));

    for node in &mut cluster.nodes {
        node.kill();
        lose_data(node);
    }
    // The configuration has the folder, its server, and the key of the backups.
    let output = succeeds(restore(&cluster.nodes[0], &[]));
    assert!(output.contains("new cluster"), "{output}");
    cluster.nodes[0].restart();
    cluster.nodes[0].wait_until_ready();
    assert!(knows(&cluster.nodes[0], "cmd/hel/a"));
}
