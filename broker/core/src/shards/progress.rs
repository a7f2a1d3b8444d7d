//! How far a shard is, for a node that may have no replica of it.
//!
//! `caller ─► **progress** ─► a source`. The node notes the index in each answer. So a source that
//! lags behind another one never shows it an older state.

use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::Offset;

use super::{Question, Respondent, Shard, Shards, Unanswered};

/// How long a node tries to catch up before it pays for that with a log entry.
const WITHOUT_ENTRY_TIMEOUT: Duration = Duration::from_millis(500);

/// The question for the end of a replica's log and of its events.
pub(super) struct AskProgress;

impl Question for AskProgress {
    const NAME: &'static str = "progress";
    type Query = v1::ReplicaProgressQuery;
    type Answer = v1::ReplicaProgress;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        _: Self::Query,
    ) -> Result<Self::Answer, String> {
        let next_offset = shard.answering_replica()?.next_offset().0;
        Ok(v1::ReplicaProgress {
            applied_index: shard.newest_shown_index(),
            next_offset,
        })
    }
}

impl Shard {
    /// The replica has shown no later entry than this one until now.
    #[must_use]
    pub fn newest_shown_index(&self) -> u64 {
        let applied = self.group.applied_index();
        applied.max(self.machine.applying_index())
    }

    /// Catches up with a log entry, after the cheaper ways have had their time. Followers of
    /// release 0.3 with slow disks confirm their leader too late, but they do commit an entry.
    #[runtime::boxed_future]
    pub(crate) async fn catch_up_by_entry(&self) -> bool {
        runtime::sleep(WITHOUT_ENTRY_TIMEOUT).await;
        self.propose_barrier().await.is_ok()
    }
}

impl Shards {
    /// Like [`Shard::catch_up`]. Without a replica, the answers to later questions include all that
    /// was acknowledged on any node.
    pub async fn catch_up_with(&self, shard: &Shard, timeout: Duration) -> bool {
        if shard.has_replica() {
            return shard.catch_up(timeout).await;
        }
        let asked = self.ask_progress(shard, Respondent::CurrentReplica);
        matches!(runtime::timeout(timeout, asked).await, Ok(Ok(_)))
    }

    /// The same for a cluster that may be too slow to confirm its leader in time.
    #[runtime::boxed_future]
    pub async fn catch_up_patiently(&self, shard: &Shard, timeout: Duration) -> bool {
        let caught_up = async {
            tokio::select! {
                biased;
                true = self.catch_up_with(shard, timeout) => true,
                true = shard.catch_up_by_entry() => true,
                else => false,
            }
        };
        shard
            .unless_down(runtime::timeout(timeout, caught_up))
            .await
            == Some(Ok(true))
    }

    /// The offset of the next event of a shard. The answers to later questions include all earlier
    /// events.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn end_of_events(&self, shard: &Shard) -> Result<Offset, Unanswered> {
        let own = shard.replica().map(|state| state.next_offset());
        match own {
            Some(end) => Ok(end),
            None => self.ask_progress(shard, Respondent::Replica).await,
        }
    }

    #[runtime::boxed_future]
    async fn ask_progress(&self, shard: &Shard, of: Respondent) -> Result<Offset, Unanswered> {
        let query = v1::ReplicaProgressQuery {};
        let progress = self.ask(shard, &AskProgress, query, of).await?;
        shard.acknowledge(progress.applied_index);
        Ok(Offset(progress.next_offset))
    }
}
