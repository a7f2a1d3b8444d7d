//! The shard of a region that is *down*: it has had no majority for longer than an election takes.
//!
//! `readiness ─► **outage** ─► searches, questions, jobs`. Work for other regions does not wait for
//! such a shard. A replica that is left still answers questions, but may lack the last entries.

use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;

use super::progress::AskProgress;
use super::remote::ShardOutage;
use super::{Respondent, Shard};
use crate::call::CallError;

/// Maximum wait for a node that may have a replica.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two checks whether a shard is down.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Shard {
    /// See the module. A default shard is never down: without it, the node is not ready.
    #[must_use]
    pub fn is_down(&self) -> bool {
        self.remote.survivors().is_some()
    }

    /// Whether the shard is down, and no replica answers the questions of this node.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.remote.is_missing()
    }

    /// Runs `work` until the shard is down. Returns `None` then.
    pub async fn unless_down<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let down = async {
            while !self.is_down() {
                runtime::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = down => None,
            done = work => Some(done),
        }
    }

    /// Whether the leader proves to the replica of this node that it has a majority.
    pub async fn has_proven_leader(&self) -> bool {
        self.leader.catch_up(&self.leading).await
    }

    /// Records that the shard is down, and finds out which of `others` have a replica of it.
    /// `is_to_store`: this node is meant to have one.
    pub async fn note_outage(&self, others: &[NodeId], is_to_store: bool) {
        let (query, any_age) = (v1::ReplicaProgressQuery {}, (Respondent::Replica, 0));
        let mut asked = Vec::new();
        for node in others {
            asked.push(self.call_with::<AskProgress>(*node, &query, any_age, ANSWER_TIMEOUT));
        }
        let (mut survivors, mut sources) = (Vec::new(), Vec::new());
        for (node, answer) in others.iter().zip(join_all(asked).await) {
            // A node that is only slow may have the last replica, and its devices are not new.
            if !matches!(answer, Err(CallError::Refused(_))) {
                survivors.push(*node);
            }
            let Ok(progress) = answer else { continue };
            // A replica without a leader never gets the entries that this node has shown.
            if progress.applied_index >= self.acknowledged_index()
                && progress.next_offset >= self.known_end().0
            {
                sources.push(*node);
            }
        }
        let is_missing = match self.has_replica() {
            // A start also opens a replica that has left its group and waits to be deleted.
            true => !is_to_store && !self.leading.has_caught_up(),
            false => sources.is_empty(),
        };
        self.remote.note_outage(ShardOutage {
            survivors,
            sources,
            is_missing,
        });
    }
}
