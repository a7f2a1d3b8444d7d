//! The steps that the move and the removal of a region share.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::agreed::LogVersion;
use meridian_core::shards::{CommandRefusal, Shard, Shards};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};

use super::region_questions::{export, progress};
use super::regions::RegionShards;
use super::requests::StandingCall;

/// How long a node may take to report its progress.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the progress of every member; `None` for a member that is away.
pub(super) async fn standings(
    local: &RegionShards,
    region: &str,
) -> BTreeMap<NodeId, Option<v1::RegionStanding>> {
    let mut members: Vec<NodeId> = local.groups.meta.lock().nodes().keys().copied().collect();
    if members.is_empty() {
        members.push(local.groups.id);
    }
    let asked = members.into_iter().map(|id| {
        let is_there = local.answers(id);
        async move {
            if id == local.groups.id {
                return (id, Some(local.standing(region)));
            }
            if !is_there {
                return (id, None);
            }
            let call = StandingCall(region.to_owned());
            let standing = local.groups.peers.call(id, call, ANSWER_TIMEOUT).await;
            // A node that is there and gives no answer is not that far yet.
            (id, Some(standing.unwrap_or_default()))
        }
    });
    join_all(asked).await.into_iter().collect()
}

/// Copies the region's data from `source`, from the position that the import has reached.
/// `returns`: the region loses its own shard, which is `source`.
pub(super) async fn import(
    shards: &Shards,
    (shard, source): (&Shard, &Shard),
    region: &log::Region,
    returns: bool,
) -> Result<(), String> {
    loop {
        let known = progress(shards, shard).await;
        let mut imported = known.map_err(|error| error.to_string())?.imported;
        let stands = imported.remove(&source.name).unwrap_or_default();
        if stands.complete {
            return Ok(());
        }
        let query = v1::RegionExportQuery {
            region: region.name.clone(),
            after: stands.upto,
        };
        let part = export(shards, source, query).await;
        let mut part = part.map_err(|error| error.to_string())?;
        part.sources.clone_from(&region.sources);
        part.returns = returns;
        proposed(shard, Body::ImportRegion(part)).await?;
    }
}

/// Deletes the copy of a region that has left `source`. A repetition changes nothing.
pub(super) async fn drop_region(
    local: &RegionShards,
    source: &Shard,
    region: &str,
) -> Result<(), String> {
    let drop = |keys| {
        let region = region.to_owned();
        proposed(source, Body::DropRegion(log::DropRegion { region, keys }))
    };
    // One entry for a large region would stop all shards of each replica for seconds.
    let mut query = v1::RegionExportQuery {
        region: region.to_owned(),
        ..Default::default()
    };
    let format = &local.replicas.tracking.log_format;
    loop {
        let part = export(&local.groups.shards, source, query.clone()).await;
        let part = part.map_err(|error| error.to_string())?;
        let keys = Vec::from_iter(part.records.into_iter().map(|record| record.key));
        match keys.last().filter(|_| !part.complete) {
            Some(last) if format.may_write(LogVersion::V7).await => query.after = last.clone(),
            _ => return drop(Vec::new()).await,
        }
        drop(keys).await?;
    }
}

pub(super) async fn proposed(shard: &Shard, command: Body) -> Result<(), String> {
    let proposed = shard.propose(command).await;
    let describe = |error: CommandRefusal| format!("{}: {error}", shard.name);
    proposed.map(|_| ()).map_err(describe)
}
