//! The lines of one frame: problems first, then nodes, shards, sinks and slow clients.

use meridian_api::find_problems;
use serde_json::Value;

use super::reading::Reading;
use crate::cli::api::display;
use crate::cli::cluster_status::{aligned, lag, state, text_row};
use crate::cli::terminal::{counted, printable};

/// Slow clients in a frame.
const SLOW_SHOWN: usize = 5;

/// Returns the frame of `now`. The rates are those since `before`.
pub(super) fn frame(now: &Reading, before: Option<&Reading>) -> Vec<String> {
    let rates = Rates { now, before };
    let up = now.nodes.iter().filter(|node| node["up"] == true).count();
    let clients = now
        .nodes
        .iter()
        .filter_map(|node| node["connections"].as_u64());
    let mut lines = vec![format!(
        "{}, {up} up; {}; {} connected",
        counted(now.nodes.len(), "node"),
        counted(now.shards.len(), "shard"),
        counted(clients.sum::<u64>(), "client")
    )];
    let problems = find_problems(&now.nodes, &now.shards, &now.sinks, &Value::Null).into_iter();
    lines.extend(problems.map(|problem| format!("! {}", printable(&problem.text))));
    lines.push(String::new());
    lines.push(rates.of_this_node());
    let mut add = |table: Vec<Vec<String>>| {
        // A table without rows has only its heading.
        if table.len() > 1 {
            lines.push(String::new());
            lines.extend(aligned(&table).lines().map(str::to_owned));
        }
    };
    add(node_table(&rates));
    add(shard_table(&rates));
    add(sink_table(&rates));
    add(client_table(&now.slow));
    lines
}

fn node_table(rates: &Rates<'_>) -> Vec<Vec<String>> {
    let heading = text_row(&[
        "node",
        "state",
        "leads",
        "lag",
        "clients",
        "received/s",
        "sent/s",
        "free disk",
        "version",
    ]);
    let (nodes, shards) = (&rates.now.nodes, &rates.now.shards);
    let row = |node: &Value| {
        let leads = shards.iter().filter(|shard| shard["leader"] == node["id"]);
        let free = node["disk"]["free_bytes"].as_u64();
        let rate = |key| rates.of(|reading| &reading.nodes, "id", node, key);
        vec![
            display(&node["id"]),
            state(node).to_owned(),
            leads.count().to_string(),
            lag(node, nodes).map_or("-".to_owned(), |lag| lag.to_string()),
            display(&node["connections"]),
            rate("messages_received"),
            rate("messages_sent"),
            free.map_or("-".to_owned(), |free| format!("{} MB", free >> 20)),
            display(&node["version"]),
        ]
    };
    std::iter::once(heading)
        .chain(nodes.iter().map(row))
        .collect()
}

fn shard_table(rates: &Rates<'_>) -> Vec<Vec<String>> {
    let heading = text_row(&[
        "shard",
        "leader",
        "entries/s",
        "events/s",
        "devices",
        "sessions",
        "retained",
    ]);
    let row = |shard: &Value| {
        let rate = |key| rates.of(|reading| &reading.shards, "shard", shard, key);
        vec![
            display(&shard["shard"]),
            display(&shard["leader"]),
            rate("applied_index"),
            rate("events_next"),
            display(&shard["devices"]),
            display(&shard["sessions"]),
            display(&shard["retained"]),
        ]
    };
    std::iter::once(heading)
        .chain(rates.now.shards.iter().map(row))
        .collect()
}

/// The sinks of the asked node.
fn sink_table(rates: &Rates<'_>) -> Vec<Vec<String>> {
    let heading = text_row(&[
        "sink",
        "state",
        "written/s",
        "lag",
        "lag in s",
        "last error",
    ]);
    let row = |sink: &Value| {
        let seconds = sink["lag_seconds"].as_f64().unwrap_or_default();
        vec![
            display(&sink["name"]),
            display(&sink["state"]),
            rates.of(|reading| &reading.sinks, "name", sink, "written"),
            display(&sink["lag_events"]),
            format!("{seconds:.0}"),
            display(&sink["last_error"]),
        ]
    };
    std::iter::once(heading)
        .chain(rates.now.sinks.iter().map(row))
        .collect()
}

fn client_table(slow: &[Value]) -> Vec<Vec<String>> {
    let heading = text_row(&["slow client", "waiting", "dropped"]);
    let row = |client: &Value| {
        ["client_id", "waiting_messages", "dropped"]
            .map(|key| display(&client[key]))
            .to_vec()
    };
    std::iter::once(heading)
        .chain(slow.iter().take(SLOW_SHOWN).map(row))
        .collect()
}

/// Rates between two readings.
struct Rates<'a> {
    now: &'a Reading,
    before: Option<&'a Reading>,
}

impl Rates<'_> {
    /// The growth of a counter each second; `-` if it is not known.
    fn rate(&self, now: Option<f64>, before: Option<f64>) -> String {
        let growth = now.zip(before).map(|(now, before)| now - before);
        // After a restart, the counter begins anew.
        let growth = growth.filter(|growth| *growth >= 0.0);
        match (growth, self.before) {
            (Some(growth), Some(before)) => {
                let seconds = (self.now.at - before.at).as_secs_f64().max(0.001);
                format!("{:.0}", growth / seconds)
            }
            _ => "-".to_owned(),
        }
    }

    /// The rate of `counter` in an entry of a list. `key` names the entry.
    fn of(
        &self,
        list: fn(&Reading) -> &Vec<Value>,
        key: &str,
        entry: &Value,
        counter: &str,
    ) -> String {
        let earlier = self.before.and_then(|before| {
            let mut entries = list(before).iter();
            entries.find(|known| known[key] == entry[key])
        });
        let earlier = earlier.and_then(|earlier| earlier[counter].as_f64());
        self.rate(entry[counter].as_f64(), earlier)
    }

    /// Rates and times in the metrics of the asked node.
    fn of_this_node(&self) -> String {
        let sum = |reading: &Reading, name: &str| reading.metrics.get(name).copied();
        let rate = |name: &str| {
            let earlier = self.before.and_then(|before| sum(before, name));
            self.rate(sum(self.now, name), earlier)
        };
        let growth = |name: &str| Some(sum(self.now, name)? - sum(self.before?, name)?);
        let commits = growth("meridian_publish_commit_seconds_count").filter(|count| *count > 0.0);
        let commit = growth("meridian_publish_commit_seconds_sum").zip(commits);
        let commit = commit.map_or("-".to_owned(), |(seconds, count)| {
            format!("{:.1} ms", 1000.0 * seconds / count)
        });
        format!(
            "this node: {} positions/s, {} alerts/s, {} messages dropped/s, commit {commit}",
            rate("meridian_positions_total"),
            rate("meridian_alerts_total"),
            rate("meridian_messages_dropped_total"),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::{Duration, Instant};

    use serde_json::json;

    use super::*;

    fn reading(at: Instant, count: u64) -> Reading {
        Reading {
            at,
            nodes: vec![
                json!({ "id": 1, "up": true, "connections": 4, "messages_received": count }),
                json!({ "id": 2, "up": false }),
            ],
            shards: vec![json!({ "shard": "hel", "leader": 1, "applied_index": 2 * count })],
            sinks: Vec::new(),
            slow: vec![json!({ "client_id": "a\u{1b}[2J", "waiting_messages": 9, "dropped": 0 })],
            metrics: BTreeMap::from([("meridian_positions_total".to_owned(), count as f64)]),
        }
    }

    #[test]
    fn a_frame_has_problems_rates_and_slow_clients() {
        let begun = Instant::now();
        let (before, now) = (
            reading(begun, 100),
            reading(begun + Duration::from_secs(2), 120),
        );
        let frame = frame(&now, Some(&before)).join("\n");
        for part in [
            "2 nodes, 1 up; 1 shard; 4 clients connected",
            "! node 2 does not answer",
            "10 positions/s",
            "slow client",
            r"a\x1b[2J",
        ] {
            assert!(frame.contains(part), "{part} in {frame}");
        }
        let shard = frame.lines().find(|line| line.starts_with("hel"));
        let cells: Vec<&str> = shard.unwrap().split_whitespace().take(3).collect();
        assert_eq!(cells, ["hel", "1", "20"]);
        assert!(!frame.contains("last error"), "no table without rows");
    }
}
