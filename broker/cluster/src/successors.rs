//! Gives the groups of a node that stops to other leaders.

use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::peers::received_within;
use meridian_proto::NodeId;

use super::members::GroupPlacer;

/// Hands over all groups that this node leads, so that none has to wait for an election.
/// Returns when that is done, when no other node can take over, or at `deadline`.
pub async fn hand_over_leads(placer: &GroupPlacer, deadline: Instant) {
    if placer.groups.is_alone {
        return;
    }
    let mut vitals = placer.vitals.watch();
    while runtime::now() < deadline {
        vitals.mark_unchanged();
        let transfers: Vec<_> = (placer.groups.names().into_iter().enumerate())
            .filter_map(|(at, name)| {
                let status = placer.groups.status(&name)?;
                let successors = successors(placer, &status);
                if status.leader != Some(placer.groups.id) || successors.is_empty() {
                    return None;
                }
                let to = successors[at % successors.len()];
                Some(async move {
                    if let Err(reason) = placer.groups.transfer(&name, to).await {
                        tracing::debug!(group = name, reason, "Could not transfer the leadership");
                    }
                })
            })
            .collect();
        if transfers.is_empty() {
            return;
        }
        // All transfers run at once. A successor may be told to stop meanwhile: its group looks
        // for another one.
        let left = deadline.saturating_duration_since(runtime::now());
        tokio::select! {
            _ = runtime::timeout(left, join_all(transfers)) => {}
            _ = vitals.changed() => {}
        }
        runtime::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the other voters of a group that can lead it: they answer and are not about to stop.
/// Those with a full or slow disk, and then those that start, count only if there are no others.
fn successors(placer: &GroupPlacer, group: &meridian_raft::GroupStatus) -> Vec<NodeId> {
    let stopping = placer.vitals.stopping();
    let unfit = placer.unfit();
    let answers = |peer: &meridian_raft::PeerStatus| {
        peer.connected && received_within(peer, Duration::from_secs(2))
    };
    let peers = placer.groups.transport.peers();
    let peers = peers.iter().filter(|peer| answers(peer));
    let able = peers.map(|peer| peer.node);
    let able = able.filter(|id| group.voters.contains_key(id) && !stopping.contains(id));
    let drawbacks = |id: &NodeId| (unfit.contains(id), placer.vitals.is_starting(*id));
    let able = Vec::from_iter(able.map(|id| (drawbacks(&id), id)));
    let fewest = able.iter().map(|(drawbacks, _)| drawbacks).min();
    let best = able.iter().filter(|(own, _)| Some(own) == fewest);
    best.map(|(_, id)| *id).collect()
}
