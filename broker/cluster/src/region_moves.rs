//! Moves a region into its new shard: seal, export, import, drop, each step repeated as often as
//! needed.
//!
//! `meta group's leader ─► **region moves** ─► the logs of the old shards and of the new one`. No
//! progress is stored here. Each round looks at the state of the shards, so a new leader of the
//! meta group goes on where the last one stopped. Each node's own part of the move is in `regions`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_shard::log::{self, command::Body};
use tokio::sync::watch;

use super::Member;
use super::region_removal::Removals;
use meridian_base::runtime;
use meridian_core::delivery::received_within;
use meridian_core::shards::{Refused, Shard};

/// Interval between two rounds while a region is moving.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval otherwise, in addition to the changes of the map.
const POLL_INTERVAL_IDLE: Duration = Duration::from_secs(2);
/// A node is waited for if a message of it arrived within this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a node may take to report its progress.
const ASK_MAX: Duration = Duration::from_secs(1);
/// How long the new shard waits until all nodes have the earlier messages, so that no live
/// subscriber need be disconnected.
const ORDER_MAX: Duration = Duration::from_secs(3);
/// Size of one part of an export, in bytes.
const PART_BYTES: usize = 1 << 20;

/// Runs until `stop` is set. Acts only while this node leads the meta group.
pub async fn run(node: Arc<Member>, mut stop: watch::Receiver<bool>) {
    let mut changed = node.meta_changed();
    let mut reported = String::new();
    let mut removals = Removals::default();
    while !*stop.borrow() {
        changed.mark_unchanged();
        let leads = node.meta_group().is_leader();
        let unsettled = if leads { unsettled(&node) } else { Vec::new() };
        for region in &unsettled {
            match advance(&node, region).await {
                Ok(()) => {}
                Err(reason) => {
                    if reason != reported {
                        tracing::info!(
                            region = region.name,
                            reason,
                            "Moving a region to its own shard"
                        );
                        reported = reason;
                    }
                    // A later region may come from the shard of this one.
                    break;
                }
            }
        }
        let is_removing = leads && removals.advance(&node).await;
        let pause = if unsettled.is_empty() && !is_removing {
            POLL_INTERVAL_IDLE
        } else {
            POLL_INTERVAL
        };
        tokio::select! {
            biased;
            () = runtime::sleep(pause) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

fn unsettled(node: &Member) -> Vec<log::Region> {
    let meta = node.meta.lock();
    let unsettled = meta.regions().filter(|region| !region.settled);
    unsettled.cloned().collect()
}

/// Does one round. An error names the condition that is waited for, before a region that was added
/// later can move.
async fn advance(node: &Member, region: &log::Region) -> Result<(), String> {
    let shard = node.shards.named(&region.name);
    let shard = shard.ok_or("its shard is starting")?;
    let sources: Option<Vec<&Shard>> = region
        .sources
        .iter()
        .map(|source| node.shards.named(source))
        .collect();
    let sources = sources.ok_or("the shard that has its data is starting")?;
    if !shard.state.lock().is_open() {
        let standings = standings(node, &region.name).await;
        let missing = standings
            .iter()
            .find(|(_, standing)| standing.is_some_and(|standing| !standing.open));
        if let Some((id, _)) = missing {
            return Err(format!("its shard is starting on node {id}"));
        }
        for source in &sources {
            seal(node, source, region).await?;
        }
        wait_for_order(node, &region.name).await;
        for source in &sources {
            import(shard, source, region, false).await?;
        }
    }
    let standings = standings(node, &region.name).await;
    let routed = |standing: &Option<v1::RegionStanding>| standing.map(|standing| standing.routed);
    if let Some((id, _)) = standings.iter().find(|(_, of)| routed(of) == Some(false)) {
        return Err(format!(
            "node {id} does not route its topics to the new shard yet"
        ));
    }
    // A node that is away may need the data that are left in the old shards, until it is back.
    if standings
        .values()
        .all(|standing| routed(standing) == Some(true))
    {
        settle(node, &sources, &region.name).await?;
    }
    Ok(())
}

/// Returns the progress of every member; `None` for a member that is away.
pub(super) async fn standings(
    node: &Member,
    region: &str,
) -> BTreeMap<NodeId, Option<v1::RegionStanding>> {
    let mut members: Vec<NodeId> = node.meta.lock().nodes().keys().copied().collect();
    if members.is_empty() {
        members.push(node.id);
    }
    let peers = node.transport.peers();
    let is_there = |id: NodeId| {
        let peer = peers.iter().find(|peer| peer.node == id);
        peer.is_some_and(|peer| peer.connected && received_within(peer, SILENCE_MAX))
    };
    let asked = members.into_iter().map(|id| {
        let is_there = is_there(id);
        async move {
            if id == node.id {
                return (id, Some(node.region_standing(region)));
            }
            if !is_there {
                return (id, None);
            }
            let request = request::Body::RegionStanding(region.to_owned());
            let standing = match node.dispatch.peers.ask(id, request, ASK_MAX).await {
                Ok(reply::Body::RegionStanding(standing)) => standing,
                // The node is there, but not that far yet.
                _ => v1::RegionStanding::default(),
            };
            (id, Some(standing))
        }
    });
    futures::future::join_all(asked).await.into_iter().collect()
}

async fn seal(node: &Member, source: &Shard, region: &log::Region) -> Result<(), String> {
    if source.state.lock().sealed_at(&region.name).is_some() {
        return Ok(());
    }
    let roots = {
        let meta = node.meta.lock();
        meta.map().map(|map| map.roots.clone()).unwrap_or_default()
    };
    let seal = Body::SealRegion(log::SealRegion {
        region: region.name.clone(),
        roots,
        part: region.part.clone(),
    });
    proposed(source, seal).await
}

/// Waits until live subscribers have all messages from before the seal, on the nodes that are
/// there. The queues of sessions keep their order themselves.
async fn wait_for_order(node: &Member, region: &str) {
    let begun = runtime::now();
    while runtime::since(begun) < ORDER_MAX {
        let standings = standings(node, region).await;
        let mut there = standings.values().flatten();
        if there.all(|standing| standing.sealed) {
            return;
        }
        runtime::sleep(Duration::from_millis(10)).await;
    }
    tracing::warn!(
        region,
        "Some nodes lack messages from before the region moved: disconnecting their live subscribers"
    );
}

/// Copies the region's data from `source`, from the position that the import has reached.
/// `returns`: the region loses its own shard, which is `source`.
pub(super) async fn import(
    shard: &Shard,
    source: &Shard,
    region: &log::Region,
    returns: bool,
) -> Result<(), String> {
    loop {
        let stands = shard.state.lock().imported(&source.name);
        if stands.complete {
            return Ok(());
        }
        let mut part = {
            let state = source.state.lock();
            state.export(&region.name, &stands.upto, PART_BYTES)
        };
        part.sources.clone_from(&region.sources);
        part.returns = returns;
        proposed(shard, Body::ImportRegion(part)).await?;
    }
}

async fn settle(node: &Member, sources: &[&Shard], region: &str) -> Result<(), String> {
    for source in sources {
        let drop = Body::DropRegion(log::DropRegion {
            region: region.to_owned(),
        });
        proposed(source, drop).await?;
    }
    let entry = log::MetaEntry {
        settle_region: region.to_owned(),
        ..Default::default()
    };
    let settled = node.change_here(entry).await;
    settled.map(|_| ()).map_err(|error| error.to_string())
}

async fn proposed(shard: &Shard, command: Body) -> Result<(), String> {
    let proposed = shard.propose(command).await;
    let describe = |error: Refused| format!("{}: {error}", shard.name);
    proposed.map(|_| ()).map_err(describe)
}
