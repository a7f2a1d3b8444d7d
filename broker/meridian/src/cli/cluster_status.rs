//! `meridian cluster status`: the nodes and the shards on one screen, with the problems first.

use std::collections::BTreeMap;
use std::panic::resume_unwind;

use meridian_api::answers::{NodeAnswer, ShardAnswer};
use meridian_cluster::{GroupReport, ReplicaReport};
use meridian_proto::NodeId;
use meridian_shard::META_GROUP;
use serde::Deserialize;
use serde_json::{Value, json};

use super::CommandResult;
use super::answers::read;
use super::api::ApiArgs;
use super::cluster_load::ShownLoad;
use super::table::cells;
use super::terminal::{counted, printable};

const LOAD_PATH: &str = "/api/v1/cluster/load";

/// The code is read as text, because a newer node may know more kinds of problems.
#[derive(Deserialize)]
struct ShownProblem {
    code: String,
    text: String,
    values: ShownValues,
}

#[derive(Deserialize)]
struct ShownValues {
    names: Vec<String>,
}

impl ShownProblem {
    /// Whether a file only lags behind `region add` or `cluster copies`, which has no effect.
    fn is_note(&self) -> bool {
        self.code == "regions_missing"
            || self.code == "settings_differ" && self.values.names == ["node.copies"]
    }
}

/// Says so if one of `nodes` votes already, but still copies days of the history.
pub(super) fn copying_days<'a>(nodes: impl IntoIterator<Item = &'a NodeAnswer>) -> Option<String> {
    nodes.into_iter().find_map(|node| {
        let mut problems = node.report.as_ref()?.problems.iter();
        let copying = problems.find(|problem| problem.code == "history_incomplete")?;
        Some(format!("node {}: {}", node.id, copying.reason))
    })
}

/// The groups without a majority, and the problem in words.
pub(super) fn lost_majority(api: &ApiArgs) -> Result<Option<(Vec<String>, String)>, String> {
    let mut problems = api.all::<ShownProblem>("/api/v1/problems")?.into_iter();
    let lost = problems.find(|problem| problem.code == "no_majority");
    Ok(lost.map(|problem| (problem.values.names, problem.text)))
}

/// The warnings of the configuration, which only operators and admins get.
#[derive(Deserialize)]
struct ShownWarnings {
    warnings: Option<Value>,
}

fn print_json(api: &ApiArgs) -> CommandResult {
    let ShownWarnings { warnings } = read(&api.get("/api/v1/config")?)?;
    let shards: Vec<Value> = api.all("/api/v1/shards")?;
    let nodes: Vec<Value> = api.all("/api/v1/nodes")?;
    let load = api.get(LOAD_PATH)?;
    let status = json!({ "nodes": nodes, "shards": shards, "load": load, "warnings": warnings });
    print_stdout!("{status}");
    Ok(())
}

pub(super) fn status(api: &ApiArgs) -> CommandResult {
    if api.json {
        return print_json(api);
    }
    let shards = api.shards()?;
    // These routes wait for nodes that do not answer, so they are called at the same time.
    let (nodes, problems, load) = std::thread::scope(|scope| {
        let problems = scope.spawn(|| api.all::<ShownProblem>("/api/v1/problems"));
        let load = scope.spawn(|| api.get(LOAD_PATH));
        (api.nodes(), problems.join(), load.join())
    });
    let load: ShownLoad = read(&load.unwrap_or_else(|panic| resume_unwind(panic))?)?;
    let nodes = nodes?;
    let problems = problems.unwrap_or_else(|panic| resume_unwind(panic))?;
    let up = nodes.iter().filter(|node| node.up).count();
    print_stdout!(
        "{}, {up} up; {}",
        counted(nodes.len(), "node"),
        counted(shards.len(), "shard")
    );
    for problem in problems {
        let mark = if problem.is_note() { "note:" } else { "!" };
        print_stdout!("{mark} {}", printable(&problem.text));
    }
    print_stdout!("\n{}", aligned(&node_table(&nodes, &shards, &load)));
    print_stdout!("\n{}", aligned(&shard_table(&nodes, &shards, &load)));
    print_stdout!("\n{}", load.advice());
    Ok(())
}

fn node_table(nodes: &[NodeAnswer], shards: &[ShardAnswer], load: &ShownLoad) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "node", "state", "leads", "lag", "clients", "zone", "address", "version", "copies",
        "replicas", "work",
    ])];
    table.extend(nodes.iter().map(|node| {
        let report = node.report.as_ref();
        Vec::from(cells![
            node.id,
            state(node),
            leads(node, shards),
            lag(node, nodes),
            report.map(|report| report.connections),
            node.zone,
            node.address,
            report.map(|report| &report.version),
            node.copies,
            report.map(|report| replicas_of(&report.replicas)),
            load.work(node.id)
        ])
    }));
    table
}

/// The number of shards that a node leads.
pub(super) fn leads(node: &NodeAnswer, shards: &[ShardAnswer]) -> usize {
    let leaders = shards.iter().filter_map(|shard| shard.raft.leader);
    leaders.filter(|leader| *leader == node.id).count()
}

/// The number of replicas that a node uses, and of those that come and go: `7 (+2, -1)`.
fn replicas_of(node: &ReplicaReport) -> String {
    let in_use = node.replicas;
    match (node.replicas_gaining.len(), node.replicas_dropping.len()) {
        (0, 0) => in_use.to_string(),
        (gaining, dropping) => format!("{in_use} (+{gaining}, -{dropping})"),
    }
}

/// The shards, below the meta group.
fn shard_table(nodes: &[NodeAnswer], shards: &[ShardAnswer], load: &ShownLoad) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "shard", "leader", "voters", "learners", "applied", "devices", "sessions", "retained",
        "events", "placed", "fixes/s",
    ])];
    let meta = groups(nodes).find(|group| group.group == META_GROUP && group.raft.leader.is_some());
    table.extend(meta.map(|meta| {
        let mut row = Vec::from(cells![
            META_GROUP,
            meta.raft.leader,
            replicas(&meta.raft.voters),
            replicas(&meta.raft.learners),
            meta.raft.applied_index
        ]);
        row.resize(table[0].len(), "-".to_owned());
        row
    }));
    table.extend(shards.iter().map(|shard| {
        Vec::from(cells![
            shard.shard,
            shard.raft.leader,
            replicas(&shard.raft.voters),
            replicas(&shard.raft.learners),
            shard.raft.applied_index,
            shard.devices,
            shard.sessions,
            shard.retained,
            shard.events_next,
            placed(shard, load.is_balanced(&shard.shard)),
            load.fix_rate(&shard.shard)
        ])
    }));
    table
}

pub(super) fn text_row(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|&cell| cell.to_owned()).collect()
}

/// The number of voters or learners, and their ids: `3 (1,2,3)`.
fn replicas(members: &BTreeMap<NodeId, String>) -> String {
    let ids: Vec<String> = members.keys().map(NodeId::to_string).collect();
    if ids.is_empty() {
        "0".to_owned()
    } else {
        format!("{} ({})", ids.len(), ids.join(","))
    }
}

/// Whether a shard was placed by hand, by its load or by rule.
fn placed(shard: &ShardAnswer, is_balanced: bool) -> &'static str {
    let by_hand = shard.placed_leader.is_some() || !shard.placed_voters.is_empty();
    match (by_hand, is_balanced) {
        (true, _) => "by hand",
        (false, true) => "by load",
        (false, false) => "by rule",
    }
}

pub(super) fn state(node: &NodeAnswer) -> &'static str {
    if node.not_ready_code() == Some("removed") {
        return "removed";
    }
    match node {
        NodeAnswer { up: false, .. } => "DOWN",
        NodeAnswer { leaving: true, .. } => "leaving",
        NodeAnswer { draining: true, .. } => "draining",
        NodeAnswer { standby: true, .. } => "standby",
        _ => "up",
    }
}

/// The groups of the cluster as the nodes report them, once for every node that does.
pub(super) fn groups(nodes: &[NodeAnswer]) -> impl Iterator<Item = &GroupReport> {
    nodes.iter().flat_map(NodeAnswer::groups)
}

/// Entries of all groups that other nodes have applied and this one has not.
pub(super) fn lag(node: &NodeAnswer, nodes: &[NodeAnswer]) -> Option<u64> {
    let own = node.report.as_ref()?.groups.iter();
    let behind = own.filter(|group| group.has_replica).map(|group| {
        let same = groups(nodes).filter(|other| other.group == group.group);
        let most = same.map(|other| other.raft.applied_index).max();
        most.unwrap_or(0).saturating_sub(group.raft.applied_index)
    });
    Some(behind.sum())
}

/// Aligns the columns, with two blanks between them.
pub(super) fn aligned(table: &[Vec<String>]) -> String {
    let columns = table.first().map_or(0, Vec::len);
    let widths: Vec<usize> = (0..columns)
        .map(|at| {
            table
                .iter()
                .map(|row| row[at].chars().count())
                .max()
                .unwrap_or(0)
        })
        .collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    };
    table.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::recorded;

    #[test]
    fn the_cells_of_nodes_and_shards() {
        let group = |applied: u64| json!([{ "group": "hel", "applied_index": applied }]);
        let nodes = [
            recorded::node(json!({ "id": 1, "up": true, "groups": group(9) })),
            recorded::node(json!({ "id": 2, "up": false })),
            recorded::node(json!({ "id": 3, "up": true, "draining": true, "groups": group(4) })),
            recorded::node(json!({ "id": 4, "up": true, "standby": true, "groups": [] })),
        ];
        let states = ["up", "DOWN", "draining", "standby"];
        assert_eq!(nodes.each_ref().map(state), states);
        assert_eq!(lag(&nodes[2], &nodes), Some(5));
        assert_eq!(lag(&nodes[1], &nodes), None);
        assert_eq!(placed(&recorded::shard(json!({})), false), "by rule");
        let members = ["1 (1)", "3 (1,2,7)", "0"];
        let given = [
            json!({"1": "a"}),
            json!({"1": "a", "2": "b", "7": "c"}),
            json!({}),
        ];
        assert_eq!(
            given.map(|ids| replicas(&serde_json::from_value(ids).unwrap())),
            members
        );
    }

    #[test]
    fn columns_stand_below_each_other() {
        let table = [text_row(&["a", "bb"]), text_row(&["ccc", "d"])];
        assert_eq!(aligned(&table), "a    bb\nccc  d");
    }
}
