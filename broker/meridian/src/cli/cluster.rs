//! The commands for operators of a cluster: its state, and the membership of its nodes.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Subcommand;
use meridian_api::answers::{NodeAnswer, ShardAnswer};
use meridian_cluster::GroupReport;
use meridian_cluster::copies::Copies;
use meridian_proto::NodeId;
use meridian_shard::META_GROUP;

use super::CommandResult;
use super::api::ApiArgs;
use super::cluster_status::{copying_days, groups, lag, lost_majority, status};
use super::promotion::{self, PromoteArgs};
use super::recovery::{self, LocalNode};
use super::table::{cells, print_list};
use super::wait::Wait;

/// Entries that a node may lack and still count as up to date: some are always in transit.
const LAG_MAX: u64 = 64;
/// A node that is not marked as leaving for this long stays. Before, the called node may not know
/// of the mark yet.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(super) enum NodeCommand {
    /// List nodes
    List(#[command(flatten)] ApiArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show problems, nodes and shards with their leaders and replicas
    Status(#[command(flatten)] ApiArgs),
    /// Wait until a new node is a member and has its replicas. A node joins by itself when it
    /// starts with a member in `cluster.seeds`
    Join {
        #[command(flatten)]
        of: Of,
        #[command(flatten)]
        wait: Wait,
    },
    /// Prepare a node for maintenance: transfer its leaderships to other nodes, and report it as
    /// not ready. Replicas stay. Returns when it is safe to stop the node
    Drain {
        #[command(flatten)]
        of: Of,
        #[command(flatten)]
        wait: Wait,
    },
    /// Choose the shards of regions that a node stores. Returns when its replicas have moved
    Copies {
        #[command(flatten)]
        of: Of,
        /// `all`; `share`: only those in which it votes; `sessions`: none
        #[arg(value_parser = str::parse::<Copies>)]
        role: Copies,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a node that joined by itself vote without restriction, like the first nodes
    Accept(#[command(flatten)] Of),
    /// Undo `drain`, or a `leave` that is not finished
    Undrain(#[command(flatten)] Of),
    /// Remove a running node permanently: its clients and replicas move to other nodes. Returns
    /// when the node has left and can be stopped
    Leave {
        #[command(flatten)]
        of: Of,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove a node that is lost permanently. Its number cannot be used again. Returns when it is
    /// no longer a member
    Evict {
        #[command(flatten)]
        of: Of,
        #[command(flatten)]
        wait: Wait,
    },
    /// Create the cluster on a node without data, although not all other nodes can confirm that no
    /// cluster exists yet. Run this on the machine of that node
    Found(LocalNode),
    /// Continue with the data of one node after the majority of the cluster is lost permanently.
    /// Run this on the machine of that node, while it is stopped
    Recover(LocalNode),
    /// Let the site of the called node serve the clients, and the other site stand by. If the
    /// other site does not answer, show the possible loss, and ask first
    Promote(PromoteArgs),
    /// Place all replicas and leaders automatically again; this undoes `shard move` and `shard
    /// transfer`. Returns when all are in place
    Rebalance {
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// A node, and the API to call.
#[derive(Debug, clap::Args)]
pub(super) struct Of {
    /// Number of the node, or `self` for the node that is called
    #[arg(value_parser = member)]
    node: NodeArgument,
    #[command(flatten)]
    api: ApiArgs,
}

/// A node as an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeArgument {
    Number(u64),
    /// The node whose API is called.
    Called,
}

fn member(text: &str) -> Result<NodeArgument, String> {
    if text == "self" {
        return Ok(NodeArgument::Called);
    }
    let number = text.parse::<u64>().map(NodeArgument::Number);
    number.map_err(|_| "write the number of a node, or self".to_owned())
}

impl Of {
    fn number(&self) -> Result<NodeId, String> {
        match self.node {
            NodeArgument::Number(number) => Ok(NodeId(number)),
            NodeArgument::Called => self.api.called(),
        }
    }
}

pub(super) fn node(NodeCommand::List(api): NodeCommand) -> CommandResult {
    let headings = [
        "id",
        "up",
        "address",
        "zone",
        "version",
        "uptime_s",
        "connections",
    ];
    let answer = api.list("/api/v1/nodes")?;
    print_list(&api, &answer, headings, |node: NodeAnswer| {
        let report = node.report.as_ref();
        cells![
            node.id,
            node.up,
            node.address,
            node.zone,
            report.map(|report| &report.version),
            report.map(|report| report.uptime_s),
            report.map(|report| report.connections)
        ]
    })
}

/// The reason why a node is not yet a member with all its replicas.
fn missing_of(id: NodeId, nodes: &[NodeAnswer]) -> Option<String> {
    let Some(node) = nodes.iter().find(|node| node.id == id) else {
        let renumbered = nodes.iter().find(|node| node.configured_id() == Some(id));
        return Some(match renumbered {
            Some(node) => format!(
                "the node with node.id = {id} in its configuration has joined as node {now}: write {now}",
                now = node.id
            ),
            None => {
                format!("node {id} is not a member yet: start it with a member in cluster.seeds")
            }
        });
    };
    let Some(report) = &node.report else {
        return Some(format!("node {id} is a member, but does not answer"));
    };
    let without = report
        .groups
        .iter()
        .filter(|group| group.has_replica && !is_member(id, group));
    let mut without: Vec<String> = without.map(|group| group.group.clone()).collect();
    without.extend_from_slice(&report.replicas.replicas_gaining);
    if !without.is_empty() {
        return Some(format!(
            "node {id} has no replica of {} yet",
            without.join(", ")
        ));
    }
    let lag = lag(node, nodes).filter(|lag| *lag > LAG_MAX);
    let behind = lag.map(|lag| format!("node {id} is {lag} log entries behind"));
    behind.or_else(|| copying_days([node]))
}

fn is_member(id: NodeId, group: &GroupReport) -> bool {
    group.raft.voters.contains_key(&id) || group.raft.learners.contains_key(&id)
}

/// The reason why the replicas of a node do not fit its new role yet.
fn unmoved(id: NodeId, role: Copies, nodes: &[NodeAnswer]) -> Option<String> {
    let node = nodes.iter().find(|node| node.id == id);
    let Some(NodeAnswer {
        copies,
        report: Some(report),
        ..
    }) = node
    else {
        return Some(format!("node {id} does not answer"));
    };
    let replicas = &report.replicas;
    if *copies != role || replicas.known_copies != role {
        return Some(format!("node {id} does not know its new role yet"));
    }
    let moving = |shards: &[String], state: &str| {
        let shards = shards.join(", ");
        (!shards.is_empty()).then(|| format!("node {id} {state} {shards}"))
    };
    let dropping = "waits for the other replicas and for cluster.replica_drop_delay to delete";
    moving(&replicas.replicas_gaining, "is getting")
        .or_else(|| moving(&replicas.replicas_dropping, dropping))
        .or_else(|| copying_days(node))
}

fn copies(of: &Of, role: Copies, wait: &Wait) -> CommandResult {
    let node = change(of, &format!("copies/{role}"))?;
    let done = format!(
        "node {node} has the replicas of its role: also write copies = \"{role}\" below [node] in its configuration"
    );
    wait.until(&of.api, &done, |api| Ok(unmoved(node, role, &api.nodes()?)))
}

fn join(of: &Of, wait: &Wait) -> CommandResult {
    let node = of.number()?;
    let done =
        format!("node {node} is a member and has replicas of all shards that it is to store");
    wait.until(&of.api, &done, |api| Ok(missing_of(node, &api.nodes()?)))
}

pub(super) fn cluster(command: ClusterCommand) -> CommandResult {
    match command {
        ClusterCommand::Status(api) => status(&api),
        ClusterCommand::Join { of, wait } => join(&of, &wait),
        ClusterCommand::Copies { of, role, wait } => copies(&of, role, &wait),
        ClusterCommand::Rebalance { wait, api } => {
            api.send("POST", "/api/v1/cluster/rebalance", None)?;
            wait.until(&api, "all replicas and leaders are in place", |api| {
                Ok(unsettled(&api.shards()?).or(copying_days(&api.nodes()?)))
            })
        }
        ClusterCommand::Drain { of, wait } => {
            let node = change(&of, "drain")?;
            let done = format!("node {node} is drained: it leads nothing, and can be stopped");
            wait.until(&of.api, &done, |api| Ok(led_by(node, &api.nodes()?)))
        }
        ClusterCommand::Accept(of) => change(&of, "accept").map(|_| ()),
        ClusterCommand::Undrain(of) => change(&of, "undrain").map(|_| ()),
        ClusterCommand::Leave { of, wait } => {
            let node = take_out(&of, "leave")?;
            if of.api.called()? == node {
                print_stdout!(
                    "node {node} is leaving; run `meridian cluster status` on another node to see when it can be stopped"
                );
                return Ok(());
            }
            let done = format!("node {node} has left the cluster; you can stop it now");
            wait_until_out(node, &of.api, &wait, &done)
        }
        ClusterCommand::Evict { of, wait } => {
            let node = take_out(&of, "evict")?;
            let done = format!("node {node} was removed from the cluster");
            wait_until_out(node, &of.api, &wait, &done)
        }
        ClusterCommand::Found(node) => recovery::found(&node),
        ClusterCommand::Recover(node) => recovery::recover(&node),
        ClusterCommand::Promote(args) => promotion::promote(&args),
    }
}

/// Requests a change of a node. Returns its number.
fn change(of: &Of, what: &str) -> Result<NodeId, String> {
    let node = of.number()?;
    of.api
        .send("POST", &format!("/api/v1/nodes/{node}/{what}"), None)?;
    Ok(node)
}

/// Requests the removal of a node. That is an entry in each group, so it needs all majorities.
fn take_out(of: &Of, what: &str) -> Result<NodeId, String> {
    let Some((groups, problem)) = lost_majority(&of.api)? else {
        return change(of, what);
    };
    if groups.iter().any(|group| group == META_GROUP) {
        return Err(format!("nothing was changed: {problem}"));
    }
    // The other shards replace their replicas meanwhile.
    let node = change(of, what)?;
    Err(format!(
        "the removal of node {node} has begun, but cannot finish yet: {problem}"
    ))
}

fn wait_until_out(node: NodeId, api: &ApiArgs, wait: &Wait, done: &str) -> CommandResult {
    let last_leaving = Cell::new(Instant::now());
    wait.until(api, done, |api| {
        let nodes = api.nodes()?;
        match stays(node, &nodes) {
            Some(reason) if last_leaving.get().elapsed() >= LEAVING_TIMEOUT => return Err(reason),
            Some(_) => {}
            None => last_leaving.set(Instant::now()),
        }
        Ok(kept_by(node, &nodes))
    })
}

/// The reason why a node that was told to leave stays in the cluster. `None` while it is leaving,
/// and when it has left.
fn stays(id: NodeId, nodes: &[NodeAnswer]) -> Option<String> {
    let node = nodes.iter().find(|node| node.id == id)?;
    if node.leaving {
        return None;
    }
    let serves = |other: &NodeAnswer| other.id != id && !other.leaving && !other.standby;
    Some(if nodes.iter().any(serves) {
        format!(
            "node {id} stays in the cluster: `meridian cluster undrain` has stopped its removal"
        )
    } else {
        format!(
            "node {id} stays in the cluster: all other nodes were told to leave, and the last one cannot leave"
        )
    })
}

/// The groups that a drained node still leads, as any node reports them.
fn led_by(id: NodeId, nodes: &[NodeAnswer]) -> Option<String> {
    let led = groups(nodes).filter(|group| group.raft.leader == Some(id));
    let led: BTreeSet<String> = led.map(|group| group.group.clone()).collect();
    if led.is_empty() {
        return None;
    }
    let led = Vec::from_iter(led).join(", ");
    Some(format!("node {id} still leads {led}"))
}

/// The reason why a leaving node is still in the cluster.
fn kept_by(id: NodeId, nodes: &[NodeAnswer]) -> Option<String> {
    nodes.iter().find(|node| node.id == id)?;
    let others = nodes.iter().filter(|node| node.id != id);
    let kept = others
        .flat_map(NodeAnswer::groups)
        .filter(|group| is_member(id, group));
    let kept: BTreeSet<String> = kept.map(|group| group.group.clone()).collect();
    if kept.is_empty() {
        return Some(format!(
            "node {id} has no replicas any more; removing it from the list of members"
        ));
    }
    let kept = Vec::from_iter(kept).join(", ");
    Some(format!("node {id} still has replicas of {kept}"))
}

/// The shards that are not yet in their intended places.
fn unsettled(shards: &[ShardAnswer]) -> Option<String> {
    let moving = shards.iter().filter(|shard| !shard.settled);
    let moving: Vec<String> = moving.map(|shard| shard.shard.clone()).collect();
    (!moving.is_empty()).then(|| format!("still moving: {}", moving.join(", ")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::cli::recorded;

    #[test]
    fn a_node_has_joined_when_it_has_a_copy_of_everything() {
        let group = |of: &Value, applied: u64| json!([{ "group": "hel", "learners": of, "voters": {}, "applied_index": applied }]);
        let nodes = |up: bool, learners: &Value, applied: u64| {
            [
                recorded::node(json!({ "id": 1, "up": true, "groups": group(learners, 1000) })),
                recorded::node(json!({ "id": 2, "up": up, "groups": group(learners, applied) })),
            ]
        };
        let member = json!({ "2": "a" });
        let missing = |nodes: &[NodeAnswer]| missing_of(NodeId(2), nodes).unwrap_or_default();
        assert!(missing(&nodes(true, &member, 0)[..1]).contains("not a member yet"));
        assert!(missing(&nodes(false, &member, 1000)).contains("does not answer"));
        assert!(missing(&nodes(true, &json!({}), 1000)).contains("no replica of hel"));
        assert!(missing(&nodes(true, &member, 900)).contains("100 log entries behind"));
        assert_eq!(missing_of(NodeId(2), &nodes(true, &member, 999)), None);
    }

    #[test]
    fn a_command_comes_back_when_what_it_wants_is_so() {
        let group = |leader: u64, voters: &Value| json!([{ "group": "hel", "leader": leader, "voters": voters }]);
        let nodes = |leader: u64, voters: &Value| {
            [
                recorded::node(json!({ "id": 1, "groups": group(leader, voters) })),
                recorded::node(json!({ "id": 2, "groups": group(2, &json!({ "2": "b" })) })),
            ]
        };
        let both = nodes(2, &json!({ "1": "a", "2": "b" }));
        assert_eq!(
            led_by(NodeId(2), &both).as_deref(),
            Some("node 2 still leads hel")
        );
        assert_eq!(led_by(NodeId(3), &both), None);
        assert!(
            kept_by(NodeId(2), &both).is_some_and(|reason| reason.ends_with("replicas of hel"))
        );
        let left = nodes(1, &json!({ "1": "a" }));
        assert!(
            kept_by(NodeId(2), &left).is_some(),
            "it is in the list still"
        );
        assert_eq!(kept_by(NodeId(2), &left[..1]), None);
        let shards = |settled: bool| [recorded::shard(json!({ "settled": settled }))];
        assert_eq!(unsettled(&shards(true)), None);
        assert_eq!(
            unsettled(&shards(false)).as_deref(),
            Some("still moving: hel")
        );
    }

    #[test]
    fn a_node_that_no_longer_leaves_stays_for_a_reason() {
        let nodes = |leaving: [bool; 3]| {
            let node = |(id, leaving): (u64, bool)| {
                // Node 3 stands by, and takes the place of no other node.
                recorded::node(json!({ "id": id, "leaving": leaving, "standby": id == 3 }))
            };
            Vec::from_iter((1..).zip(leaving).map(node))
        };
        let reason = |leaving| stays(NodeId(1), &nodes(leaving)).unwrap_or_default();
        assert!(reason([false, true, false]).ends_with("the last one cannot leave"));
        assert!(reason([false, false, false]).contains("cluster undrain"));
        assert_eq!(stays(NodeId(1), &nodes([true, true, false])), None);
        assert_eq!(
            stays(NodeId(4), &nodes([false, true, false])),
            None,
            "it has left"
        );
    }

    #[test]
    fn a_node_is_given_by_its_number_or_is_the_called_one() {
        assert_eq!(member("4"), Ok(NodeArgument::Number(4)));
        assert_eq!(member("self"), Ok(NodeArgument::Called));
        assert!(member("node-4").is_err());
    }
}
