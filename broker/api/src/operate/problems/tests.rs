//! States of a cluster, each with all its problems.

use meridian_proto::NodeId;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::find_problems;
use super::nodes::unsafe_setting;
use crate::operate::node_answer::NodeAnswer;

const NODES: &str = include_str!("../../../../../testdata/released/7bad9524/nodes.json");
const SHARDS: &str = include_str!("../../../../../testdata/released/7bad9524/shards.json");
const PROBLEMS: &str = include_str!("../../../../../testdata/released/7bad9524/problems.json");

fn recorded(answer: &str) -> Value {
    answer.parse::<Value>().unwrap()["data"].take()
}

fn read<T: DeserializeOwned>(list: &Value) -> Vec<T> {
    serde_json::from_value(list.clone()).unwrap()
}

fn with(object: &Value, members: &Value) -> Value {
    let mut object = object.as_object().unwrap().clone();
    object.extend(members.as_object().unwrap().clone());
    object.into()
}

/// A healthy cluster of three nodes, with `changes` at these JSON pointers.
fn problems(changes: &Value) -> Vec<Value> {
    let node = |id: u64| with(&recorded(NODES)[0], &json!({ "id": id, "groups": [] }));
    let shard = |name| with(&recorded(SHARDS)[0], &json!({ "shard": name, "leader": 1 }));
    let mut all = json!({
        "nodes": [node(1), node(2), node(3)],
        "shards": [shard("hel"), shard("osl")],
        "sinks": [{
            "name": "lake", "state": "running", "lag_events": 7, "lag_seconds": 0, "written": 0,
            "missed": 0,
        }],
        "config": { "warnings": [] },
    });
    for (pointer, members) in changes.as_object().unwrap() {
        let changed = all.pointer_mut(pointer).unwrap();
        *changed = with(changed, members);
    }
    let mut found = find_problems(
        &read(&all["nodes"]),
        &read(&all["shards"]),
        &read(&all["sinks"]),
    );
    for warning in read(&all["config"]["warnings"]) {
        found.push(unsafe_setting(NodeId(1), &warning));
    }
    read(&json!(found))
}

#[test]
fn the_status_of_release_0_3_gives_the_recorded_problems() {
    let found = find_problems(&read(&recorded(NODES)), &read(&recorded(SHARDS)), &[]);
    assert!(found[0].text.starts_with("node 3 does not answer"));
    assert_eq!(json!(found), recorded(PROBLEMS));
}

#[test]
fn members_that_only_a_newer_node_has_are_passed_on() {
    let mut nodes = recorded(NODES);
    nodes[1]["cores"] = json!(8);
    nodes[1]["disk"]["kind"] = json!("ssd");
    assert_eq!(json!(read::<NodeAnswer>(&nodes)), nodes);
}

#[test]
fn a_node_whose_report_cannot_be_read_is_a_problem() {
    let mut nodes: Vec<NodeAnswer> = read(&recorded(NODES));
    nodes[1].report = None;
    let found = find_problems(&nodes[..2], &[], &[]);
    assert!(found[0].text.contains("cannot read its status"));
}

/// Each row has changes, and for each problem that follows: `severity code: a piece of the text`.
fn check(table: &[(Value, &[&str])]) {
    for (changes, expected) in table {
        let found = problems(changes);
        assert_eq!(found.len(), expected.len(), "{changes}: {found:#?}");
        for (problem, expected) in found.iter().zip(*expected) {
            let member = |key: &str| problem[key].as_str().unwrap();
            let (kind, piece) = expected.split_once(": ").unwrap();
            assert_eq!(format!("{} {}", member("severity"), member("code")), kind);
            // `$` marks the end of the text.
            let text = format!("{}$", member("text"));
            assert!(text.contains(piece), "{piece} in {text}");
        }
    }
}

fn told(code: &str) -> Value {
    json!({ "code": code, "reason": "why", "next_step": "do it" })
}

fn down(code: &str) -> Value {
    json!({ "up": false, "unreachable": told(code) })
}

#[test]
#[rustfmt::skip]
fn nodes_and_shards() {
    let link = |reason| json!({ "one_way": [{ "from": 2, "to": 1, "reason": reason, "next_step": "do it" }] });
    let few = |voters| json!({ "under_replicated": true, "voters": voters });
    let standby = |lag_s| json!({ "standby": true, "standby_lag_s": lag_s, "not_ready": told("standby") });
    check(&[
        (json!({}), &[]),
        (json!({ "/nodes/1": down("silent") }), &["risk node_down: available: do it. Only if its data are lost"]),
        (json!({ "/nodes/1": down("certificate_expired") }), &["risk node_down: available: do it$"]),
        (json!({ "/nodes/1": down("starting") }), &["risk node_down: available: do it$"]),
        (json!({ "/nodes/0": { "up": false } }), &["stopped node_down: node 1 does not answer: start it again"]),
        (json!({ "/nodes/1": down("silent"), "/nodes/2": down("not_running"), "/shards/0": { "leader": null } }),
            &["stopped no_majority: for hel, osl: start", "stopped node_down: (why): do it$", "stopped node_down: (why): do it$"]),
        (json!({ "/nodes/1": down("wrong_node"), "/nodes/2": down("wrong_node") }),
            &["stopped no_majority: `meridian shard recover SHARD`", "stopped node_down: do it$", "stopped node_down: do it$"]),
        (json!({ "/nodes/1": down("silent"), "/shards/0": { "leader": null, "voters": {} } }),
            &["stopped no_majority: `meridian shard recover hel`", "stopped node_down: do it$"]),
        (json!({ "/nodes/1": down("refused"), "/nodes/2": down("refused") }),
            &["stopped node_down: node 2 does not answer (why): do it$", "stopped node_down: node 3"]),
        (json!({ "/shards/1": { "joint": true }, "/shards/0": { "leader": null } }),
            &["stopped no_leader: for hel: start nodes", "notice voters_changing: voters of osl"]),
        (json!({ "/shards/0": few(json!({ "1": "a" })), "/shards/1": few(json!({ "1": "a", "2": "b" })) }),
            &["risk replicas_catching_up: 1 of 3 replicas of hel", "risk replicas_catching_up: 2 of 3 replicas of osl"]),
        (json!({ "/shards/0": few(json!({ "1": "a" })), "/shards/1": few(json!({ "1": "a" })), "/nodes/2": { "leaving": true } }),
            &["risk too_few_nodes: only 1 of 3 replicas: add another node"]),
        (json!({ "/nodes/0": link("guess"), "/nodes/1": link("error") }), &["risk one_way_link: error: do it"]),
        (json!({ "/nodes/0": { "not_ready": told("one_way") }, "/nodes/1": link("error") }), &["stopped not_ready: node 1"]),
        (json!({ "/nodes/2": standby(json!(0.3)) }), &[]),
        (json!({ "/nodes/2": standby(json!(61.2)) }), &["risk standby_behind: is 61 s behind"]),
        (json!({ "/nodes/2": standby(json!(null)) }), &["risk standby_not_caught_up: has not caught up"]),
        (json!({ "/nodes/2": { "standby": true, "up": false } }), &["risk node_down: node 3", "risk no_standby: sinks"]),
        (json!({ "/nodes/2": { "standby": true, "up": false }, "/nodes/1": standby(json!(0)) }), &["risk node_down: node 3"]),
    ]);
}

#[test]
#[rustfmt::skip]
fn one_node() {
    let disk = |level| json!({ "level": level, "slow": false, "free_bytes": 90 << 20, "min_free_bytes": 512 << 20 });
    let certificate = |warning: Option<&str>| json!({ "listener": "tls", "file": "a", "expires_in_s": 5, "warning": warning });
    let node = |members| json!({ "/nodes/2": members });
    check(&[
        (node(json!({ "not_ready": told("draining") })), &["notice drained: node 3 is not ready: why; do it$"]),
        (node(json!({ "not_ready": told("no_leader"), "waiting_for": ["hel"] })), &["stopped not_ready: why; do it$"]),
        (node(json!({ "waiting_for": ["hel"] })), &["risk waiting_for_majority: node 3 is waiting"]),
        (node(json!({ "problems": [told("file_refused")] })), &["risk node_problem: node 3: why; do it$"]),
        (node(json!({ "certificates": [certificate(None), certificate(Some("expires"))] })), &["risk certificate: node 3: expires$"]),
        (json!({ "/nodes/2/disk": { "slow": true, "flush_ms": 499.7 } }), &["risk disk_slow: (500 ms per flush)"]),
        (node(json!({ "disk": disk("low") })), &["risk disk_full: has 90 MB of free disk space, but needs 512"]),
        (node(json!({ "disk": disk("exhausted") })), &["stopped disk_full: its replicas have stopped"]),
        (node(json!({ "disk": disk("exhausted"), "not_ready": told("disk_full") })), &["stopped not_ready: why"]),
        (node(json!({ "regions_not_configured": ["oulu"], "regions_only_configured": ["tku"] })),
            &["notice regions_missing: of the cluster: oulu", "notice regions_unknown: region add`): tku"]),
        (node(json!({ "settings_differ": ["geo.input"], "settings_unusable": ["x"] })),
            &["notice settings_differ: in: geo.input", "notice settings_unusable: settings: x;"]),
        (node(json!({ "settings_differ": ["node.copies"], "known_copies": "share" })),
            &["notice settings_differ: write copies = \"share\""]),
        (json!({ "/config": { "warnings": [{ "key": "auth", "detail": "open" }] } }), &["notice unsafe_setting: node 1 is unsafe: auth: open"]),
    ]);
}

#[test]
#[rustfmt::skip]
fn sinks() {
    let sink = |members| json!({ "/sinks/0": members });
    check(&[
        (sink(json!({ "state": "blocked", "last_error": "no column" })), &["stopped sink_blocked: (no column): `meridian sink test lake`"]),
        (sink(json!({ "state": "retrying", "notice": "hangs" })), &["risk sink_retrying: (hangs)"]),
        (sink(json!({ "state": "retrying", "waits_for_standby": true })), &["risk sink_waits_for_standby: repair the network"]),
        (sink(json!({ "state": "paused", "lag_seconds": 99 })), &["notice sink_paused: (unread events: 7)"]),
        (sink(json!({ "lag_seconds": 60 })), &[]),
        (sink(json!({ "lag_seconds": 61, "missed": 2 })), &["risk sink_behind: 61 s", "notice sink_missed: (2)"]),
    ]);
}

#[test]
fn the_values_have_the_facts_of_the_text() {
    let found = problems(&json!({
        "/nodes/1": down("silent"),
        "/shards/0": { "under_replicated": true, "replication": 5 },
        "/sinks/0": { "lag_seconds": 61.5 },
    }));
    let values = |at: usize, keys: [&str; 3]| json!(keys.map(|key| &found[at]["values"][key]));
    let of_node = values(0, ["node", "next_step", "can_evict"]);
    assert_eq!(of_node, json!([2, "do it", true]));
    let of_shard = values(1, ["names", "count", "wanted"]);
    assert_eq!(of_shard, json!([["hel"], 3, 5]));
    let of_sink = values(2, ["names", "duration_ms", "node"]);
    assert_eq!(of_sink, json!([["lake"], 61_500, null]));
}
