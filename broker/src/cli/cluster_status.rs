//! `meridian cluster status`: the nodes and the shards on one screen, with the problems first.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::Outcome;
use super::api::{ApiArgs, display, list};
use super::terminal::{counted, printable};

/// Lag of a node that stands by, above which it is reported as a problem.
const STANDBY_LAG_MAX_S: f64 = 30.0;

pub(super) fn status(api: &ApiArgs) -> Outcome {
    let nodes = api.list("/api/v1/nodes")?;
    let shards = api.list("/api/v1/shards")?;
    let config = api.get("/api/v1/config")?;
    if api.json {
        print_stdout!(
            "{}",
            json!({ "nodes": nodes["data"], "shards": shards["data"], "warnings": config["warnings"] })
        );
        return Ok(());
    }
    let nodes = list(&nodes);
    let shards = list(&shards);
    let up = nodes.iter().filter(|node| node["up"] == true).count();
    print_stdout!(
        "{}, {up} up; {}",
        counted(nodes.len(), "node"),
        counted(shards.len(), "shard")
    );
    for problem in problems(&nodes, &shards) {
        print_stdout!("! {problem}");
    }
    for warning in config["warnings"].as_array().into_iter().flatten() {
        print_stdout!(
            "! the configuration of node {} is unsafe: {}: {}",
            display(&config["node"]["id"]),
            display(&warning["key"]),
            display(&warning["detail"])
        );
    }
    print_stdout!("\n{}", aligned(&node_table(&nodes, &shards)));
    print_stdout!("\n{}", aligned(&shard_table(&nodes, &shards)));
    Ok(())
}

fn node_table(nodes: &[Value], shards: &[Value]) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "node", "state", "leads", "lag", "clients", "zone", "address", "version",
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
        ]
    }));
    table
}

/// The shards, below the meta group.
fn shard_table(nodes: &[Value], shards: &[Value]) -> Vec<Vec<String>> {
    let mut table = vec![text_row(&[
        "shard", "leader", "voters", "learners", "applied", "devices", "sessions", "retained",
        "events", "placed",
    ])];
    let meta = groups(nodes).find(|group| group["group"] == "meta" && !group["leader"].is_null());
    table.extend(meta.map(|meta| {
        let mut row = vec![
            "meta".to_owned(),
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
            placed(shard).to_owned(),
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

/// Whether a shard was placed by hand or by rule.
fn placed(shard: &Value) -> &'static str {
    let by_hand = !shard["placed_leader"].is_null()
        || shard["placed_voters"]
            .as_array()
            .is_some_and(|placed| !placed.is_empty());
    if by_hand { "by hand" } else { "by rule" }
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
    let groups = node["groups"].as_array()?;
    let behind = groups.iter().map(|group| {
        let most = nodes.iter().filter_map(|other| applied(other, group)).max();
        most.unwrap_or(0)
            .saturating_sub(group["applied_index"].as_u64().unwrap_or(0))
    });
    Some(behind.sum())
}

fn is_down(nodes: &[Value], id: &Value) -> bool {
    (nodes.iter()).any(|node| node["id"] == *id && node["up"] == false)
}

/// The names of the groups in which half of the voters or more do not answer.
fn without_majority(nodes: &[Value], shards: &[Value]) -> Vec<String> {
    let lacks_majority = |group: &&Value| {
        let voters = group["voters"].as_object().into_iter().flatten();
        let ids = voters.filter_map(|(id, _)| id.parse::<u64>().ok());
        let are_down: Vec<bool> = ids.map(|id| is_down(nodes, &id.into())).collect();
        let down = are_down.iter().filter(|is_down| **is_down).count();
        down > 0 && 2 * down >= are_down.len()
    };
    let meta = groups(nodes).find(|group| group["group"] == "meta");
    let meta = meta.filter(lacks_majority).map(|_| "meta".to_owned());
    let shards = shards.iter().filter(lacks_majority);
    let shards = shards.map(|shard| display(&shard["shard"]));
    meta.into_iter().chain(shards).collect()
}

/// The loss of a majority. Nodes that run but keep the asked one out may still have theirs, so
/// they do not count as lost.
fn majority_problem(nodes: &[Value], shards: &[Value]) -> Option<String> {
    let runs = |node: &&Value| {
        let code = node["unreachable"]["code"].as_str();
        !matches!(code, None | Some("not_running" | "silent" | "starting"))
    };
    let others: Vec<Value> = nodes.iter().filter(|node| !runs(node)).cloned().collect();
    let names = without_majority(&others, shards);
    (!names.is_empty()).then(|| {
        format!(
            "no majority for {}: start the nodes that are down; no node can be removed or added until then. If they \
             are lost for good, see docs/operating/troubleshooting.md, \"No majority\"",
            names.join(", ")
        )
    })
}

/// The links that work in one direction only. Both ends report them, and a node that does not
/// answer or is not ready for this reason has its own line.
fn link_problems(nodes: &[Value]) -> Vec<String> {
    let has_line = |id: &Value| {
        let mut nodes = nodes.iter().filter(|node| node["id"] == *id);
        nodes.any(|node| {
            [&node["unreachable"], &node["not_ready"]]
                .iter()
                .any(|state| state["code"] == "one_way")
        })
    };
    let mut lines = BTreeMap::new();
    for node in nodes {
        let links = node["one_way"].as_array().into_iter().flatten();
        for link in links.filter(|link| !has_line(&link["to"])) {
            let line = format!(
                "{}: {}",
                display(&link["reason"]),
                display(&link["next_step"])
            );
            let ends = (link["from"].as_u64(), link["to"].as_u64());
            // Only the node that cannot connect knows the error.
            if link["from"] == node["id"] || !lines.contains_key(&ends) {
                lines.insert(ends, line);
            }
        }
    }
    lines.into_values().collect()
}

/// Why a node does not answer, and the next step. An operator should give up the node's data only
/// if they are lost: every other fault can be repaired without that.
fn unreachable(node: &Value, nodes: &[Value], shards: &[Value]) -> String {
    let id = &node["id"];
    let known = &node["unreachable"];
    let (reason, next_step) = match (known["reason"].as_str(), known["next_step"].as_str()) {
        (Some(reason), Some(next_step)) => {
            (format!(" ({})", printable(reason)), printable(next_step))
        }
        _ => (
            String::new(),
            "start it again, or repair the network between the nodes".to_owned(),
        ),
    };
    let may_be_lost = matches!(
        known["code"].as_str(),
        None | Some("not_running" | "silent" | "wrong_node")
    );
    // The removal of a node is an entry in each group.
    let has_majorities = without_majority(nodes, shards).is_empty();
    let replacement = if may_be_lost && has_majorities {
        format!(
            ". Only if its data are lost permanently, remove it with `meridian cluster evict {id}`, and start a new node"
        )
    } else {
        String::new()
    };
    // A node names the last leader that it knew until another one is elected.
    let is_led = |shard: &Value| !shard["leader"].is_null() && !is_down(nodes, &shard["leader"]);
    let is_served = has_majorities && !shards.is_empty() && shards.iter().all(is_led);
    let effect = if is_served {
        "; all shards are still available"
    } else {
        ""
    };
    format!("node {id} does not answer{reason}{effect}: {next_step}{replacement}")
}

/// One line for each state that a shard should not have, with the names of all such shards.
fn shard_problems(nodes: &[Value], shards: &[Value]) -> Vec<String> {
    let names = |is_so: &dyn Fn(&Value) -> bool| {
        let found = shards.iter().filter(|shard| is_so(shard));
        let names: Vec<String> = found.map(|shard| display(&shard["shard"])).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let mut problems = Vec::new();
    // The lines of the nodes have the reason if a majority is missing, or has other data.
    let explained = without_majority(nodes, shards);
    let is_forked = (nodes.iter()).any(|node| node["not_ready"]["code"] == "newest_data");
    let is_leaderless = |shard: &Value| {
        shard["leader"].is_null() && !is_forked && !explained.contains(&display(&shard["shard"]))
    };
    if let Some(names) = names(&is_leaderless) {
        problems.push(format!(
            "no leader for {names}: start nodes until a majority of the voters is up"
        ));
    }
    if let Some(names) = names(&|shard| shard["joint"] == true) {
        problems.push(format!("the voters of {names} are being changed"));
    }
    // By replicas and by the number of replicas that there should be.
    let mut few: BTreeMap<(usize, u64), Vec<String>> = BTreeMap::new();
    for shard in shards {
        if shard["under_replicated"] == true {
            let voters = shard["voters"].as_object().map_or(0, Map::len);
            let wanted = shard["replication"].as_u64().unwrap_or(0);
            let names = few.entry((voters, wanted)).or_default();
            names.push(display(&shard["shard"]));
        }
    }
    let stay = nodes.iter().filter(|node| node["leaving"] != true).count();
    for ((voters, wanted), names) in few {
        let of_names = if names.len() == shards.len() {
            String::new()
        } else {
            format!(" of {}", names.join(", "))
        };
        let next_step = if (stay as u64) < wanted {
            "add another node"
        } else {
            "the other nodes are still catching up"
        };
        problems.push(format!(
            "only {voters} of {wanted} replicas{of_names}: {next_step}"
        ));
    }
    problems
}

/// Disks that are slow or almost full.
fn disk_problems(nodes: &[Value]) -> Vec<String> {
    let mut problems = Vec::new();
    for node in nodes.iter().filter(|node| node["disk"]["slow"] == true) {
        problems.push(format!(
            "the disk of node {} is slow ({} ms per flush): it leads only shards that no other node can lead",
            node["id"],
            node["disk"]["flush_ms"].as_f64().unwrap_or(0.0).round()
        ));
    }
    for node in nodes {
        let disk = &node["disk"];
        let effect = match disk["level"].as_str() {
            Some("low") => "it leads only shards that no other node can lead",
            // Already reported above.
            Some("exhausted") if node["not_ready"]["code"] == "disk_full" => continue,
            Some("exhausted") => "its replicas have stopped, and it accepts no publications",
            _ => continue,
        };
        let megabytes = |key: &str| disk[key].as_u64().unwrap_or(0) >> 20;
        problems.push(format!(
            "node {} has {} MB of free disk space, but needs {}: {effect}; free space on the volume of its data directory",
            node["id"],
            megabytes("free_bytes"),
            megabytes("min_free_bytes")
        ));
    }
    problems
}

/// A node that stands by, and could not take over without a loss.
fn standby_problem(node: &Value) -> Option<String> {
    let lag_s = node["standby_lag_s"].as_f64();
    if lag_s.is_some_and(|lag_s| lag_s <= STANDBY_LAG_MAX_S) {
        return None;
    }
    let behind = match lag_s {
        Some(lag_s) => format!("is {} s behind the other region", lag_s.round()),
        None => "has not caught up with the other region".to_owned(),
    };
    Some(format!(
        "node {} stands by, but {behind}: repair the network between the regions; if the other region is lost, run \
         `meridian cluster promote` on this one",
        node["id"]
    ))
}

/// The effect on sinks if no node that stands by answers. Each node has its own line with the next
/// step.
fn sinks_problem(nodes: &[Value]) -> Option<String> {
    let standbys = nodes.iter().filter(|node| node["standby"] == true);
    let are_up: Vec<bool> = standbys.map(|node| node["up"] == true).collect();
    (!are_up.is_empty() && !are_up.contains(&true)).then(|| {
        "no node that stands by answers: sinks whose destination all nodes share wait until one of them does, or until \
         all of them are evicted"
            .to_owned()
    })
}

/// Differences between the settings of a node and those of the cluster.
fn settings_problems(node: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, what) in [
        ("regions_not_configured", "lacks regions of the cluster"),
        (
            "regions_only_configured",
            "has regions that the cluster lacks (`meridian region add`)",
        ),
        (
            "settings_differ",
            "differs from the settings of the cluster, which apply, in",
        ),
    ] {
        let regions = node[key].as_array().into_iter().flatten();
        let regions: Vec<String> = regions.map(display).collect();
        if !regions.is_empty() {
            problems.push(format!(
                "the configuration of node {} {what}: {}",
                node["id"],
                regions.join(", ")
            ));
        }
    }
    for part in node["settings_unusable"].as_array().into_iter().flatten() {
        problems.push(format!(
            "node {} cannot use a part of the cluster's settings: {}; if a newer release wrote it, upgrade the node",
            node["id"],
            display(part)
        ));
    }
    problems
}

/// The problems that an operator should see first.
pub(super) fn problems(nodes: &[Value], shards: &[Value]) -> Vec<String> {
    let mut problems = Vec::new();
    let down = nodes.iter().filter(|node| node["up"] == false);
    problems.extend(majority_problem(nodes, shards));
    problems.extend(down.map(|node| unreachable(node, nodes, shards)));
    problems.extend(link_problems(nodes));
    problems.extend(sinks_problem(nodes));
    for node in nodes {
        let not_ready = &node["not_ready"];
        if not_ready["code"] == "standby" {
            problems.extend(standby_problem(node));
        } else if !not_ready.is_null() {
            problems.push(format!(
                "node {} is not ready: {}; {}",
                node["id"],
                display(&not_ready["reason"]),
                display(&not_ready["next_step"])
            ));
        }
        for problem in node["problems"].as_array().into_iter().flatten() {
            problems.push(format!(
                "node {}: {}; {}",
                node["id"],
                display(&problem["reason"]),
                display(&problem["next_step"])
            ));
        }
        let certificates = node["certificates"].as_array().into_iter().flatten();
        let warnings = certificates.filter_map(|certificate| certificate["warning"].as_str());
        problems
            .extend(warnings.map(|warning| format!("node {}: {}", node["id"], printable(warning))));
    }
    problems.extend(shard_problems(nodes, shards));
    problems.extend(disk_problems(nodes));
    for node in nodes {
        problems.extend(settings_problems(node));
        let waiting: Vec<String> = node["waiting_for"]
            .as_array()
            .into_iter()
            .flatten()
            .map(display)
            .collect();
        let code = node["not_ready"]["code"].as_str();
        let is_explained = matches!(
            code,
            Some("no_leader" | "newest_data" | "refused" | "one_way")
        );
        if !waiting.is_empty() && !is_explained {
            problems.push(format!(
                "node {} is waiting for a majority of {}",
                node["id"],
                waiting.join(", ")
            ));
        }
    }
    problems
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
    fn cluster_status_lists_each_problem_with_its_remedy() {
        let group = |applied: u64| json!([{ "group": "hel", "applied_index": applied }]);
        let nodes = [
            json!({ "id": 1, "up": true, "groups": group(9), "waiting_for": ["hel"],
                "regions_not_configured": ["oulu"], "regions_only_configured": ["tku"],
                "settings_differ": ["geo.input"], "settings_unusable": ["a/{region}/{device}: x: unknown field"] }),
            json!({ "id": 2, "up": false }),
            json!({
                "id": 3, "up": true, "draining": true, "groups": group(4),
                "disk": {
                    "level": "low", "free_bytes": 90 << 20, "min_free_bytes": 512 << 20, "slow": true, "flush_ms": 499.7,
                },
            }),
        ];
        let few = |name: &str, leader: Value| {
            json!({
                "shard": name, "leader": leader, "voters": { "1": "a" }, "under_replicated": true, "replication": 5
            })
        };
        let shards = [few("hel", json!(null)), few("osl", json!(1))];
        let text = problems(&nodes, &shards).join("\n");
        for part in [
            "node 2 does not answer",
            "evict",
            "no leader for hel: start nodes",
            "only 1 of 5 replicas: add another node",
            "node 1 is waiting",
            "node 3 is slow (500 ms per flush)",
            "node 3 has 90 MB of free disk space, but needs 512",
            "node 1 lacks regions of the cluster: oulu",
            "region add`): tku",
            "node 1 differs from the settings of the cluster, which apply, in: geo.input",
            "node 1 cannot use a part of the cluster's settings: a/{region}/{device}: x: unknown field",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert_eq!(nodes.each_ref().map(state), ["up", "DOWN", "draining"]);
        assert_eq!(lag(&nodes[2], &nodes), Some(5));
        assert_eq!(lag(&nodes[1], &nodes), None);
        let about_replicas = text.lines().filter(|line| line.contains("replicas"));
        assert_eq!(about_replicas.count(), 1, "{text}");
        assert_eq!(placed(&shards[0]), "by rule");
        let members = ["1 (1)", "3 (1,2,7)", "0"];
        let given = [
            json!({"1": "a"}),
            json!({"1": "a", "2": "b", "7": "c"}),
            json!({}),
        ];
        assert_eq!(given.each_ref().map(replicas), members);
        let nothing = problems(&nodes[..0], &[]);
        assert!(nothing.is_empty());
    }

    #[test]
    fn a_node_that_a_certificate_or_a_configuration_keeps_out_is_not_to_be_evicted() {
        let node = |code: &str| {
            json!({ "id": 2, "up": false, "unreachable": {
                "code": code, "reason": "in the words of TLS", "next_step": "replace the file" } })
        };
        for code in [
            "certificate_expired",
            "own_certificate_expired",
            "refused",
            "starting",
        ] {
            let text = problems(&[node(code)], &[]).join("\n");
            let expected = "node 2 does not answer (in the words of TLS): replace the file";
            assert_eq!(text, expected);
        }
        let text = problems(&[node("not_running")], &[]).join("\n");
        assert!(
            text.contains("Only if its data are lost permanently"),
            "{text}"
        );
    }

    #[test]
    fn the_reason_why_a_node_is_not_ready_and_its_warnings_are_said_once() {
        let node = json!({
            "id": 3, "up": true, "waiting_for": ["hel"],
            "not_ready": { "code": "no_leader", "reason": "no leader: hel", "next_step": "start the nodes" },
            "certificates": [{ "warning": null }, { "warning": "c.pem expires in 3 days" }],
        });
        assert_eq!(
            problems(&[node], &[]),
            [
                "node 3 is not ready: no leader: hel; start the nodes",
                "node 3: c.pem expires in 3 days",
            ]
        );
    }

    #[test]
    fn shards_are_available_and_nodes_can_be_evicted_only_with_a_majority() {
        let voters = json!({ "1": "a", "2": "b", "3": "c" });
        let shards = [json!({ "shard": "hel", "leader": 1, "voters": voters })];
        let text = |codes: [Option<&str>; 2]| {
            let other = |(id, code): (u64, Option<&str>)| json!({ "id": id, "up": code.is_none(), "unreachable": { "code": code } });
            let mut nodes = vec![json!({ "id": 1, "up": true })];
            nodes.extend((2..).zip(codes).map(other));
            problems(&nodes, &shards).join("\n")
        };
        for (codes, expected) in [
            ([Some("silent"), None], [true, true, false]),
            ([Some("silent"), Some("not_running")], [false, false, true]),
            ([Some("refused"), Some("refused")], [false, false, false]),
        ] {
            let text = text(codes);
            let parts = ["still available", "evict", "no majority for hel"];
            assert_eq!(parts.map(|part| text.contains(part)), expected, "{text}");
        }
    }

    #[test]
    fn a_node_that_stands_by_is_a_problem_only_if_it_is_far_behind() {
        let node = |lag_s: Value| {
            let not_ready =
                json!({ "code": "standby", "reason": "standby", "next_step": "promote" });
            json!({ "id": 4, "up": true, "standby": true, "standby_lag_s": lag_s, "not_ready": not_ready })
        };
        assert_eq!(state(&node(json!(0.3))), "standby");
        assert!(problems(&[node(json!(0.3))], &[]).is_empty());
        for (lag_s, expected) in [
            (json!(61.2), "is 61 s behind"),
            (json!(null), "has not caught up"),
        ] {
            let text = problems(&[node(lag_s)], &[]).join("\n");
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn sinks_wait_if_no_node_that_stands_by_answers() {
        let node =
            |id: u64, standby: bool, up: bool| json!({ "id": id, "standby": standby, "up": up });
        let serves = node(1, false, true);
        let has_sinks_problem = |nodes: &[Value]| problems(nodes, &[]).join("\n").contains("sinks");
        assert!(has_sinks_problem(&[serves.clone(), node(4, true, false)]));
        assert!(!has_sinks_problem(&[
            serves.clone(),
            node(4, true, false),
            node(5, true, true)
        ]));
        assert!(!has_sinks_problem(&[serves, node(2, false, false)]));
    }

    #[test]
    fn columns_stand_below_each_other() {
        let table = [text_row(&["a", "bb"]), text_row(&["ccc", "d"])];
        assert_eq!(aligned(&table), "a    bb\nccc  d");
    }
}
