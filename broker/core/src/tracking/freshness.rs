//! Lets all replicas of this node catch up. Concurrent callers share the requests to the leaders.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use tokio::sync::watch;

use super::Tracking;
use crate::router::ShardIndex;
use crate::shards::COMMAND_TIMEOUT;

/// Maximum duration of an election.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The callers that wait for the newest state of all shards.
#[derive(Debug, Default)]
pub struct Freshness {
    /// The number of the last caller.
    asked: AtomicU64,
    /// Held by the caller that asks the leaders.
    turn: tokio::sync::Mutex<()>,
    /// The last caller that came before the last answered requests, and the shards that have given
    /// no answer.
    answered: watch::Sender<(u64, Vec<ShardIndex>)>,
}

impl Tracking {
    /// Waits until all replicas of this node have applied everything that was acknowledged on any
    /// node, and so will each replica that answers its questions. Returns whether they have.
    pub async fn catch_up_all(&self) -> bool {
        self.lagging_shards().await.is_empty()
    }

    /// Does the same, and returns the shards with which this node has not caught up.
    #[runtime::boxed_future]
    pub(super) async fn lagging_shards(&self) -> Vec<ShardIndex> {
        let Freshness {
            asked,
            turn,
            answered,
        } = &self.freshness;
        let own = asked.fetch_add(1, Ordering::AcqRel) + 1;
        let mut answers = answered.subscribe();
        // An answer wakes all its callers at once. They would get the turn one after the other.
        let _turn = tokio::select! {
            biased;
            Ok(answer) = answers.wait_for(|(last, _)| *last >= own) => return answer.1.clone(),
            turn = turn.lock() => turn,
        };
        // Callers of the same batch tick come first.
        tokio::task::yield_now().await;
        let last = asked.load(Ordering::Acquire);
        let mut waits = Vec::new();
        for shard in self.shards.iter() {
            waits.push(async move {
                let caught_up = self.shards.catch_up_patiently(shard, COMMAND_TIMEOUT);
                let has_all = shard.timeout_without_progress(NEW_LEADER_TIMEOUT, caught_up);
                (has_all.await != Ok(true)).then_some(shard.index)
            });
        }
        let lagging = Vec::from_iter(join_all(waits).await.into_iter().flatten());
        answered.send_replace((last, lagging.clone()));
        lagging
    }
}
