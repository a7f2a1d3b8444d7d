//! Sends the heartbeats of a leader, and starts the election timer of a follower that misses them.
//!
//! openraft has a timer for each group, which wakes the group eleven times a second at moments of
//! its own. That would be a third of the work of an idle node. The timer only serves elections, so
//! it runs only while this node neither leads nor hears a leader.

use std::time::Duration;

use meridian_proto::NodeId;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::sync::watch;

use crate::codec::Types;
use crate::replica::backend::ReplicaMachine;
use crate::replica::forks::Forks;
use crate::runtime::{self, Instant};

/// A follower campaigns after the leader's lease, which is the longest of these times, plus a
/// random time between the two: 1.4 s to 1.9 s after the last message from its leader. That is at
/// least ten times a flush on a slow disk.
pub(super) const ELECTION_MIN_MS: u64 = 500;
/// The upper end of the range of [`ELECTION_MIN_MS`].
pub(super) const ELECTION_MAX_MS: u64 = 900;
/// Heartbeat interval of a leader. All groups of this process send in the same moment, so that all
/// messages to one node go out in one write. The groups that follow check their leaders then.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// A follower starts its election timer after so long without a message from its leader. It notices
/// that up to one interval later, which is still before any election can be due.
const SILENCE_TIMEOUT: Duration =
    Duration::from_millis(ELECTION_MIN_MS).saturating_sub(HEARTBEAT_INTERVAL);

/// Runs until the group stops. `leader` is the leader that openraft knows.
pub(super) async fn run(
    raft: Raft<Types, ReplicaMachine>,
    forks: Forks,
    mut leader: watch::Receiver<Option<NodeId>>,
) {
    let own = NodeId(*raft.node_id());
    loop {
        let known = *leader.borrow_and_update();
        let leads = known == Some(own);
        let follows = known.is_some() && forks.has_followed_within(SILENCE_TIMEOUT);
        raft.runtime_config().tick(!leads && !follows);
        tokio::select! {
            biased;
            changed = leader.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            () = runtime::sleep_until(next_heartbeat()) => {}
        }
        if leads && has_followers(&raft) && raft.trigger().heartbeat().await.is_err() {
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
