//! Problems of the Raft groups, and the effect on them of a node that does not answer.

use std::collections::BTreeMap;

use meridian_cluster::RaftReport;
use meridian_cluster::copies::{Copies, is_session_shard};
use meridian_proto::NodeId;
use meridian_shard::META_GROUP;

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code};
use crate::operate::ShardAnswer;
use crate::operate::node_answer::NodeAnswer;

fn is_down(node: &NodeAnswer) -> bool {
    !node.up
}

fn lacks_room(node: &NodeAnswer) -> bool {
    let mut problems = node.report.iter().flat_map(|report| &report.problems);
    problems.any(|problem| problem.code == "no_room_for_replica")
}

/// The names of the groups in which half of the voters or more are lost.
fn without_majority<'a>(
    nodes: &[NodeAnswer],
    shards: &'a [ShardAnswer],
    is_lost: fn(&NodeAnswer) -> bool,
) -> Vec<&'a str> {
    let lacks_majority = |group: &RaftReport| {
        let voters = nodes
            .iter()
            .filter(|node| group.voters.contains_key(&node.id));
        let lost = voters.filter(|node| is_lost(node)).count();
        lost > 0 && 2 * lost >= group.voters.len()
    };
    let mut groups = nodes.iter().flat_map(NodeAnswer::groups);
    let meta = groups.find(|group| group.group == META_GROUP);
    let meta = meta
        .filter(|meta| lacks_majority(&meta.raft))
        .map(|_| META_GROUP);
    let shards = shards.iter().filter(|shard| {
        // The called node may have no replica, and no report on the shard since its start.
        let groups = nodes.iter().flat_map(NodeAnswer::groups);
        let views = groups.filter(|group| group.group == shard.shard);
        let views = views.map(|group| &group.raft).chain([&shard.raft]);
        let known = views.filter(|view| !view.voters.is_empty());
        match known.max_by_key(|view| view.last_index) {
            Some(newest) => lacks_majority(newest),
            None => nodes.iter().any(is_lost),
        }
    });
    let shards = shards.map(|shard| shard.shard.as_str());
    meta.into_iter().chain(shards).collect()
}

/// The loss of a majority. Nodes that run but keep the asked one out may still have theirs, so
/// they do not count as lost. A node at whose address another one answers does.
pub(super) fn no_majority(nodes: &[NodeAnswer], shards: &[ShardAnswer]) -> Option<ClusterProblem> {
    let names = without_majority(nodes, shards, |node| {
        let code = node.unreachable_code();
        !node.up
            && matches!(
                code,
                None | Some("not_running" | "silent" | "starting" | "wrong_node")
            )
    });
    let way_on = match names[..] {
        // The other nodes may serve without this one, so the page has a check before the command.
        [META_GROUP, ..] => "continue with a node that stores all shards, or a backup".to_owned(),
        [shard] => format!("run `meridian shard recover {shard}`"),
        _ => "run `meridian shard recover SHARD` for each of these shards".to_owned(),
    };
    let line = format!(
        "no majority for {}: start the nodes that are down; no node can be removed until then. If \
         their data are lost for good, {way_on} (docs/operating/troubleshooting.md, \"No \
         majority\")",
        names.join(", ")
    );
    (!names.is_empty()).then(|| Code::NoMajority.is(Stopped, line).named(names))
}

/// Why a node does not answer, and the next step. An operator should give up the node's data only
/// if they are lost: every other fault can be repaired without that.
pub(super) fn node_down(
    node: &NodeAnswer,
    nodes: &[NodeAnswer],
    shards: &[ShardAnswer],
) -> ClusterProblem {
    let (id, known) = (node.id, node.unreachable.as_ref());
    let reason = known.map_or(String::new(), |known| format!(" ({})", known.reason));
    let next_step = known.map_or(
        "start it again, or repair the network between the nodes",
        |known| &known.next_step,
    );
    let is_successor = |other: &&NodeAnswer| other.up && other.address == node.address;
    if let Some(successor) = nodes.iter().find(is_successor).filter(|_| node.leaving) {
        let reason = format!("node {} has taken its place without its data", successor.id);
        let next_step = "it is removed as soon as each shard has a majority and has replaced it";
        let line = format!("node {id} does not answer ({reason}): {next_step}");
        let mut problem = Code::NodeDown.is(Risk, line).of(id);
        problem.values.can_evict = Some(false);
        return problem.explained(&reason, next_step);
    }
    // The removal of a node is an entry in each group.
    let has_majorities = without_majority(nodes, shards, is_down).is_empty();
    // A node names the last leader that it knew until another one is elected.
    let is_silent = |id: NodeId| nodes.iter().any(|node| node.id == id && !node.up);
    let is_led = |shard: &ShardAnswer| shard.raft.leader.is_some_and(|id| !is_silent(id));
    let (severity, effect) = if has_majorities && !shards.is_empty() && shards.iter().all(is_led) {
        (Risk, "; all shards are still available")
    } else {
        (Stopped, "")
    };
    let mut line = format!("node {id} does not answer{reason}{effect}: {next_step}");
    let code = node.unreachable_code();
    let may_be_lost = matches!(code, None | Some("not_running" | "silent" | "wrong_node"));
    if may_be_lost && has_majorities {
        line += &format!(
            ". Only if its data are lost permanently, remove it with `meridian cluster evict \
             {id}`, and start a new node"
        );
    }
    let mut problem = Code::NodeDown.is(severity, line).of(id);
    problem.values.can_evict = Some(may_be_lost && has_majorities);
    match known {
        Some(known) => problem.explained(&known.reason, &known.next_step),
        None => problem,
    }
}

/// One problem for each state that a shard should not have, with the names of all such shards.
pub(super) fn of_shards(nodes: &[NodeAnswer], shards: &[ShardAnswer]) -> Vec<ClusterProblem> {
    let names = |is_so: &dyn Fn(&ShardAnswer) -> bool| {
        let found = shards.iter().filter(|shard| is_so(shard));
        let names: Vec<&str> = found.map(|shard| shard.shard.as_str()).collect();
        (!names.is_empty()).then(|| (names.join(", "), names))
    };
    let mut found = Vec::new();
    // The problems of the nodes have the reason if a majority is missing, or has other data.
    let explained = without_majority(nodes, shards, is_down);
    let is_forked = (nodes.iter()).any(|node| node.not_ready_code() == Some("newest_data"));
    let is_leaderless = |shard: &ShardAnswer| {
        shard.raft.leader.is_none() && !is_forked && !explained.contains(&shard.shard.as_str())
    };
    if let Some((list, names)) = names(&is_leaderless) {
        let line =
            format!("no leader for {list}: start nodes until a majority of the voters is up");
        found.push(Code::NoLeader.is(Stopped, line).named(names));
    }
    if let Some((list, names)) = names(&|shard| shard.raft.joint) {
        let line = format!("the voters of {list} are being changed");
        found.push(Code::VotersChanging.is(Notice, line).named(names));
    }
    // By replicas and by the number of replicas that there should be.
    let mut few: BTreeMap<(u64, u64), Vec<&str>> = BTreeMap::new();
    for shard in shards {
        if shard.under_replicated {
            let voters = shard.raft.voters.len() as u64;
            let wanted = shard.replication as u64;
            let names = few.entry((voters, wanted)).or_default();
            names.push(shard.shard.as_str());
        }
    }
    let staying = || nodes.iter().filter(|node| !node.leaving);
    let storing = staying().filter(|node| node.copies != Copies::Sessions);
    let (stay, store) = (staying().count(), storing.count());
    for ((voters, wanted), names) in few {
        let of_names = if names.len() == shards.len() {
            String::new()
        } else {
            format!(" of {}", names.join(", "))
        };
        let (code, next_step) = if (stay as u64) < wanted {
            (Code::TooFewNodes, "add another node")
        } else if (store as u64) < wanted && !names.iter().all(|name| is_session_shard(name)) {
            let next_step = "add another node, or let one store its share with `meridian cluster copies NODE share`";
            (Code::TooFewNodes, next_step)
        } else if nodes.iter().any(lacks_room) {
            (
                Code::TooFewNodes,
                "add another node, or give the present ones more room",
            )
        } else if staying().any(is_down) {
            let next_step = "the other nodes are still catching up, or are down: start each node \
                             that is down, or remove it if it is lost";
            (Code::ReplicasCatchingUp, next_step)
        } else {
            let next_step = "the other nodes are still catching up";
            (Code::ReplicasCatchingUp, next_step)
        };
        let line = format!("only {voters} of {wanted} replicas{of_names}: {next_step}");
        let problem = code.is(Risk, line).named(names);
        found.push(problem.counting(voters, Some(wanted)));
    }
    found
}
