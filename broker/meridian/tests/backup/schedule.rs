//! The schedule finds backups that could not be restored, and makes better ones.

use std::time::SystemTime;

use meridian_chaos_tests::shim::Slot;

use super::*;
use crate::membership::configure;

/// Starts a cluster with a backup, then one of its nodes with the line `wrong`. Waits for `reason`.
fn report_of(schedule: &str, wrong: &str, reason: &str) {
    let mut cluster = Cluster::start(3, &format!("{CONFIG}{schedule}"));
    scheduled_after(&cluster.nodes[0], "");
    let node = &mut cluster.nodes[1];
    let (key, _) = wrong.split_once('=').unwrap();
    configure(node, |line| match line.starts_with(key) {
        true => wrong.to_owned(),
        false => line.to_owned(),
    });
    node.kill();
    start(node);
    // If that node leads, it makes a new backup, which the others cannot read.
    cluster.until(reason, |cluster| {
        let mut nodes = cluster.nodes.iter();
        nodes.any(|node| has_problem(node, "backup_unreadable") && node.log().contains(reason))
    });
}

#[test]
fn a_node_with_another_key_says_so_and_so_does_the_list() {
    let [shared, keys] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [key, other_key] = ["0a", "0b"].map(|digits| {
        let file = keys.path().join(digits);
        std::fs::write(&file, digits.repeat(32)).unwrap();
        file
    });
    let schedule = section(shared.path(), &format!("key_file = {key:?}"));
    report_of(
        &schedule,
        &format!("key_file = {other_key:?}"),
        "has another key",
    );
    let place = shared.path().to_str().unwrap();
    for (file, is_readable) in [(&key, true), (&other_key, false)] {
        let rows = listed(&[place, "--key-file", file.to_str().unwrap()]);
        assert_eq!(rows[0]["readable"], is_readable);
    }
}

#[test]
fn a_node_with_a_folder_of_its_own_says_so() {
    let [shared, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let wrong = format!("path = {:?}", own.path());
    report_of(&section(shared.path(), ""), &wrong, "is not in");
}

#[test]
fn a_new_folder_and_a_new_key_get_a_backup_at_once() {
    let [first, second, keys] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let key = keys.path().join("key");
    std::fs::write(&key, "0a".repeat(32)).unwrap();
    let mut node = Broker::start(&section(first.path(), ""));
    let mut last = scheduled_after(&node, "");
    let moved = format!("path = {:?}", second.path());
    for changed in [moved.clone(), format!("{moved}\nkey_file = {key:?}")] {
        node.kill();
        configure(&node, |line| match line.starts_with("path = ") {
            true => changed.clone(),
            false => line.to_owned(),
        });
        start(&mut node);
        last = scheduled_after(&node, &last);
        let config = node.folder.path().join("meridian.toml");
        let output = succeeds(backup(&["verify", "-c", config.to_str().unwrap()]));
        assert!(output.contains(&last), "{output}");
    }
    node.until("the end of the problem", || {
        !has_problem(&node, "backup_unreadable")
    });
}

#[test]
fn a_damaged_object_that_later_backups_would_share_is_found_and_stored_again() {
    let folder = tempfile::tempdir().unwrap();
    let place = [folder.path().to_str().unwrap()];
    let acl = folder.path().join("acl.toml");
    std::fs::write(&acl, "# unchanging\n").unwrap();
    let schedule = section(folder.path(), "every = \"1s\"");
    let node = Broker::start(&format!(
        "[auth]\nallow_anonymous = true\nacl_file = {acl:?}\n{schedule}"
    ));
    scheduled_after(&node, "");
    let oldest = listed(&place)[0]["name"].as_str().unwrap().to_owned();
    let chunks = files(&folder.path().join("chunks").join(oldest));
    let has_rules = |file: &&PathBuf| std::fs::read(file).unwrap() == b"# unchanging\n";
    // The size stays, so only reading finds it.
    std::fs::write(chunks.iter().find(has_rules).unwrap(), "# unchanginG\n").unwrap();
    node.until("the schedule to find the damage", || {
        let metrics = node.metrics();
        metrics.contains("\nmeridian_backups_damaged_total 1\n")
    });
    node.until("a whole backup", || backup(&["verify", place[0]]).0);
    node.until("the end of the problem", || {
        !has_problem(&node, "backup_failed")
    });
}

#[test]
fn backups_by_hand_do_not_put_off_the_scheduled_ones() {
    let folder = tempfile::tempdir().unwrap();
    let node = Broker::start(&section(folder.path(), "every = \"3s\""));
    let first = scheduled_after(&node, "");
    node.until("the next scheduled backup", || {
        // With this request, `meridian backup create` reports a backup in any folder.
        let now = humantime::format_rfc3339_seconds(SystemTime::now());
        let url = format!("http://127.0.0.1:{}/api/v1/backup", node.http);
        let request = ureq::put(url).content_type("application/json");
        request.send(format!("{{\"taken_at\":\"{now}\"}}")).unwrap();
        node.get("backup")["last_scheduled"] != first
    });
}

#[test]
fn a_leader_whose_clock_is_a_year_ahead_deletes_no_backup() {
    const YEAR_MS: i64 = 366 * 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let schedule = section(folder.path(), "every = \"1s\"");
    let mut cluster = Cluster::start(3, &format!("{CONFIG}{schedule}"));
    let first = scheduled_after(&cluster.nodes[0], "");
    scheduled_after(&cluster.nodes[0], &first);
    let wrong = cluster.leader("meta", 0);
    let faults = cluster.nodes[wrong].restart_with_faults();
    cluster.wait_for_all_replicas();
    cluster.lead(&[("meta", wrong)]);
    faults.set(Slot::ClockMs, YEAR_MS).unwrap();
    // One backup may have begun before, and the deletions follow the note of a backup.
    let mut last = scheduled_after(&cluster.nodes[wrong], "");
    for _ in 0..3 {
        last = scheduled_after(&cluster.nodes[wrong], &last);
    }
    let rows = listed(&[folder.path().to_str().unwrap()]);
    assert!(rows.iter().any(|row| row["name"] == first), "{rows:?}");
    let soon = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(60));
    assert!(last < soon.to_string().replace(['-', ':'], ""), "{last}");
}
