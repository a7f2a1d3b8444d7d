//! The copy of the log: a restoration has the changes since the backup, up to a chosen time.

use std::time::SystemTime;

use super::*;
use crate::membership::configure;
use crate::regions::fences::{entered, put_large_fence};

const OFTEN: &str = "log_every = \"1s\"";

/// Waits until the copy of the log has all changes that all nodes have applied now. Returns a time
/// at which it has them, and none that follows the call.
fn copied(node: &Broker) -> String {
    // A node reads the clock after the progress of its shards.
    let wanted = SystemTime::now() + Duration::from_millis(500);
    let config = node.folder.path().join("meridian.toml");
    node.until("the copy of the log", || {
        retain(node, "clock/tick");
        let (_, output) = backup(&["verify", "-c", config.to_str().unwrap()]);
        let mut lines = output.lines();
        let reached = lines.find_map(|line| line.split_once("continues it until "));
        reached.is_some_and(|(_, time)| humantime::parse_rfc3339(time).unwrap() > wanted)
    });
    let now = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_millis(5));
    now
}

#[test]
fn a_restoration_has_all_changes_or_those_until_a_time_and_a_named_backup_has_none() {
    let [folder, keys] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let key = keys.path().join("key");
    std::fs::write(&key, "0a".repeat(32)).unwrap();
    let schedule = section(folder.path(), &format!("{OFTEN}\nkey_file = {key:?}"));
    let mut node = Broker::start(&schedule);
    let name = scheduled_after(&node, "");
    retain(&node, "cmd/hel/deleted");
    let before_mistake = copied(&node);
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("careless"));
    client.retain("cmd/hel/deleted", "", QoS::AtLeastOnce);
    retain(&node, "cmd/hel/later");
    copied(&node);
    assert!(node.get("backup")["log"]["sent_at"].is_string());
    lose(&mut node);
    let object = files(&folder.path().join("log")).remove(0);
    assert!(
        !std::fs::read(object).unwrap().starts_with(&[0x1f, 0x8b]),
        "not encrypted"
    );
    // The restored nodes must not add backups.
    configure(&node, |line| match line.starts_with("path = ") {
        true => format!("path = {:?}", keys.path().join("missing")),
        false => line.to_owned(),
    });

    let place = [
        folder.path().to_str().unwrap(),
        "--key-file",
        key.to_str().unwrap(),
    ];
    let cases: [(&[&str], [bool; 2]); 5] = [
        (&[], [false, true]),
        (&["--until", &before_mistake], [true, false]),
        (&["--no-log"], [false, false]),
        (&[&name], [false, false]),
        (&[&name, "--until", "latest"], [false, true]),
    ];
    for (arguments, expected) in cases {
        let output = succeeds(restore(&node, &[&place[..], arguments].concat()));
        start(&mut node);
        let found = ["cmd/hel/deleted", "cmd/hel/later"].map(|topic| has_retained(&node, topic));
        assert_eq!(found, expected, "{arguments:?}: {output}");
        lose(&mut node);
    }
    let too_early = [&place[..], &["--until", "2001-01-01T00:00:00Z"]].concat();
    let (is_done, output) = restore(&node, &too_early);
    assert!(
        !is_done && output.contains("no backup of this cluster"),
        "{output}"
    );
}

#[test]
fn a_restoration_has_the_large_fences_of_its_time() {
    let [folder, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut node = Broker::start(&section(folder.path(), OFTEN));
    scheduled_after(&node, "");
    put_large_fence(&node, "first");
    let between = copied(&node);
    put_large_fence(&node, "second");
    copied(&node);
    lose(&mut node);
    // The restored nodes must not add backups.
    configure(&node, |line| match line.starts_with("path = ") {
        true => format!("path = {:?}", other.path().join("missing")),
        false => line.to_owned(),
    });
    for (until, expected) in [(&*between, "first"), ("latest", "second")] {
        succeeds(restore(
            &node,
            &[folder.path().to_str().unwrap(), "--until", until],
        ));
        start(&mut node);
        assert_eq!(entered(&node, "hel", "truck"), expected);
        lose(&mut node);
    }
}

#[test]
fn the_copy_continues_through_the_loss_of_a_leader_and_has_a_new_shard() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(3, &format!("{CONFIG}{}", section(folder.path(), OFTEN)));
    scheduled_after(&cluster.nodes[0], "");
    cluster.lead(&[("hel", 2)]);
    cluster.nodes[0].put_fences(&["helsinki"]);
    away(&cluster.nodes[0], "office").subscribe(&["cmd/hel/load"], QoS::AtLeastOnce);
    retain(&cluster.nodes[0], "cmd/tku/moved");
    let api = format!("http://127.0.0.1:{}", cluster.nodes[0].http);
    let mut add = Command::new(env!("CARGO_BIN_EXE_meridian"));
    let added = add.args(["region", "add", "tku", "--api", &api]).output();
    assert!(added.as_ref().unwrap().status.success(), "{added:?}");
    cluster.leader("tku", 0);
    retain(&cluster.nodes[0], "cmd/tku/new");
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("writer"));
    (0..20).for_each(|number| publish(&mut client, number));
    cluster.nodes[2].kill();
    cluster.until("new leaders", |cluster| {
        let mut groups = ["meta", "hel", "tku", "default-0", "default-1"].into_iter();
        groups.all(|group| cluster.leader_of(group, 0).is_some_and(|at| at != 2))
    });
    (20..40).for_each(|number| publish(&mut client, number));
    let fix = format!("{{\"ts\":{},\"lat\":60.2,\"lon\":24.9}}", now_ms());
    client.publish("gps/hel/truck/position", &fix, QoS::AtLeastOnce);
    let known = facts(&cluster.nodes[0]);
    assert_eq!(facts(&cluster.nodes[1]), known);
    copied(&cluster.nodes[0]);

    lose_data(&cluster.nodes[2]);
    cluster.nodes[..2].iter_mut().for_each(lose);
    let node = &mut cluster.nodes[0];
    succeeds(restore(node, &[]));
    start(node);
    assert_eq!(facts(node), known);
    assert!(knows(node, "cmd/tku/moved") && knows(node, "cmd/tku/new"));
    let queued = away(node, "office").messages_until(40);
    let numbers = queued
        .iter()
        .map(|(_, payload)| payload.parse::<u32>().unwrap());
    assert!(numbers.eq(0..40), "{queued:?}");
    assert!(cluster.leads(0).contains_key("tku"));
}

#[test]
fn a_gap_is_reported_and_closed_by_a_new_backup() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Broker::start(&format!(
        "[durability]\nfsync = false\n[limits]\npublish_rate = \"off\"\n{}",
        section(folder.path(), OFTEN)
    ));
    let first = scheduled_after(&node, "");
    let restart = |node: &mut Broker, every: &str| {
        node.terminate();
        node.wait_until_stopped();
        configure(node, |line| match line.starts_with("log_every") {
            true => format!("log_every = {every:?}"),
            false => line.to_owned(),
        });
        start(node);
    };
    restart(&mut node, "off");
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("writer"));
    // Each is an entry. Without a copy, the next start purges all but a thousand.
    for number in 0..1100 {
        publish(&mut client, number);
    }
    retain(&node, "cmd/hel/in-the-gap");
    restart(&mut node, "off");
    restart(&mut node, "1s");
    scheduled_after(&node, &first);
    assert!(node.log().contains("the copy of the log has a gap"));
    assert!(
        node.metrics()
            .contains("\nmeridian_backup_log_gaps_total 1\n")
    );
    retain(&node, "cmd/hel/after");
    copied(&node);
    assert!(!has_problem(&node, "backup_log_gap"));

    lose(&mut node);
    succeeds(restore(&node, &[]));
    start(&mut node);
    assert!(has_retained(&node, "cmd/hel/in-the-gap") && has_retained(&node, "cmd/hel/after"));
}

#[test]
fn the_entries_wait_while_the_bucket_fails_and_a_damaged_object_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start(folder.path());
    server.create_bucket("fleet");
    let keys = format!(
        "{OFTEN}\nendpoint = {:?}\naccess_key_id = {:?}\nsecret_access_key = {:?}",
        server.url(),
        s3::KEY_ID,
        s3::SECRET
    );
    let mut node = Broker::start(&section(Path::new("s3://fleet/b"), &keys));
    scheduled_after(&node, "");
    copied(&node);
    server.set_full(true);
    retain(&node, "cmd/hel/meanwhile");
    node.until("the error of the bucket", || {
        let shown = node.get("backup")["log"]["failure"].clone();
        shown
            .as_str()
            .is_some_and(|error| error.contains("XMinioStorageFull"))
    });
    server.set_full(false);
    copied(&node);
    let whole = files(&folder.path().join("fleet/b/log"));
    retain(&node, "cmd/hel/last");
    copied(&node);
    lose(&mut node);

    let mut later = files(&folder.path().join("fleet/b/log"));
    later.retain(|file| !whole.contains(file));
    for file in &later {
        let stored = std::fs::read(file).unwrap();
        std::fs::write(file, &stored[..stored.len() - 1]).unwrap();
    }
    let output = succeeds(restore(&node, &[]));
    let name = later[0].file_name().unwrap().to_str().unwrap();
    assert!(output.contains(&format!("{name} is damaged")), "{output}");
    start(&mut node);
    assert!(has_retained(&node, "cmd/hel/meanwhile") && !has_retained(&node, "cmd/hel/last"));
}
