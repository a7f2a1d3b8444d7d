//! Problems of the Raft groups, and the effect on them of a node that does not answer.

use std::collections::BTreeMap;

use meridian_cluster::copies::is_session_shard;
use meridian_shard::META_GROUP;
use serde_json::{Map, Value};

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code, items, text};

fn is_down(nodes: &[Value], id: &Value) -> bool {
    (nodes.iter()).any(|node| node["id"] == *id && node["up"] == false)
}

/// The names of the groups in which half of the voters or more do not answer.
fn without_majority<'a>(nodes: &[Value], shards: &'a [Value]) -> Vec<&'a str> {
    let lacks_majority = |group: &&Value| {
        let voters = group["voters"].as_object().into_iter().flatten();
        let ids = voters.filter_map(|(id, _)| id.parse::<u64>().ok());
        let are_down: Vec<bool> = ids.map(|id| is_down(nodes, &id.into())).collect();
        let down = are_down.iter().filter(|is_down| **is_down).count();
        down > 0 && 2 * down >= are_down.len()
    };
    let mut groups = nodes.iter().flat_map(|node| items(&node["groups"]));
    let meta = groups.find(|group| group["group"] == META_GROUP);
    let meta = meta.filter(lacks_majority).map(|_| META_GROUP);
    let shards = shards.iter().filter(lacks_majority);
    let shards = shards.map(|shard| text(&shard["shard"]));
    meta.into_iter().chain(shards).collect()
}

/// The loss of a majority. Nodes that run but keep the asked one out may still have theirs, so
/// they do not count as lost.
pub(super) fn no_majority(nodes: &[Value], shards: &[Value]) -> Option<ClusterProblem> {
    let runs = |node: &&Value| {
        let code = node["unreachable"]["code"].as_str();
        !matches!(code, None | Some("not_running" | "silent" | "starting"))
    };
    let others: Vec<Value> = nodes.iter().filter(|node| !runs(node)).cloned().collect();
    let names = without_majority(&others, shards);
    let line = format!(
        "no majority for {}: start the nodes that are down; no node can be removed or added until \
         then. If they are lost for good, see docs/operating/troubleshooting.md, \"No majority\"",
        names.join(", ")
    );
    (!names.is_empty()).then(|| Code::NoMajority.is(Stopped, line).named(names))
}

/// Why a node does not answer, and the next step. An operator should give up the node's data only
/// if they are lost: every other fault can be repaired without that.
pub(super) fn node_down(node: &Value, nodes: &[Value], shards: &[Value]) -> ClusterProblem {
    let (id, known) = (&node["id"], &node["unreachable"]);
    let reason = (known["reason"].as_str()).map_or(String::new(), |reason| format!(" ({reason})"));
    let next_step = (known["next_step"].as_str())
        .unwrap_or("start it again, or repair the network between the nodes");
    // The removal of a node is an entry in each group.
    let has_majorities = without_majority(nodes, shards).is_empty();
    // A node names the last leader that it knew until another one is elected.
    let is_led = |shard: &Value| !shard["leader"].is_null() && !is_down(nodes, &shard["leader"]);
    let (severity, effect) = if has_majorities && !shards.is_empty() && shards.iter().all(is_led) {
        (Risk, "; all shards are still available")
    } else {
        (Stopped, "")
    };
    let mut line = format!("node {id} does not answer{reason}{effect}: {next_step}");
    let code = known["code"].as_str();
    let may_be_lost = matches!(code, None | Some("not_running" | "silent" | "wrong_node"));
    if may_be_lost && has_majorities {
        line += &format!(
            ". Only if its data are lost permanently, remove it with `meridian cluster evict \
             {id}`, and start a new node"
        );
    }
    let mut problem = Code::NodeDown.is(severity, line).of(node);
    problem.values.can_evict = Some(may_be_lost && has_majorities);
    problem.explained(&known["reason"], &known["next_step"])
}

/// One problem for each state that a shard should not have, with the names of all such shards.
pub(super) fn of_shards(nodes: &[Value], shards: &[Value]) -> Vec<ClusterProblem> {
    let names = |is_so: &dyn Fn(&Value) -> bool| {
        let found = shards.iter().filter(|shard| is_so(shard));
        let names: Vec<&str> = found.map(|shard| text(&shard["shard"])).collect();
        (!names.is_empty()).then(|| (names.join(", "), names))
    };
    let mut found = Vec::new();
    // The problems of the nodes have the reason if a majority is missing, or has other data.
    let explained = without_majority(nodes, shards);
    let is_forked = (nodes.iter()).any(|node| node["not_ready"]["code"] == "newest_data");
    let is_leaderless = |shard: &Value| {
        shard["leader"].is_null() && !is_forked && !explained.contains(&text(&shard["shard"]))
    };
    if let Some((list, names)) = names(&is_leaderless) {
        let line =
            format!("no leader for {list}: start nodes until a majority of the voters is up");
        found.push(Code::NoLeader.is(Stopped, line).named(names));
    }
    if let Some((list, names)) = names(&|shard| shard["joint"] == true) {
        let line = format!("the voters of {list} are being changed");
        found.push(Code::VotersChanging.is(Notice, line).named(names));
    }
    // By replicas and by the number of replicas that there should be.
    let mut few: BTreeMap<(u64, u64), Vec<&str>> = BTreeMap::new();
    for shard in shards {
        if shard["under_replicated"] == true {
            let voters = shard["voters"].as_object().map_or(0, Map::len) as u64;
            let wanted = shard["replication"].as_u64().unwrap_or(0);
            let names = few.entry((voters, wanted)).or_default();
            names.push(text(&shard["shard"]));
        }
    }
    let staying = || nodes.iter().filter(|node| node["leaving"] != true);
    let storing = staying().filter(|node| node["copies"] != "sessions");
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
