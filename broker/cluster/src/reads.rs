//! Reads a device's position from the leader of its shard, so that no acknowledged fix is missing.
//!
//! `API ─► **read** ─► the shard's leader: a majority says that it leads ─► its state`. Fixes that
//! change nothing are in no log, and only the leader is sure to know them. So the leader is asked,
//! and not a replica that has caught up.

use std::time::Duration;

use meridian_base::runtime;
use meridian_core::call::CallError;
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_geo_engine::{Located, Residence};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{fix_from_log, fix_to_log};

use super::groups::LocalGroups;

/// How long a read may take in all.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// How long one attempt may take.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The answer of a shard's leader about a device.
#[derive(Debug, Clone, PartialEq)]
pub struct ReplicaPosition {
    /// Position of the device, if the shard knows it.
    pub located: Option<Located>,
    /// Index of the last entry that the state includes.
    pub applied_index: u64,
    /// How often the device had changed its shard when it was in this one; `None` if this shard
    /// does not know it.
    pub moves: Option<u64>,
    /// Whether the device has moved to another shard since, alone or with its region.
    pub is_elsewhere: bool,
}

/// Reads a device's position from the leader of `shard`, after a majority has said that it
/// still leads.
///
/// # Errors
/// The reason why no leader has answered within 3 s, in words.
pub async fn read_position(
    groups: &LocalGroups,
    shard: &Shard,
    device: &str,
) -> Result<ReplicaPosition, String> {
    let attempt = || async {
        match shard.leader.node() {
            Some(leader) if leader == groups.id => read_position_here(shard, device).await,
            Some(leader) => read_position_at(groups, leader, shard, device).await,
            None => Err("the shard has no leader at the moment".to_owned()),
        }
    };
    let read = runtime::retry_until(runtime::now() + READ_TIMEOUT, RETRY_DELAY, attempt).await;
    read.map_err(|reason| format!("{}: {reason}", shard.name))
}

/// Reads a device's position as the leader of `shard`.
async fn read_position_here(shard: &Shard, device: &str) -> Result<ReplicaPosition, String> {
    if !shard.leading.leads() {
        return Err("this node is not the leader of the shard".to_owned());
    }
    let linearized = shard.group.linearize(ATTEMPT_TIMEOUT).await;
    linearized.map_err(|error| error.to_string())?;
    let applied_index = shard.group.applied_index();
    let state = shard.answering_replica()?;
    let residence = state.residence(device);
    Ok(ReplicaPosition {
        located: state.positions().get(device),
        applied_index,
        moves: residence.moves(),
        is_elsewhere: matches!(
            residence,
            Residence::Released { .. } | Residence::Aside { .. }
        ),
    })
}

async fn read_position_at(
    groups: &LocalGroups,
    leader: NodeId,
    shard: &Shard,
    device: &str,
) -> Result<ReplicaPosition, String> {
    let request = v1::ReadPosition {
        shard: shard.name.clone(),
        device: device.to_owned(),
    };
    match groups.peers.call(leader, request, ATTEMPT_TIMEOUT).await {
        Ok(read) => Ok(ReplicaPosition {
            applied_index: read.applied_index,
            moves: (read.fix.is_some() || read.is_elsewhere).then_some(read.moves),
            is_elsewhere: read.is_elsewhere,
            located: read.fix.as_ref().and_then(fix_from_log).map(|fix| Located {
                device: device.to_owned(),
                region: read.region,
                fix,
                distance_m: None,
            }),
        }),
        Err(CallError::Refused(refusal)) => Err(refusal.reason),
        // The words of the transport have addresses of nodes, which a tenant must not see.
        Err(error) => Err(CommandRefusal::from(error).to_string()),
    }
}

/// Answers another node that asks this one as the leader.
pub(super) async fn answer_position(
    groups: &LocalGroups,
    read: &v1::ReadPosition,
) -> Result<v1::PositionRead, String> {
    let shard = groups
        .shards
        .named(&read.shard)
        .ok_or("this node does not have the shard")?;
    let read = read_position_here(shard, &read.device).await?;
    let (moves, is_elsewhere) = (read.moves.unwrap_or_default(), read.is_elsewhere);
    let located = read.located;
    Ok(v1::PositionRead {
        fix: located.as_ref().map(|located| fix_to_log(&located.fix)),
        region: located.map(|located| located.region).unwrap_or_default(),
        applied_index: read.applied_index,
        moves,
        is_elsewhere,
    })
}

/// Returns the milliseconds since the last message of the shard's leader or, on the leader
/// itself, since the last answer of a majority. `None` if none has arrived.
#[must_use]
pub fn leader_silence_ms(groups: &LocalGroups, shard: &Shard) -> Option<u64> {
    let silence = match shard.leader.node()? {
        leader if leader == groups.id => shard.group.status().quorum_acked?,
        leader => {
            let peers = groups.transport.peers();
            let peer = peers.iter().find(|peer| peer.node == leader)?;
            runtime::since(peer.heard?)
        }
    };
    u64::try_from(silence.as_millis()).ok()
}
