//! The work of a shard's leader on its history, and access to the histories of all shards.
//!
//! `rows ─► **history** ─► the shard's log`. The leader reads and calculates on a thread that may
//! block, and proposes the results. A result has no effect if the rows have changed meanwhile, so a
//! new leader goes on without knowing what the old one was doing.

mod closing;
mod closing_pace;
mod day_copy;
mod import;
mod lacking_days;
mod own_rows;
mod present_rows;
mod reading;
mod remote_rows;
mod repairs;
mod retention;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_shard::history::{HistoryReader, ShardRows};
use meridian_shard::{MetaState, log};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::router::ShardIndex;
use crate::shards::{Shard, Shards};
pub use lacking_days::have_all_days;
use own_rows::AskRows;
pub use own_rows::{SharedChunks, read_stored};
pub use reading::HistoryError;
use remote_rows::ReadPurpose;

/// Interval between two looks for work.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the replicas of other shards may take to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a node that all its shards need for the work on their histories.
pub struct HistoryKeeper {
    shards: Arc<Shards>,
    /// Has the former versions of the fences.
    meta: Arc<Mutex<MetaState>>,
    /// Limit of the histories of all shards together.
    pub bytes_max: u64,
    /// One shard calculates at a time, so that clients have the other cores.
    turn: Semaphore,
    /// One shard writes a copied page at a time, for the same reason.
    copy_turn: Semaphore,
    /// Set if the node has a folder for the archive.
    pub archive: Arc<OnceLock<SharedChunks>>,
}

impl HistoryKeeper {
    pub fn new(shards: Arc<Shards>, meta: Arc<Mutex<MetaState>>, bytes_max: u64) -> Self {
        shards.questions.register(lacking_days::AskLackingDays);
        let archive = Arc::default();
        shards.questions.register(AskRows(Arc::clone(&archive)));
        shards
            .questions
            .register(retention::AskSurplus { bytes_max });
        HistoryKeeper {
            shards,
            meta,
            bytes_max,
            turn: Semaphore::new(1),
            copy_turn: Semaphore::new(1),
            archive,
        }
    }

    /// Calls `read` with the history of all shards but `left_out`, on a thread that may block. The
    /// history has all that this node had applied at the call. Shards without a replica, and days
    /// that are not copied yet, are read from other nodes.
    ///
    /// # Errors
    /// [`HistoryError`].
    pub async fn read_without<T: Send + 'static>(
        &self,
        left_out: &[ShardIndex],
        read: impl FnOnce(&HistoryReader<'_>) -> T + Send + 'static,
    ) -> Result<T, HistoryError> {
        let question = AskRows(Arc::clone(&self.archive));
        reading::read_all(
            &self.shards,
            left_out,
            (&question, ReadPurpose::Query),
            read,
        )
        .await
    }

    /// Works for shard `index` while this node leads it, until `stop` is set.
    pub async fn run(self: Arc<Self>, index: ShardIndex, mut stop: watch::Receiver<bool>) {
        let shard = self.shards.get(index);
        let mut leads = shard.leading.watch();
        while !*stop.borrow() {
            let is_leader = *leads.borrow_and_update();
            let work = async {
                tokio::join!(
                    biased;
                    repairs::run(&self, shard),
                    closing::run(&self, shard),
                    retention::run(&self, shard),
                    import::run(shard),
                    lacking_days::begin_versions(&self.shards, shard),
                )
            };
            tokio::select! {
                biased;
                _ = stop.changed() => return,
                changed = leads.changed() => if changed.is_err() { return },
                _ = work, if is_leader => {}
            }
            for name in [
                "meridian_history_bytes",
                "meridian_history_archived_bytes",
                "meridian_repairs_waiting",
            ] {
                metrics::gauge!(name, "shard" => shard.name.clone()).set(0.0);
            }
        }
    }

    /// Calls `calculate` with the history and the rows of `shard`. `needs_others`: some devices
    /// have rows in other shards, whose replicas must be up to date then.
    async fn calculate<T: Send + 'static>(
        &self,
        (shard, needs_others): (&Shard, bool),
        calculate: impl for<'a> FnOnce(&HistoryReader<'a>, ShardRows<'a>) -> T + Send + 'static,
    ) -> Option<T> {
        // The other nodes answer when they have caught up.
        let stored = || Vec::from_iter(self.shards.iter().filter(|other| other.has_replica()));
        let replicas = stored();
        if needs_others {
            let mut caught_up = Vec::new();
            for other in &replicas {
                caught_up.push(other.catch_up(CATCH_UP_TIMEOUT));
            }
            if join_all(caught_up).await.contains(&false) {
                return None;
            }
        }
        let _turn = self.turn.acquire().await;
        // A replica that has come meanwhile may lag.
        if needs_others && stored().len() > replicas.len() {
            return None;
        }
        let name = shard.name.clone();
        let with_own = move |history: &HistoryReader<'_>| {
            let own = history.0.iter().find(|own| own.name == name);
            own.map(|own| calculate(history, *own))
        };
        let question = AskRows(Arc::clone(&self.archive));
        let asking = (&question, ReadPurpose::Calculation);
        let read = reading::read_all(&self.shards, &[], asking, with_own);
        read.await.ok().flatten()
    }
}

/// Waits for the next look for work. Returns the rules of the history, and the clock of the log.
async fn next_round(shard: &Shard, interval: Duration) -> (log::HistoryRules, i64) {
    loop {
        runtime::sleep_interval(interval).await;
        let rules = shard.state.lock().settings().history;
        if let Some(round) = rules.zip(shard.leader.now_ms()) {
            return round;
        }
    }
}
