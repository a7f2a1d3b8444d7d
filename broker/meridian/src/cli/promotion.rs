//! `meridian cluster promote`: lets the site that stands by serve the clients.
//!
//! If the other site answers, nothing is lost. Otherwise the command says first what may be lost,
//! and one node begins a new cluster with its data.

use std::time::{Duration, Instant, SystemTime};

use meridian_api::answers::NodeAnswer;
use meridian_cluster::GroupReport;
use meridian_proto::NodeId;

use super::CommandResult;
use super::api::ApiArgs;
use super::new_cluster::{FORCED_LOSS, Force};
use super::recovery::confirm;
use super::terminal::printable;
use super::wait::Wait;

/// A node with a larger lag cannot take over without a loss. The node itself has the same limit.
const LAG_MAX_S: f64 = 10.0;
/// How long a promotion without a loss is tried. If the other site was lost a moment ago, the lag
/// exceeds its limit before that.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node that has just started may take to measure its lag.
const FIRST_LAG_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(super) struct PromoteArgs {
    /// If the other site does not answer, go on without asking. Acknowledged messages may be lost
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    force: Force,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn promote(args: &PromoteArgs) -> CommandResult {
    let api = &args.api;
    let id = api.called()?;
    if !stands_by(id, &api.nodes()?) {
        return wait_for_leaders(args, id);
    }
    let begun = Instant::now();
    let mut reported = String::new();
    loop {
        match lag_s(id, &api.nodes()?) {
            Some(lag_s) if lag_s > LAG_MAX_S => break,
            None if begun.elapsed() > FIRST_LAG_TIMEOUT => break,
            // The node has just started.
            None => {}
            Some(_) => match api.send("POST", "/api/v1/cluster/promote", None) {
                Ok(()) => return wait_for_leaders(args, id),
                Err(reason) if begun.elapsed() > RETRY_TIMEOUT => return Err(reason),
                Err(reason) if reason == reported => {}
                Err(reason) => {
                    print_stdout!("trying again: {}", printable(&reason));
                    reported = reason;
                }
            },
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    promote_alone(args, id)
}

fn wait_for_leaders(args: &PromoteArgs, id: NodeId) -> CommandResult {
    let done = format!("the site of node {id} serves the clients, and leads all shards");
    args.wait
        .until(&args.api, &done, |api| Ok(led_elsewhere(id, &api.nodes()?)))
}

/// Lets one node begin a new cluster with its data.
fn promote_alone(args: &PromoteArgs, id: NodeId) -> CommandResult {
    // The answer takes seconds when nodes are silent, and has the lag at its beginning.
    let asked = SystemTime::now();
    let nodes = args.api.nodes()?;
    let replaces = args.force.force;
    if let Some(answering) = nodes.iter().find(|node| serves(node) && !replaces) {
        return Err(format!(
            "node {} of the other site still answers, but node {id} is too far behind to take over without a loss: \
             wait until it has caught up; only if the other site is lost, stop all its nodes, or use --force",
            answering.id
        ));
    }
    print_stdout!("{}", possible_loss(id, &nodes, asked));
    if replaces {
        print_stdout!("{FORCED_LOSS}\n");
    }
    if !args.accept_loss {
        confirm(&format!("promote node {id}"))?;
    }
    let path = match replaces {
        true => "/api/v1/cluster/promote?forced=true&replace=true",
        false => "/api/v1/cluster/promote?forced=true",
    };
    args.api.send("POST", path, None)?;
    let done = format!("node {id} serves the clients, as the only member of a new cluster");
    args.wait.until(&args.api, &done, |api| {
        let waits = || format!("node {id} is starting again");
        Ok((!api.is_ready()).then(waits))
    })?;
    print_stdout!(
        "The other nodes of its site join it by themselves. The nodes of the lost site stop serving\n\
         when they reach it: empty their data directories then, and start them."
    );
    Ok(())
}

fn find(id: NodeId, nodes: &[NodeAnswer]) -> Option<&NodeAnswer> {
    nodes.iter().find(|node| node.id == id)
}

fn stands_by(id: NodeId, nodes: &[NodeAnswer]) -> bool {
    find(id, nodes).is_some_and(|node| node.standby)
}

/// Whether a node answers, and belongs to the site that serves.
fn serves(node: &NodeAnswer) -> bool {
    node.up && !node.standby
}

fn lag_s(id: NodeId, nodes: &[NodeAnswer]) -> Option<f64> {
    find(id, nodes)?.report.as_ref()?.standby_lag_s
}

/// The groups in which nodes that stand by still vote or lead, as node `id` reports them.
fn led_elsewhere(id: NodeId, nodes: &[NodeAnswer]) -> Option<String> {
    let Some(report) = find(id, nodes).and_then(|node| node.report.as_ref()) else {
        return Some(format!("node {id} does not report its shards"));
    };
    if stands_by(id, nodes) {
        return Some(format!("node {id} does not know of its promotion yet"));
    }
    let is_left = |group: &&GroupReport| {
        let (leader, mut voters) = (group.raft.leader, group.raft.voters.keys());
        leader.is_none_or(|leader| stands_by(leader, nodes))
            || voters.any(|voter| stands_by(*voter, nodes))
    };
    let left: Vec<String> = (report.groups.iter().filter(is_left))
        .map(|group| group.group.clone())
        .collect();
    (!left.is_empty()).then(|| format!("the other site still votes in {}", left.join(", ")))
}

/// Says what an operator has to know before node `id` goes on without the other site.
fn possible_loss(id: NodeId, nodes: &[NodeAnswer], now: SystemTime) -> String {
    let lag = lag_s(id, nodes).and_then(|lag_s| Duration::try_from_secs_f64(lag_s).ok());
    let complete = lag.and_then(|lag| now.checked_sub(lag));
    let known = match complete {
        Some(complete) => format!(
            "Node {id} has everything that was acknowledged until {}.\n\
             Later messages, positions and changes of sessions may be lost.",
            humantime::format_rfc3339_seconds(complete)
        ),
        None => format!(
            "Node {id} has not caught up with the other site since its start, so the age of its data is\n\
             not known. Everything that it lacks is lost."
        ),
    };
    let mut text = format!("The site that serves clients does not answer.\n\n{known}\n");
    let own = find(id, nodes).map_or(0, entries);
    let others = nodes.iter().filter(|node| node.id != id);
    let others = others.filter(|node| node.standby);
    if let Some(newest) = others.max_by_key(|node| entries(node)) {
        let more = entries(newest).saturating_sub(own);
        if more > 0 {
            text.push_str(&format!(
                "Node {} has {more} log entries more: cancel, and run this command there.\n",
                newest.id
            ));
        }
    }
    text.push_str(
        "Messages that the other site accepts until it reaches this one will be lost, too: stop its\n\
         nodes if you can, or keep clients away from them.\n",
    );
    text
}

/// Number of entries in all logs of a node.
fn entries(node: &NodeAnswer) -> u64 {
    node.groups()
        .iter()
        .map(|group| group.raft.last_index)
        .sum()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::recorded;

    fn node(id: u64, standby: bool, group: &Value) -> NodeAnswer {
        recorded::node(json!({ "id": id, "standby": standby, "groups": [group] }))
    }

    #[test]
    fn a_region_has_taken_over_when_the_other_one_neither_leads_nor_votes() {
        let left = |leader: Option<u64>, voters: &Value| {
            let group = json!({ "group": "hel", "leader": leader, "voters": voters });
            let nodes = [node(1, true, &group), node(4, false, &group)];
            led_elsewhere(NodeId(4), &nodes)
        };
        let both = json!({ "1": "a", "4": "b" });
        assert!(left(Some(1), &both).is_some_and(|left| left.ends_with("votes in hel")));
        assert!(left(Some(4), &both).is_some());
        assert!(left(None, &json!({ "4": "b" })).is_some());
        assert_eq!(left(Some(4), &json!({ "4": "b" })), None);
    }

    #[test]
    fn a_region_has_not_taken_over_while_its_node_shows_the_former_roles() {
        let group = json!({ "group": "hel", "leader": 1, "voters": { "1": "a" } });
        let nodes = [node(1, false, &group), node(4, true, &group)];
        assert!(led_elsewhere(NodeId(4), &nodes).is_some());
    }

    #[test]
    fn the_possible_loss_and_the_node_with_the_newest_data_are_named() {
        let group = |last: u64| json!({ "group": "hel", "last_index": last });
        let mut own = node(4, true, &group(100));
        own.report.as_mut().unwrap().standby_lag_s = Some(30.4);
        let nodes = [own, node(1, false, &group(900)), node(5, true, &group(107))];
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_030);
        let text = possible_loss(NodeId(4), &nodes, now);
        assert!(text.contains("until 2027-01-15T07:59:59Z"), "{text}");
        assert!(text.contains("Node 5 has 7 log entries more"), "{text}");
        let text = possible_loss(NodeId(5), &nodes, now);
        assert!(
            text.contains("is\nnot known") && !text.contains("more:"),
            "{text}"
        );
    }
}
