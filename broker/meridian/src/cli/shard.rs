//! `meridian shard`: lists, moves, splits and recovers shards, and compares their replicas.

mod recover;

use clap::Subcommand;
use meridian_api::answers::{NodeAnswer, RegionAnswer, ShardAnswer, ShardComparison};
use meridian_shard::META_GROUP;

use super::CommandResult;
use super::answers::read;
use super::api::{ApiArgs, display, escaped};
use super::cluster_status::{copying_days, groups};
use super::region::wait_for_region;
use super::table::{cells, print_list};
use super::terminal::{counted, printable};
use super::wait::Wait;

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
    /// Continue a shard whose majority is lost permanently: from its best replica, or from the
    /// backup if none is left. Shows the possible loss, and asks first
    Recover(recover::RecoverArgs),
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
        ShardCommand::List(api) => list(&api),
        ShardCommand::Transfer { shard, to, api } => {
            let path = format!("/api/v1/shards/{}/transfer/{to}", escaped(&shard));
            api.send("POST", &path, None)
        }
        ShardCommand::Recover(args) => recover::run(&args),
        ShardCommand::Verify { shard, api } => verify(&api, shard),
        ShardCommand::Split { shard, wait, api } => {
            let path = format!("/api/v1/shards/{}/split", escaped(&shard));
            let part: RegionAnswer = read(&api.ask("POST", &path)?)?;
            wait_for_region(&part.region, &wait, &api)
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
                let shards = api.shards()?;
                let nodes = api.nodes()?;
                Ok(match voters_of(&shard, &shards, &nodes) {
                    Some((voters, false)) if voters.contains(&to) && !voters.contains(&from) => {
                        copying_days(nodes.iter().filter(|node| node.id.0 == to))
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

fn list(api: &ApiArgs) -> CommandResult {
    let headings = [
        "shard",
        "leader",
        "applied_index",
        "devices",
        "sessions",
        "retained",
        "events_next",
    ];
    let answer = api.list("/api/v1/shards")?;
    print_list(api, &answer, headings, |shard: ShardAnswer| {
        cells![
            shard.shard,
            shard.raft.leader,
            shard.raft.applied_index,
            shard.devices,
            shard.sessions,
            shard.retained,
            shard.events_next
        ]
    })
}

fn verify(api: &ApiArgs, shard: Option<String>) -> CommandResult {
    let shards = match shard {
        Some(shard) => vec![shard],
        None => {
            let shards = api.shards()?;
            let names = shards.iter().map(|shard| shard.shard.as_str());
            std::iter::once(META_GROUP)
                .chain(names)
                .map(str::to_owned)
                .collect()
        }
    };
    let mut unequal = Vec::new();
    for shard in shards {
        let path = format!("/api/v1/shards/{}/verify", escaped(&shard));
        let answer = api.ask("POST", &path)?;
        let compared: ShardComparison = read(&answer)?;
        if !compared.equal {
            unequal.push(shard.clone());
        }
        if api.json {
            print_stdout!("{answer}");
            continue;
        }
        print_stdout!(
            "{} at {}: {}",
            printable(&shard),
            display(&compared.index),
            verdict(&compared)
        );
        for replica in compared.replicas {
            let result = match &replica.error {
                Some(error) => printable(error),
                None => format!(
                    "{}, {}, {}",
                    display(&replica.hash),
                    counted(replica.keys.unwrap_or(0), "key"),
                    counted(replica.events.unwrap_or(0), "event")
                ),
            };
            print_stdout!("  node {}: {result}", display(&replica.node));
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

/// The result of a comparison in one word. A replica without a hash is no sign of a difference.
fn verdict(compared: &ShardComparison) -> &'static str {
    let hashes = compared.replicas.iter().filter_map(|of| of.hash.as_ref());
    match (compared.equal, hashes.clone().min() == hashes.max()) {
        (true, _) => "equal",
        (false, true) => "INCOMPLETE",
        (false, false) => "DIFFERENT",
    }
}

/// The voters of a group, as the called node sees them, and whether they are being changed.
fn voters_of(
    group: &str,
    shards: &[ShardAnswer],
    nodes: &[NodeAnswer],
) -> Option<(Vec<u64>, bool)> {
    let group = match shards.iter().find(|shard| shard.shard == group) {
        Some(shard) => &shard.raft,
        None => &groups(nodes).find(|found| found.group == group)?.raft,
    };
    Some((group.voters.keys().map(|id| id.0).collect(), group.joint))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn replicas_are_called_different_only_if_two_hashes_differ() {
        let (a, b) = (Some("a"), Some("b"));
        for (equal, hashes, expected) in [
            (true, [a, a, a], "equal"),
            (false, [a, None, a], "INCOMPLETE"),
            (false, [None, None, None], "INCOMPLETE"),
            (false, [a, b, a], "DIFFERENT"),
            (false, [a, None, b], "DIFFERENT"),
        ] {
            let replica = |(node, hash): (u64, Option<&str>)| json!({ "node": node, "hash": hash });
            let replicas = Vec::from_iter((1..).zip(hashes).map(replica));
            let answer =
                json!({ "shard": "hel", "index": 7, "equal": equal, "replicas": replicas });
            let compared: ShardComparison = serde_json::from_value(answer).unwrap();
            assert_eq!(verdict(&compared), expected, "{hashes:?}");
        }
    }
}
