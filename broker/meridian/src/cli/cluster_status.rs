//! `meridian cluster status`: the nodes and the shards on one screen, with the problems first.

use meridian_api::find_problems;
use meridian_shard::META_GROUP;
use serde_json::{Value, json};

use super::CommandResult;
use super::api::{ApiArgs, display, list};
use super::cluster_load;
use super::terminal::{counted, printable};

pub(super) fn status(api: &ApiArgs) -> CommandResult {
    let config = api.get("/api/v1/config")?;
    let shards = list(&api.list("/api/v1/shards")?);
    if api.json {
        let nodes = list(&api.list("/api/v1/nodes")?);
        let (load, warnings) = (cluster_load::read(api)?, &config["warnings"]);
        let status =
            json!({ "nodes": nodes, "shards": shards, "load": load, "warnings": warnings });
        print_stdout!("{status}");
        return Ok(());
    }
    // These routes wait for nodes that do not answer, so they are called at the same time.
    let (nodes, reported, load) = std::thread::scope(|scope| {
        let reported = scope.spawn(|| api.get_unless("/api/v1/problems", 404));
        let load = scope.spawn(|| cluster_load::read(api));
        (api.list("/api/v1/nodes"), reported.join(), load.join())
    });
    let load = load.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    let nodes = list(&nodes?);
    let problems = match reported.unwrap_or_else(|panic| std::panic::resume_unwind(panic))? {
        Some(answer) => Vec::from_iter(list(&answer).iter().map(|one| display(&one["text"]))),
        // A node of release 56a3658 lacks the route. Only operators may read its sinks.
        None => {
            let sinks = api.get_unless("/api/v1/sinks", 403)?.unwrap_or_default();
            let found = find_problems(&nodes, &shards, &list(&sinks), &config);
            found.iter().map(|one| printable(&one.text)).collect()
        }
    };
    let up = nodes.iter().filter(|node| node["up"] == true).count();
    print_stdout!(
        "{}, {up} up; {}",
        counted(nodes.len(), "node"),
        counted(shards.len(), "shard")
    );
    for problem in problems {
        print_stdout!("! {problem}");
    }
    let (mut of_nodes, mut of_shards) = (
        node_table(&nodes, &shards),
        shard_table(&nodes, &shards, load.as_ref()),
    );
    if let Some(load) = &load {
        cluster_load::add_columns(load, &mut of_nodes, &mut of_shards);
    }
    print_stdout!("\n{}\n\n{}", aligned(&of_nodes), aligned(&of_shards));
    if let Some(load) = &load {
        print_stdout!("\n{}", cluster_load::advice(load));
    }
    Ok(())
}

fn node_table(nodes: &[Value], shards: &[Value]) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "node", "state", "leads", "lag", "clients", "zone", "address", "version", "copies",
        "replicas",
    ])];
    table.extend(nodes.iter().map(|node| {
        let leads = shards.iter().filter(|shard| shard["leader"] == node["id"]);
        vec![
            display(&node["id"]),
            state(node).to_owned(),
            leads.count().to_string(),
            lag(node, nodes).map_or("-".to_owned(), |lag| lag.to_string()),
            display(&node["connections"]),
            display(&node["zone"]),
            display(&node["address"]),
            display(&node["version"]),
            display(&node["copies"]),
            replicas_of(node),
        ]
    }));
    table
}

/// The number of replicas that a node uses, and of those that come and go: `7 (+2, -1)`.
fn replicas_of(node: &Value) -> String {
    let count = |key: &str| node[key].as_array().map_or(0, Vec::len);
    let in_use = display(&node["replicas"]);
    match (count("replicas_gaining"), count("replicas_dropping")) {
        (0, 0) => in_use,
        (gaining, dropping) => format!("{in_use} (+{gaining}, -{dropping})"),
    }
}

/// The shards, below the meta group.
fn shard_table(nodes: &[Value], shards: &[Value], load: Option<&Value>) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "shard", "leader", "voters", "learners", "applied", "devices", "sessions", "retained",
        "events", "placed",
    ])];
    let meta =
        groups(nodes).find(|group| group["group"] == META_GROUP && !group["leader"].is_null());
    table.extend(meta.map(|meta| {
        let mut row = vec![
            META_GROUP.to_owned(),
            display(&meta["leader"]),
            replicas(&meta["voters"]),
            replicas(&meta["learners"]),
            display(&meta["applied_index"]),
        ];
        row.resize(table[0].len(), "-".to_owned());
        row
    }));
    table.extend(shards.iter().map(|shard| {
        vec![
            display(&shard["shard"]),
            display(&shard["leader"]),
            replicas(&shard["voters"]),
            replicas(&shard["learners"]),
            display(&shard["applied_index"]),
            display(&shard["devices"]),
            display(&shard["sessions"]),
            display(&shard["retained"]),
            display(&shard["events_next"]),
            placed(shard, cluster_load::is_balanced(load, shard)).to_owned(),
        ]
    }));
    table
}

pub(super) fn text_row(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|&cell| cell.to_owned()).collect()
}

/// The number of voters or learners, and their ids: `3 (1,2,3)`.
fn replicas(members: &Value) -> String {
    let ids = members.as_object().into_iter().flatten();
    let ids: Vec<&str> = ids.map(|(id, _)| id.as_str()).collect();
    if ids.is_empty() {
        "0".to_owned()
    } else {
        format!("{} ({})", ids.len(), ids.join(","))
    }
}

/// Whether a shard was placed by hand, by its load or by rule.
fn placed(shard: &Value, is_balanced: bool) -> &'static str {
    let by_hand = !shard["placed_leader"].is_null()
        || shard["placed_voters"]
            .as_array()
            .is_some_and(|placed| !placed.is_empty());
    match (by_hand, is_balanced) {
        (true, _) => "by hand",
        (false, true) => "by load",
        (false, false) => "by rule",
    }
}

pub(super) fn state(node: &Value) -> &'static str {
    if node["not_ready"]["code"] == "removed" {
        return "removed";
    }
    match (&node["up"], &node["leaving"], &node["draining"]) {
        (Value::Bool(false), ..) => "DOWN",
        (_, Value::Bool(true), _) => "leaving",
        (.., Value::Bool(true)) => "draining",
        _ if node["standby"] == true => "standby",
        _ => "up",
    }
}

/// The groups of the cluster as the nodes report them, once for every node that does.
pub(super) fn groups(nodes: &[Value]) -> impl Iterator<Item = &Value> {
    nodes
        .iter()
        .filter_map(|node| node["groups"].as_array())
        .flatten()
}

/// Entries of all groups that other nodes have applied and this one has not.
pub(super) fn lag(node: &Value, nodes: &[Value]) -> Option<u64> {
    let applied = |node: &Value, group: &Value| {
        let mut groups = node["groups"].as_array()?.iter();
        groups.find(|found| found["group"] == group["group"])?["applied_index"].as_u64()
    };
    let groups = node["groups"].as_array()?.iter();
    let replicas = groups.filter(|group| group["has_replica"] != false);
    let behind = replicas.map(|group| {
        let most = nodes.iter().filter_map(|other| applied(other, group)).max();
        most.unwrap_or(0)
            .saturating_sub(group["applied_index"].as_u64().unwrap_or(0))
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

    #[test]
    fn the_cells_of_nodes_and_shards() {
        let group = |applied: u64| json!([{ "group": "hel", "applied_index": applied }]);
        let nodes = [
            json!({ "id": 1, "up": true, "groups": group(9) }),
            json!({ "id": 2, "up": false }),
            json!({ "id": 3, "up": true, "draining": true, "groups": group(4) }),
            json!({ "id": 4, "up": true, "standby": true }),
        ];
        let states = ["up", "DOWN", "draining", "standby"];
        assert_eq!(nodes.each_ref().map(state), states);
        assert_eq!(lag(&nodes[2], &nodes), Some(5));
        assert_eq!(lag(&nodes[1], &nodes), None);
        assert_eq!(placed(&json!({ "shard": "hel" }), false), "by rule");
        let members = ["1 (1)", "3 (1,2,7)", "0"];
        let given = [
            json!({"1": "a"}),
            json!({"1": "a", "2": "b", "7": "c"}),
            json!({}),
        ];
        assert_eq!(given.each_ref().map(replicas), members);
    }

    #[test]
    fn columns_stand_below_each_other() {
        let table = [text_row(&["a", "bb"]), text_row(&["ccc", "d"])];
        assert_eq!(aligned(&table), "a    bb\nccc  d");
    }
}
