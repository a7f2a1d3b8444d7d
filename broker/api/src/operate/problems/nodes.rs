//! Problems that nodes report of themselves and of their links.

use std::collections::BTreeMap;

use meridian_base::problems::Remedy;
use meridian_cluster::{DiskLevel, NodeReport};
use meridian_proto::NodeId;

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code, ProblemSeverity};
use crate::operate::node_answer::NodeAnswer;
use crate::operate::shown_config::SettingWarning;

/// Lag of a node that stands by, above which it is a problem.
const STANDBY_LAG_MAX_S: f64 = 30.0;

/// The links that work in one direction only. Both ends report them, and a node that does not
/// answer or is not ready for this reason is a problem of its own.
pub(super) fn one_way_links(nodes: &[NodeAnswer]) -> impl Iterator<Item = ClusterProblem> {
    let is_reported = |id: NodeId| {
        let of_id = nodes.iter().filter(|node| node.id == id);
        let mut codes = of_id.flat_map(|node| [node.unreachable_code(), node.not_ready_code()]);
        codes.any(|code| code == Some("one_way"))
    };
    let mut found = BTreeMap::new();
    for node in nodes.iter().filter_map(|node| node.report.as_ref()) {
        for link in node.one_way.iter().filter(|link| !is_reported(link.to)) {
            let ends = (link.from, link.to);
            // Only the node that cannot connect knows the error.
            if link.from == node.id || !found.contains_key(&ends) {
                let (reason, next_step) = (&link.reason, &link.next_step);
                let line = format!("{reason}: {next_step}");
                let problem = Code::OneWayLink.is(Risk, line);
                found.insert(ends, problem.explained(reason, next_step));
            }
        }
    }
    found.into_values()
}

/// The effect on sinks if no node that stands by answers.
pub(super) fn no_standby(nodes: &[NodeAnswer]) -> Option<ClusterProblem> {
    let standbys = nodes.iter().filter(|node| node.standby);
    let are_up: Vec<bool> = standbys.map(|node| node.up).collect();
    let line = "no node that stands by answers: sinks whose destination all nodes share wait until \
                one of them does, or until all of them are evicted";
    (!are_up.is_empty() && !are_up.contains(&true)).then(|| Code::NoStandby.is(Risk, line))
}

/// The problems in the status of one node.
pub(super) fn of_node(node: &NodeAnswer) -> impl Iterator<Item = ClusterProblem> {
    let found = match &node.report {
        Some(report) => of_report(report),
        None if node.up => vec![unreadable(node.id)],
        None => Vec::new(),
    };
    found.into_iter().map(|problem| problem.of(node.id))
}

/// A node whose report cannot be read must not pass for one without problems.
fn unreadable(id: NodeId) -> ClusterProblem {
    let reason = "the called node cannot read its status";
    let next_step = "call a node of the newest release, and finish the upgrade";
    let problem = Code::NodeProblem.is(Risk, format!("node {id}: {reason}; {next_step}"));
    problem.explained(reason, next_step)
}

fn of_report(node: &NodeReport) -> Vec<ClusterProblem> {
    let id = node.id;
    let told = |code: Code, severity: ProblemSeverity, state: &str, told: &Remedy| {
        let (reason, next_step) = (&told.reason, &told.next_step);
        let line = format!("node {id}{state}: {reason}; {next_step}");
        code.is(severity, line).explained(reason, next_step)
    };
    let remedy = node.not_ready.as_ref();
    let not_ready = |code, severity| Some(told(code, severity, " is not ready", remedy?));
    let state = remedy.map(|remedy| remedy.code.as_str());
    let mut found = Vec::from_iter(match state {
        None => None,
        Some("standby") => standby_lag(node),
        Some("draining") => not_ready(Code::Drained, Notice),
        Some("leaving") => not_ready(Code::NotReady, Notice),
        Some(_) => not_ready(Code::NotReady, Stopped),
    });
    found.extend(
        node.problems
            .iter()
            .map(|one| told(Code::NodeProblem, Risk, "", one)),
    );
    for certificate in node.certificates.iter().flatten() {
        if let Some(warning) = &certificate.warning {
            let problem = Code::Certificate.is(Risk, format!("node {id}: {warning}"));
            let problem = problem.named([&certificate.listener]);
            found.push(problem.advising(Some(warning)));
        }
    }
    found.extend(disk(node));
    found.extend(settings(node));
    let waiting = &node.waiting_for;
    let explained = ["no_leader", "newest_data", "refused", "one_way"];
    if !waiting.is_empty() && !state.is_some_and(|state| explained.contains(&state)) {
        let list = waiting.join(", ");
        let line = format!("node {id} is waiting for a majority of {list}");
        found.push(Code::WaitingForMajority.is(Risk, line).named(waiting));
    }
    found
}

/// A node that stands by, and could not take over without a loss.
fn standby_lag(node: &NodeReport) -> Option<ClusterProblem> {
    let line = |behind: &str| {
        format!(
            "node {} stands by, but {behind} the other site: repair the network between the \
             sites; if the other site is lost, run `meridian cluster promote` on this one",
            node.id
        )
    };
    let Some(lag_s) = node.standby_lag_s else {
        return Some(Code::StandbyNotCaughtUp.is(Risk, line("has not caught up with")));
    };
    let problem = Code::StandbyBehind.is(Risk, line(&format!("is {lag_s:.0} s behind")));
    (lag_s > STANDBY_LAG_MAX_S).then(|| problem.lasting(1000.0 * lag_s))
}

/// A disk that is slow or almost full.
fn disk(node: &NodeReport) -> Vec<ClusterProblem> {
    const LEADS_LESS: &str = "it leads only shards that no other node can lead";
    const HAS_STOPPED: &str = "its replicas have stopped, and it accepts no publications";
    let (id, disk) = (node.id, &node.disk);
    let mut found = Vec::new();
    if disk.slow {
        let ms = disk.flush_ms.unwrap_or(0.0);
        let line = format!("the disk of node {id} is slow ({ms:.0} ms per flush): {LEADS_LESS}");
        found.push(Code::DiskSlow.is(Risk, line).lasting(ms));
    }
    let is_reported = node
        .not_ready
        .as_ref()
        .is_some_and(|remedy| remedy.code == "disk_full");
    let (severity, effect) = match disk.level {
        DiskLevel::Low => (Risk, LEADS_LESS),
        DiskLevel::Exhausted if !is_reported => (Stopped, HAS_STOPPED),
        _ => return found,
    };
    let (free, wanted) = (disk.free_bytes, disk.min_free_bytes);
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
fn settings(node: &NodeReport) -> Vec<ClusterProblem> {
    let id = node.id;
    let differing = |code: Code, names: &[String], (difference, remedy): (&str, &str)| {
        let list = names.join(", ");
        let line = format!("the configuration of node {id} {difference}: {list}; {remedy}");
        (!names.is_empty()).then(|| code.is(Notice, line).named(names))
    };
    let missing = (
        "lacks regions of the cluster",
        "the node serves them anyway. Add them to its sharding.regions before its next start",
    );
    let unknown = (
        "has regions that the cluster lacks (`meridian region add`)",
        "add them to the cluster, or remove them from its sharding.regions",
    );
    let remedy = match node.settings_differ == ["node.copies"] {
        true => format!(
            "write copies = \"{}\" below [node] before its next start",
            node.replicas.known_copies
        ),
        false => "give all nodes the same values, and restart those that you change".to_owned(),
    };
    let differs = (
        "differs from the settings of the cluster, which apply, in",
        remedy.as_str(),
    );
    let differences = [
        differing(Code::RegionsMissing, &node.regions_not_configured, missing),
        differing(Code::RegionsUnknown, &node.regions_only_configured, unknown),
        differing(Code::SettingsDiffer, &node.settings_differ, differs),
    ];
    let unusable = node.settings_unusable.iter().map(|part| {
        let line = format!(
            "node {id} cannot use a part of the cluster's settings: {part}; if a newer release \
             wrote it, upgrade the node"
        );
        Code::SettingsUnusable.is(Notice, line).named([part])
    });
    differences.into_iter().flatten().chain(unusable).collect()
}

pub(super) fn unsafe_setting(id: NodeId, warning: &SettingWarning) -> ClusterProblem {
    let SettingWarning { key, detail } = warning;
    let line = format!("the configuration of node {id} is unsafe: {key}: {detail}");
    let problem = Code::UnsafeSetting.is(Notice, line).of(id).named([key]);
    problem.advising(Some(detail))
}
