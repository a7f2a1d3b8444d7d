//! Changes by the first start of this release on data of an earlier one.

use std::path::Path;
use std::process::Command;

use meridian_raft::StoredStates;

use super::*;
use crate::upgrade::StoredFacts;

/// A folder with the data that a release wrote, as `data`.
fn stored_by(release: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar")
        .args(["--no-same-owner", "-xJf"])
        .arg(format!("../../testdata/released/{release}/data.tar.xz"))
        .arg("-C")
        .arg(folder.path())
        .status();
    assert!(unpacked.unwrap().success());
    folder
}

/// The changes of a node with the data in `folder` and this configuration, each as `key: text`.
fn changes(folder: &Path, text: &str) -> Vec<String> {
    let file = folder.join("meridian.toml");
    let data = folder.join("data");
    std::fs::write(&file, format!("node.data_dir = {data:?}\n{text}")).unwrap();
    let config = Config::load_checked(Some(&file), []).unwrap_or_else(|error| panic!("{error}"));
    config.changes.iter().map(ToString::to_string).collect()
}

/// Decides the defaults that have changed since release 0.3.
const SUBSCRIBERS: &str =
    "limits.max_queued = 1000\nlimits.max_inflight = 32\nsubscriptions.shared = \"fair\"\n";
/// Decides all others.
const DECIDED: &str = "geo.device_scope = \"cluster\"\nlimits.device_rate = \"off\"\n";

#[test]
fn each_set_up_that_would_change_is_told_with_the_line_that_keeps_it() {
    let folder = stored_by("4864ffe/clean-stop");
    let sink = |more: &str| {
        format!("[sinks.x]\ntype = \"webhook\"\nurl = \"http://127.0.0.1:9/hook\"\n{more}")
    };
    let cases: [(&str, &str, &str); 9] = [
        ("", "geo.device_scope", "device_scope = \"region\""),
        (
            "sharding.regions = [\"a\"]\n",
            "geo.device_scope",
            "device_scope = \"region\"",
        ),
        ("", "announce", "\"announce\": true"),
        ("", "limits.device_rate", "device_rate = \"off\""),
        (
            "limits.publish_rate = \"500/s\"\n",
            "limits.device_rate",
            "device_rate = \"off\"",
        ),
        (
            "auth.api_token = \"0123456789abcdef\"\n",
            "auth.api_token",
            "remove api_token",
        ),
        (
            "sharding.regions = [\"Oulu!\"]\n",
            "sharding.regions",
            "any_name=true",
        ),
        (&sink(""), "sinks.x.events", "events = [\"alert\"]"),
        (
            &sink("").replace("webhook", "grpc").replace("/hook", ""),
            "sinks.x.events",
            "dead_letters_max",
        ),
    ];
    for (text, key, advice) in cases {
        let found = changes(folder.path(), text);
        let told = found
            .iter()
            .filter(|change| change.starts_with(&format!("{key}: ")));
        let told: Vec<&String> = told.collect();
        assert!(
            told.len() == 1 && told[0].contains(advice),
            "{text}{found:?}"
        );
    }
    for decided in [
        "",
        "limits.publish_rate = \"100/s\"\n",
        "listeners.http.bind = \"0.0.0.0:18083\"\nauth.api_token = \"0123456789abcdef\"\n",
        &sink("events = [\"position\"]\n"),
        &sink("dead_letters_max = 1000\n"),
        "[sinks.x]\ntype = \"file\"\npath = \"f\"\n",
    ] {
        let found = changes(folder.path(), &format!("{DECIDED}{SUBSCRIBERS}{decided}"));
        let keys: Vec<&str> = found
            .iter()
            .filter_map(|change| change.split(':').next())
            .collect();
        assert_eq!(keys, ["announce"], "no key decides about later fences");
    }
}

#[test]
fn a_set_up_of_release_0_3_is_told_the_new_defaults_for_subscribers() {
    let found = changes(stored_by("7bad9524/clean-stop").path(), "");
    assert_eq!(found.len(), 3, "{found:?}");
    for (change, line) in found.iter().zip(SUBSCRIBERS.lines()) {
        assert!(change.contains(line.split_once('.').unwrap().1), "{change}");
    }
}

#[test]
fn nothing_is_told_without_data_and_after_the_first_start() {
    let text = "auth.api_token = \"0123456789abcdef\"\nsharding.regions = [\"a\", \"b\"]\n";
    let none: [&str; 0] = [];
    let fresh = tempfile::tempdir().unwrap();
    assert_eq!(changes(fresh.path(), text), none);
    std::fs::create_dir(fresh.path().join("data")).unwrap();
    assert_eq!(changes(fresh.path(), text), none);
    for release in ["56a3658/clean-stop", "56a3658/killed"] {
        let text = format!("{SUBSCRIBERS}{text}");
        assert_eq!(changes(stored_by(release).path(), &text), none);
    }
}

#[test]
fn devices_in_several_regions_are_found_also_in_the_log_of_a_running_node() {
    for state in ["clean-stop", "killed"] {
        let folder = stored_by(&format!("4864ffe/{state}"));
        let data = folder.path().join("data");
        let listed = |folder: &Path| -> Vec<_> {
            let files = std::fs::read_dir(folder).unwrap();
            let mut names: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
            names.sort();
            names
        };
        let before = listed(&data);
        let stored = StoredFacts::read(&data).unwrap();
        assert!(
            stored.fences > 0 && stored.regions.len() > 1,
            "{state}: {stored:?}"
        );
        assert_eq!(listed(&data), before, "the data directory is only read");
        assert!(StoredStates::open(folder.path()).is_err());
    }
}

#[test]
fn a_device_counts_as_shared_only_if_its_regions_differ() {
    let mut stored = StoredFacts::default();
    let mut devices = BTreeMap::new();
    for (device, region) in [
        ("1", "a"),
        ("2", "a"),
        ("1", "a"),
        ("1", "b"),
        ("1", "c"),
        ("3", "b"),
    ] {
        stored.add(&mut devices, device, region);
    }
    let regions: Vec<(&str, usize)> = (stored.shared.iter())
        .map(|(device, regions)| (device.as_str(), regions.len()))
        .collect();
    assert_eq!(regions, [("1", 3)]);
}

#[test]
fn a_node_of_a_cluster_is_told_of_its_identity_file_until_it_has_one() {
    let folder = stored_by("56a3658/clean-stop");
    let cluster = &format!("{SUBSCRIBERS}cluster.bind = \"127.0.0.1:7883\"\n");
    let told = changes(folder.path(), cluster);
    assert!(
        told.len() == 1 && told[0].contains("data.identity"),
        "{told:?}"
    );
    let off = format!("{cluster}node.identity_file = \"off\"\n");
    assert_eq!(changes(folder.path(), &off), [""; 0]);
    assert_eq!(changes(folder.path(), SUBSCRIBERS), [""; 0]);
    std::fs::write(folder.path().join("data.identity"), "{}").unwrap();
    assert_eq!(changes(folder.path(), cluster), [""; 0]);
}
