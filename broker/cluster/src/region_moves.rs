//! Moves a region into its new shard: seal, export, import, drop, each step repeated as often as
//! needed.
//!
//! `meta group's leader ─► **region moves** ─► the logs of the old shards and of the new one`. No
//! progress is stored here. Each round looks at the state of the shards, so a new leader of the
//! meta group goes on where the last one stopped. Each node's own part of the move is in
//! `region_routing`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::call::StoreSuppressedCall;
use meridian_core::shards::{Shard, store_suppressed_fixes};
use meridian_proto::cluster::v1;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use tokio::sync::watch;

use super::region_questions::has_sealed;
use super::region_removal::Removals;
use super::region_steps::{drop_region, import, proposed, standings};
use super::regions::RegionShards;

/// Interval between two rounds while a region is moving.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval otherwise, in addition to the changes of the map.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the new shard waits until all nodes have the earlier messages, so that no live
/// subscriber need be disconnected.
const ORDER_TIMEOUT: Duration = Duration::from_secs(3);
/// Outlasts the time that a leader takes for its suppressed fixes.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until `stop` is set. Acts only while this node leads the meta group.
pub async fn run(local: Arc<RegionShards>, mut stop: watch::Receiver<bool>) {
    let mut changed = local.groups.meta.changed();
    let mut reported = String::new();
    let mut removals = Removals::default();
    while !*stop.borrow() {
        changed.mark_unchanged();
        let leads = local.groups.meta.group().is_leader();
        let unsettled = if leads { unsettled(&local) } else { Vec::new() };
        for region in &unsettled {
            match advance(&local, region).await {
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
        let is_removing = leads && removals.advance(&local).await;
        let pause = if unsettled.is_empty() && !is_removing {
            IDLE_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        tokio::select! {
            biased;
            () = runtime::sleep_interval(pause) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

fn unsettled(local: &RegionShards) -> Vec<log::Region> {
    let meta = local.groups.meta.lock();
    let unsettled = meta.regions().filter(|region| !region.settled);
    unsettled.cloned().collect()
}

/// Does one round. An error names the condition that is waited for, before a region that was added
/// later can move.
async fn advance(local: &RegionShards, region: &log::Region) -> Result<(), String> {
    let shard = local.groups.shards.named(&region.name);
    let shard = shard.ok_or("its shard is starting")?;
    let sources: Option<Vec<&Shard>> = region
        .sources
        .iter()
        .map(|source| local.groups.shards.named(source))
        .collect();
    let sources = sources.ok_or("the shard that has its data is starting")?;
    if !shard.outline().is_open() {
        let standings = standings(local, &region.name).await;
        let missing = standings
            .iter()
            .find(|(_, standing)| standing.is_some_and(|standing| !standing.open));
        if let Some((id, _)) = missing {
            return Err(format!("its shard is starting on node {id}"));
        }
        seal_all(local, &sources, region).await?;
        wait_for_order(local, &region.name).await;
        for source in &sources {
            import(&local.groups.shards, (shard, source), region, false).await?;
        }
    }
    let standings = standings(local, &region.name).await;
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
        settle(local, &sources, &region.name).await?;
    }
    Ok(())
}

/// Publishes wait from the first seal on, so no source is sealed while another one is prepared.
async fn seal_all(
    local: &RegionShards,
    sources: &[&Shard],
    region: &log::Region,
) -> Result<(), String> {
    let mut unsealed = Vec::new();
    for source in sources {
        let is_sealed = has_sealed(&local.groups.shards, source, &region.name).await;
        unsealed.extend((!is_sealed.map_err(|error| error.to_string())?).then_some(*source));
    }
    join_all(
        unsealed
            .iter()
            .map(|source| store_suppressed(local, source)),
    )
    .await;
    for source in unsealed {
        seal(local, source, region).await?;
    }
    Ok(())
}

async fn seal(local: &RegionShards, source: &Shard, region: &log::Region) -> Result<(), String> {
    let roots = {
        let meta = local.groups.meta.lock();
        meta.map().map(|map| map.roots.clone()).unwrap_or_default()
    };
    let seal = Body::SealRegion(log::SealRegion {
        region: region.name.clone(),
        roots,
        part: region.part.clone(),
    });
    proposed(source, seal).await
}

/// Lets the leader of `source` log the fixes that only it knows. Behind the seal, the shard would
/// ignore them. A failure does not hold up the move, because release 0.3 always refuses.
async fn store_suppressed(local: &RegionShards, source: &Shard) {
    let groups = &local.groups;
    let Some(leader) = source.leader.node().filter(|leader| *leader != groups.id) else {
        return store_suppressed_fixes(&groups.shards, &source.name).await;
    };
    let call = StoreSuppressedCall(source.name.clone());
    if let Err(error) = groups.peers.call(leader, call, STORE_TIMEOUT).await {
        tracing::debug!(shard = source.name, %error, "Could not store the last suppressed fixes");
    }
}

/// Waits until live subscribers have all messages from before the seal, on the nodes that are
/// there. The queues of sessions keep their order themselves.
async fn wait_for_order(local: &RegionShards, region: &str) {
    let check = || async {
        let standings = standings(local, region).await;
        let are_sealed = standings.values().flatten().all(|standing| standing.sealed);
        are_sealed.then_some(()).ok_or(())
    };
    let deadline = runtime::now() + ORDER_TIMEOUT;
    let sealed = runtime::retry_until(deadline, Duration::from_millis(10), check).await;
    if sealed.is_ok() {
        return;
    }
    tracing::warn!(
        region,
        "Some nodes lack messages from before the region moved: disconnecting their live subscribers"
    );
}

async fn settle(local: &RegionShards, sources: &[&Shard], region: &str) -> Result<(), String> {
    for source in sources {
        drop_region(local, source, region).await?;
    }
    let entry = log::MetaEntry {
        settle_region: region.to_owned(),
        ..Default::default()
    };
    let settled = local.groups.meta.change_here(entry).await;
    settled.map(|_| ()).map_err(|error| error.to_string())
}
