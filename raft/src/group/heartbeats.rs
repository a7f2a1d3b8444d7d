//! Sends the heartbeats of a leader.
//!
//! The timer of openraft would wake each group at moments of its own, with a write for each.

use std::time::Duration;

use meridian_proto::NodeId;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use crate::codec::Types;
use crate::replica::backend::ReplicaMachine;
use crate::runtime::{self, Instant};

/// A follower campaigns after the leader's lease, which is the longest of these times, plus a
/// random time between the two: 1.4 s to 1.8 s after the last message from its leader. That is at
/// least ten times a flush on a slow disk.
pub(super) const ELECTION_MIN_MS: u64 = 500;
/// The upper end of the range of [`ELECTION_MIN_MS`].
pub(super) const ELECTION_MAX_MS: u64 = 900;
/// Heartbeat interval of a leader. All groups of this process send in the same moment, so that all
/// messages to one node go out in one write.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until the group stops. `leader` is the leader that openraft knows.
pub(super) async fn run(
    raft: Raft<Types, ReplicaMachine>,
    mut leader: watch::Receiver<Option<NodeId>>,
) {
    let own = NodeId(*raft.node_id());
    loop {
        let leads = *leader.borrow_and_update() == Some(own);
        tokio::select! {
            biased;
            changed = leader.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = runtime::sleep_until(next_heartbeat()), if leads => {}
        }
        if has_followers(&raft) && raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// The groups of a lone node need not wake up for heartbeats.
fn has_followers(raft: &Raft<Types, ReplicaMachine>) -> bool {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let mut members = metrics.replication.iter().flatten();
    members.any(|(id, _)| *id != metrics.id)
}

/// The time of the next heartbeat, which is the same for all groups of the process.
fn next_heartbeat() -> Instant {
    let first = runtime::origin();
    let passed = first.elapsed().as_nanos() / HEARTBEAT_INTERVAL.as_nanos();
    first + HEARTBEAT_INTERVAL * u32::try_from(passed + 1).unwrap_or(u32::MAX)
}
