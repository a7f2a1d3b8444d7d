//! The lines of one frame: problems first, then nodes, shards, sinks and slow clients.

use meridian_api::answers::{ClientAnswer, NodeAnswer, ShardAnswer};
use meridian_api::{SinkCondition, find_problems};
use meridian_cluster::NodeReport;

use super::reading::Reading;
use crate::cli::cluster_status::{aligned, lag, leads, state, text_row};
use crate::cli::table::cells;
use crate::cli::terminal::{counted, printable};

/// Slow clients in a frame.
const SLOW_SHOWN: usize = 5;

/// Returns the frame of `now`. The rates are those since `before`.
pub(super) fn frame(now: &Reading, before: Option<&Reading>) -> Vec<String> {
    let rates = Rates { now, before };
    let up = now.nodes.iter().filter(|node| node.up).count();
    let clients = now
        .nodes
        .iter()
        .filter_map(|node| u64::try_from(node.report.as_ref()?.connections).ok());
    let mut lines = vec![format!(
        "{}, {up} up; {}; {} connected",
        counted(now.nodes.len(), "node"),
        counted(now.shards.len(), "shard"),
        counted(clients.sum::<u64>(), "client")
    )];
    let problems = find_problems(&now.nodes, &now.shards, &now.sinks).into_iter();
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
    let row = |node: &NodeAnswer| {
        let report = node.report.as_ref();
        let rate = |counter: fn(&NodeReport) -> u64| {
            rates.of(|reading| {
                let same = reading.nodes.iter().find(|other| other.id == node.id)?;
                same.report.as_ref().map(counter)
            })
        };
        Vec::from(cells![
            node.id,
            state(node),
            leads(node, shards),
            lag(node, nodes),
            report.map(|report| report.connections),
            rate(|report| report.messages_received),
            rate(|report| report.messages_sent),
            report.map(|report| format!("{} MB", report.disk.free_bytes >> 20)),
            report.map(|report| &report.version)
        ])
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
    let row = |shard: &ShardAnswer| {
        let rate = |counter: fn(&ShardAnswer) -> u64| {
            rates.of(|reading| {
                let mut shards = reading.shards.iter();
                shards.find(|other| other.shard == shard.shard).map(counter)
            })
        };
        Vec::from(cells![
            shard.shard,
            shard.raft.leader,
            rate(|shard| shard.raft.applied_index),
            rate(|shard| shard.events_next),
            shard.devices,
            shard.sessions,
            shard.retained
        ])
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
    let row = |sink: &SinkCondition| {
        let written = rates.of(|reading| {
            let same = reading.sinks.iter().find(|other| other.name == sink.name)?;
            Some(same.written)
        });
        Vec::from(cells![
            sink.name,
            sink.state,
            written,
            sink.lag_events,
            format!("{:.0}", sink.lag_seconds),
            sink.last_error
        ])
    };
    std::iter::once(heading)
        .chain(rates.now.sinks.iter().map(row))
        .collect()
}

fn client_table(slow: &[ClientAnswer]) -> Vec<Vec<String>> {
    let heading = text_row(&["slow client", "waiting", "dropped"]);
    let row = |client: &ClientAnswer| {
        Vec::from(cells![
            client.client_id,
            client.backlog.waiting_messages,
            client.backlog.dropped
        ])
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

    /// The rate of the counter that `counter` finds in a reading.
    fn of(&self, counter: impl Fn(&Reading) -> Option<u64>) -> String {
        let count = |reading: &Reading| counter(reading).map(|count| count as f64);
        self.rate(count(self.now), self.before.and_then(count))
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
    use crate::cli::recorded;

    fn reading(at: Instant, count: u64) -> Reading {
        let slow = json!({
            "client_id": "a\u{1b}[2J", "connected": true, "persistent": false, "subscriptions": [],
            "waiting_messages": 9, "waiting_bytes": 90, "dropped": 0, "queued_messages": 0,
            "queued_bytes": 0, "throttled": false,
        });
        Reading {
            at,
            nodes: vec![
                recorded::node(
                    json!({ "id": 1, "up": true, "connections": 4, "messages_received": count }),
                ),
                recorded::node(json!({ "id": 2, "up": false })),
            ],
            shards: vec![recorded::shard(
                json!({ "shard": "hel", "leader": 1, "applied_index": 2 * count }),
            )],
            sinks: Vec::new(),
            slow: vec![serde_json::from_value(slow).unwrap()],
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
