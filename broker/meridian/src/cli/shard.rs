//! `meridian shard`: lists the shards, compares their replicas, and moves or splits them.

use clap::Subcommand;
use meridian_shard::META_GROUP;
use serde_json::Value;

use super::CommandResult;
use super::api::{ApiArgs, display, escaped, list, rows};
use super::cluster_status::groups;
use super::region::wait_for_region;
use super::terminal::{counted, printable};
use super::wait::Wait;

const SHARD_COLUMNS: &[&str] = &[
    "shard",
    "leader",
    "applied_index",
    "devices",
    "sessions",
    "retained",
    "events_next",
];

#[derive(Debug, Subcommand)]
pub(super) enum ShardCommand {
    /// List shards, with their leaders and their contents
    List(#[command(flatten)] ApiArgs),
    /// Make another node the leader of a shard; it stays the leader until that node is drained, or
    /// until `cluster rebalance`
    Transfer {
        /// Name of the shard, or meta
        shard: String,
        /// Number of the node
        to: u64,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Compare all replicas of a shard, or of all shards, at one entry of the log. A node whose
    /// replica differs from the majority stops
    Verify {
        /// Name of the shard, or meta; default: all
        shard: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Move half of the devices of a region's shard to a new shard, online. Returns when all
    /// running nodes route them there
    Split {
        /// Name of the shard: a region, or a part of one
        shard: String,
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Replace a voter of a shard by another node, online. Returns when the new node votes
    Move {
        /// Name of the shard, or meta
        shard: String,
        /// Number of the node that is a voter now
        #[arg(long)]
        from: u64,
        /// Number of the node that becomes a voter
        #[arg(long)]
        to: u64,
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        api: ApiArgs,
    },
}

pub(super) fn run(command: ShardCommand) -> CommandResult {
    match command {
        ShardCommand::List(api) => rows(&api, "/api/v1/shards", SHARD_COLUMNS),
        ShardCommand::Transfer { shard, to, api } => {
            let path = format!("/api/v1/shards/{}/transfer/{to}", escaped(&shard));
            api.send("POST", &path, None)
        }
        ShardCommand::Verify { shard, api } => verify(&api, shard),
        ShardCommand::Split { shard, wait, api } => {
            let path = format!("/api/v1/shards/{}/split", escaped(&shard));
            let part = api.ask("POST", &path)?;
            wait_for_region(&display(&part["region"]), &wait, &api)
        }
        ShardCommand::Move {
            shard,
            from,
            to,
            wait,
            api,
        } => {
            let path = format!("/api/v1/shards/{}/move/{from}/{to}", escaped(&shard));
            api.send("POST", &path, None)?;
            let moved = |api: &ApiArgs| {
                let shards = list(&api.list("/api/v1/shards")?);
                let nodes = list(&api.list("/api/v1/nodes")?);
                Ok(match voters_of(&shard, &shards, &nodes) {
                    Some((voters, false)) if voters.contains(&to) && !voters.contains(&from) => {
                        None
                    }
                    Some((voters, _)) => {
                        Some(format!("{shard}: the voters are the nodes {voters:?}"))
                    }
                    None => Some(format!("{shard}: no node reports its voters")),
                })
            };
            let done = format!("{shard}: node {to} is a voter instead of node {from}");
            wait.until(&api, &done, moved)
        }
    }
}

fn verify(api: &ApiArgs, shard: Option<String>) -> CommandResult {
    let shards = match shard {
        Some(shard) => vec![shard],
        None => {
            let shards = list(&api.list("/api/v1/shards")?);
            let names = shards.iter().filter_map(|shard| shard["shard"].as_str());
            std::iter::once(META_GROUP)
                .chain(names)
                .map(str::to_owned)
                .collect()
        }
    };
    let mut unequal = Vec::new();
    for shard in shards {
        let path = format!("/api/v1/shards/{}/verify", escaped(&shard));
        let compared = api.ask("POST", &path)?;
        if compared["equal"] != true {
            unequal.push(shard.clone());
        }
        if api.json {
            print_stdout!("{compared}");
            continue;
        }
        let equal = if compared["equal"] == true {
            "equal"
        } else {
            "DIFFERENT"
        };
        print_stdout!(
            "{} at {}: {equal}",
            printable(&shard),
            display(&compared["index"])
        );
        for replica in compared["replicas"].as_array().into_iter().flatten() {
            let result = match replica["error"].as_str() {
                Some(error) => printable(error),
                None => format!(
                    "{}, {}, {}",
                    display(&replica["hash"]),
                    counted(replica["keys"].as_u64().unwrap_or(0), "key"),
                    counted(replica["events"].as_u64().unwrap_or(0), "event")
                ),
            };
            print_stdout!("  node {}: {result}", display(&replica["node"]));
        }
    }
    if unequal.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the replicas of {} differ, or could not be compared",
        unequal.join(", ")
    ))
}

/// The voters of a group, as the called node sees them, and whether they are being changed.
fn voters_of(group: &str, shards: &[Value], nodes: &[Value]) -> Option<(Vec<u64>, bool)> {
    let found = shards
        .iter()
        .find(|shard| shard["shard"] == group)
        .or_else(|| groups(nodes).find(|found| found["group"] == group))?;
    let voters = found["voters"].as_object()?;
    let voters = voters.keys().filter_map(|id| id.parse().ok()).collect();
    Some((voters, found["joint"] == true))
}
