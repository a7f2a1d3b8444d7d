//! Problems that nodes report of themselves and of their links.

use std::collections::BTreeMap;

use serde_json::Value;

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code, ProblemSeverity, items, text};

/// Lag of a node that stands by, above which it is a problem.
const STANDBY_LAG_MAX_S: f64 = 30.0;

/// The links that work in one direction only. Both ends report them, and a node that does not
/// answer or is not ready for this reason is a problem of its own.
pub(super) fn one_way_links(nodes: &[Value]) -> impl Iterator<Item = ClusterProblem> {
    let is_reported = |id: &Value| {
        let of_id = nodes.iter().filter(|node| node["id"] == *id);
        let mut states = of_id.flat_map(|node| [&node["unreachable"], &node["not_ready"]]);
        states.any(|state| state["code"] == "one_way")
    };
    let mut found = BTreeMap::new();
    for node in nodes {
        for link in items(&node["one_way"]).filter(|link| !is_reported(&link["to"])) {
            let ends = (link["from"].as_u64(), link["to"].as_u64());
            // Only the node that cannot connect knows the error.
            if link["from"] == node["id"] || !found.contains_key(&ends) {
                let (reason, next_step) = (&link["reason"], &link["next_step"]);
                let line = format!("{}: {}", text(reason), text(next_step));
                let problem = Code::OneWayLink.is(Risk, line);
                found.insert(ends, problem.explained(reason, next_step));
            }
        }
    }
    found.into_values()
}

/// The effect on sinks if no node that stands by answers.
pub(super) fn no_standby(nodes: &[Value]) -> Option<ClusterProblem> {
    let standbys = nodes.iter().filter(|node| node["standby"] == true);
    let are_up: Vec<bool> = standbys.map(|node| node["up"] == true).collect();
    let line = "no node that stands by answers: sinks whose destination all nodes share wait until \
                one of them does, or until all of them are evicted";
    (!are_up.is_empty() && !are_up.contains(&true)).then(|| Code::NoStandby.is(Risk, line))
}

/// The problems in the status of one node.
pub(super) fn of_node(node: &Value) -> impl Iterator<Item = ClusterProblem> {
    let id = &node["id"];
    let told = |code: Code, severity: ProblemSeverity, state: &str, told: &Value| {
        let (reason, next_step) = (&told["reason"], &told["next_step"]);
        let line = format!("node {id}{state}: {}; {}", text(reason), text(next_step));
        code.is(severity, line).explained(reason, next_step)
    };
    let not_ready = |code, severity| told(code, severity, " is not ready", &node["not_ready"]);
    let state = node["not_ready"]["code"].as_str();
    let mut found = Vec::from_iter(match state {
        None => None,
        Some("standby") => standby_lag(node),
        Some("draining") => Some(not_ready(Code::Drained, Notice)),
        Some("leaving") => Some(not_ready(Code::NotReady, Notice)),
        Some(_) => Some(not_ready(Code::NotReady, Stopped)),
    });
    found.extend(items(&node["problems"]).map(|one| told(Code::NodeProblem, Risk, "", one)));
    for certificate in items(&node["certificates"]) {
        if let Some(warning) = certificate["warning"].as_str() {
            let problem = Code::Certificate.is(Risk, format!("node {id}: {warning}"));
            let problem = problem.named([text(&certificate["listener"])]);
            found.push(problem.explained(&Value::Null, &certificate["warning"]));
        }
    }
    found.extend(disk(node));
    found.extend(settings(node));
    let waiting: Vec<&str> = items(&node["waiting_for"]).map(text).collect();
    let explained = ["no_leader", "newest_data", "refused", "one_way"];
    if !waiting.is_empty() && !state.is_some_and(|state| explained.contains(&state)) {
        let list = waiting.join(", ");
        let line = format!("node {id} is waiting for a majority of {list}");
        found.push(Code::WaitingForMajority.is(Risk, line).named(waiting));
    }
    found.into_iter().map(|problem| problem.of(node))
}

/// A node that stands by, and could not take over without a loss.
fn standby_lag(node: &Value) -> Option<ClusterProblem> {
    let line = |behind: &str| {
        format!(
            "node {} stands by, but {behind} the other site: repair the network between the \
             sites; if the other site is lost, run `meridian cluster promote` on this one",
            node["id"]
        )
    };
    let Some(lag_s) = node["standby_lag_s"].as_f64() else {
        return Some(Code::StandbyNotCaughtUp.is(Risk, line("has not caught up with")));
    };
    let problem = Code::StandbyBehind.is(Risk, line(&format!("is {lag_s:.0} s behind")));
    (lag_s > STANDBY_LAG_MAX_S).then(|| problem.lasting(1000.0 * lag_s))
}

/// A disk that is slow or almost full.
fn disk(node: &Value) -> Vec<ClusterProblem> {
    const LEADS_LESS: &str = "it leads only shards that no other node can lead";
    const HAS_STOPPED: &str = "its replicas have stopped, and it accepts no publications";
    let (id, disk) = (&node["id"], &node["disk"]);
    let mut found = Vec::new();
    if disk["slow"] == true {
        let ms = disk["flush_ms"].as_f64().unwrap_or(0.0);
        let line = format!("the disk of node {id} is slow ({ms:.0} ms per flush): {LEADS_LESS}");
        found.push(Code::DiskSlow.is(Risk, line).lasting(ms));
    }
    let (severity, effect) = match text(&disk["level"]) {
        "low" => (Risk, LEADS_LESS),
        "exhausted" if node["not_ready"]["code"] != "disk_full" => (Stopped, HAS_STOPPED),
        _ => return found,
    };
    let [free, wanted] =
        ["free_bytes", "min_free_bytes"].map(|key| disk[key].as_u64().unwrap_or(0));
    let (free_mb, wanted_mb) = (free >> 20, wanted >> 20);
    let line = format!(
        "node {id} has {free_mb} MB of free disk space, but needs {wanted_mb}: {effect}; free \
         space on the volume of its data directory"
    );
    let problem = Code::DiskFull.is(severity, line);
    found.push(problem.counting(free, Some(wanted)));
    found
}

/// Differences between the settings of a node and those of the cluster.
fn settings(node: &Value) -> Vec<ClusterProblem> {
    let id = &node["id"];
    let differing = |code: Code, key: &str, difference: &str| {
        let names: Vec<&str> = items(&node[key]).map(text).collect();
        let list = names.join(", ");
        let line = format!("the configuration of node {id} {difference}: {list}");
        (!names.is_empty()).then(|| code.is(Notice, line).named(names))
    };
    let missing = "lacks regions of the cluster";
    let unknown = "has regions that the cluster lacks (`meridian region add`)";
    let differs = "differs from the settings of the cluster, which apply, in";
    let differences = [
        differing(Code::RegionsMissing, "regions_not_configured", missing),
        differing(Code::RegionsUnknown, "regions_only_configured", unknown),
        differing(Code::SettingsDiffer, "settings_differ", differs),
    ];
    let unusable = items(&node["settings_unusable"]).map(text).map(|part| {
        let line = format!(
            "node {id} cannot use a part of the cluster's settings: {part}; if a newer release \
             wrote it, upgrade the node"
        );
        Code::SettingsUnusable.is(Notice, line).named([part])
    });
    differences.into_iter().flatten().chain(unusable).collect()
}
