//! Copies the days that a snapshot has left out from the other nodes, the newest one first.
//!
//! `store of a member ─► pages ─► **day copy** ─► store`. The replica votes and serves meanwhile.

mod lost_days;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::raft::v1::{SectionPage, SectionPageQuery};
use meridian_raft::{SpaceLevel, Storage};
use prost::Message as _;

use super::HistoryKeeper;
use crate::router::ShardIndex;
use crate::shards::{GroupBackend, Question, Respondent, Shard, Shards};

const PROBLEM: &str = "history_incomplete";
/// Pause after a round in which a day could not be copied.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum wait of this replica for the entries that the source of a page has applied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the copy of a day has paused.
#[derive(Debug, thiserror::Error)]
enum DayCopyError {
    #[error("no other replica has sent a day ({0})")]
    NoSource(String),
    #[error("its replica lags")]
    Lagging,
    #[error("its disk is nearly full")]
    NoRoom,
    #[error("its store has failed ({0})")]
    Store(#[from] std::io::Error),
}

/// The question for a page of a day. It must not keep the store open.
struct AskPage(std::sync::Weak<GroupBackend>);

impl Question for AskPage {
    const NAME: &'static str = "day_page";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
    // A replica that is about to go may have the only whole copy.
    const INCLUDES_ASIDE: bool = true;
    type Query = SectionPageQuery;
    type Answer = SectionPage;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let storage = (self.0.upgrade()).and_then(|backend| backend.storage().cloned());
        let (storage, name) = (storage.ok_or("it is stopping")?, shard.name.clone());
        let page = runtime::blocking(move || storage.read_page(&name, &query)).await;
        let page = page.map_err(|error| error.to_string())?;
        page.ok_or_else(|| "it lacks the day, too".to_owned())
    }
}

impl HistoryKeeper {
    /// Completes the history of shard `index` at the start and after each snapshot, and lets other
    /// nodes copy from this one. Runs until it is aborted.
    pub async fn copy_days(
        self: Arc<Self>,
        index: ShardIndex,
        backend: Arc<GroupBackend>,
        problems: Problems,
    ) {
        let shard = self.shards.get(index);
        // The snapshots of a simulation are whole.
        let Some((storage, mut replacement)) =
            backend.storage().zip(shard.reader.watch_replacement())
        else {
            return;
        };
        (self.shards.questions).register(AskPage(Arc::downgrade(&backend)));
        (self.shards.questions).register(lost_days::AskRemains(Arc::downgrade(&backend)));
        let copy = DayCopy {
            keeper: &self,
            shard,
            storage,
            problems,
        };
        loop {
            copy.copy_all().await;
            if replacement.changed().await.is_err() {
                return;
            }
        }
    }
}

struct DayCopy<'a> {
    keeper: &'a HistoryKeeper,
    shard: &'a Shard,
    storage: &'a Storage,
    problems: Problems,
}

impl DayCopy<'_> {
    async fn copy_all(&self) {
        let (mut failure, mut lost_since) = (None, BTreeMap::new());
        loop {
            let lacking = self.shard.reader.lacking_sections();
            let mut left = lacking.len();
            self.report(left, failure.take().as_ref());
            if left == 0 {
                return;
            }
            // A day without a source must not hold up the other ones.
            for day in lacking.iter().rev() {
                match self.copy_day(day).await {
                    Ok(()) => left -= 1,
                    Err(error) => failure = Some(error),
                }
                self.report(left, failure.as_ref());
            }
            if left > 0 {
                self.give_up_lost(&mut lost_since).await;
                runtime::sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn copy_day(&self, day: &[u8]) -> Result<(), DayCopyError> {
        while let Some(query) = self.next_query(day).await? {
            let page = self.fetch(&query).await?;
            self.write(query, page).await?;
        }
        Ok(())
    }

    fn check_room(&self) -> Result<(), DayCopyError> {
        match self.storage.space().level() > SpaceLevel::Ample {
            true => Err(DayCopyError::NoRoom),
            false => Ok(()),
        }
    }

    async fn next_query(&self, day: &[u8]) -> Result<Option<SectionPageQuery>, DayCopyError> {
        self.check_room()?;
        let (storage, name, day) = (self.storage.clone(), self.shard.name.clone(), day.to_vec());
        Ok(runtime::blocking(move || storage.next_page_query(&name, &day)).await?)
    }

    async fn write(&self, query: SectionPageQuery, page: SectionPage) -> Result<(), DayCopyError> {
        let group = &self.shard.group;
        if !group.has_applied(page.applied_index, APPLY_TIMEOUT).await {
            return Err(DayCopyError::Lagging);
        }
        let (storage, name) = (self.storage.clone(), self.shard.name.clone());
        let bytes = page.encoded_len() as u64;
        // A page must not be written behind the deletion of the replica.
        let _stays = self.shard.replica_change.lock().await;
        let _turn = self.keeper.copy_turn.acquire().await;
        runtime::blocking(move || storage.write_page(&name, &query, &page)).await?;
        metrics::counter!("meridian_history_copied_bytes_total").increment(bytes);
        Ok(())
    }

    /// All other nodes, the members first. After a recovery, any node may still have a replica.
    fn sources(&self) -> Vec<NodeId> {
        let (members, forks) = (self.shard.other_members(), self.shard.group.forks());
        let mut others = Vec::from_iter(self.keeper.meta.lock().nodes().keys().copied());
        others.retain(|node| {
            *node != self.shard.machine.node()
                && !members.contains(node)
                && !forks.contains_key(node)
        });
        [members, others].concat()
    }

    async fn fetch(&self, query: &SectionPageQuery) -> Result<SectionPage, DayCopyError> {
        let (mut sources, mut reasons) = (self.sources(), Vec::new());
        if sources.is_empty() {
            reasons.push("the shard has no other member".to_owned());
        }
        while let Some(node) = self.shard.remote.source_among(&sources) {
            sources.retain(|source| *source != node);
            match self
                .shard
                .ask_node::<AskPage>(node, query, Respondent::Replica)
                .await
            {
                Ok(page) => return Ok(page),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(DayCopyError::NoSource(reasons.join("; ")))
    }

    fn report(&self, days: usize, failure: Option<&DayCopyError>) {
        let shard = &self.shard.name;
        metrics::gauge!("meridian_history_days_lacking", "shard" => shard.clone()).set(days as f64);
        if days == 0 {
            return self.problems.resolve(PROBLEM, shard);
        }
        let mut reason = format!("it has yet to copy {days} of the days of the history of {shard}");
        reason.extend(failure.map(|failure| format!(", and {failure}")));
        let next_step = match failure {
            Some(DayCopyError::NoSource(_)) => {
                "start the other nodes; if their data are lost, evict them, and the \
                 days that no replica has are given up"
            }
            Some(DayCopyError::NoRoom) => "free disk space on this node",
            _ => "wait for the copy before you stop or replace another node",
        };
        (self.problems).report(PROBLEM, shard, reason, next_step.to_owned());
    }
}

impl Drop for DayCopy<'_> {
    /// The problem ends with a shard that is removed.
    fn drop(&mut self) {
        self.report(0, None);
    }
}
