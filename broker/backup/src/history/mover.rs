//! Keeps the archive for the shards that this node leads: moves old days there, replaces chunks
//! with erased devices, and deletes the objects that no backup needs.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use meridian_base::runtime;
use meridian_core::history;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_shard::history::{ArchiveWork, ShardRows};
use meridian_shard::{Reply, log};

use super::chunks::{ChunkReader, HistoryChunkError};
use super::give_up::advice;
use crate::archive::Archive;
use crate::archive_error::{ArchiveDamage, ArchiveError};
use crate::records::{ancestry, identity};
use crate::schedule_state::ScheduleOptions;

/// Interval between two looks for work.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a round that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(8);
/// Interval between two checks that this node can read the archive.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between two searches for objects to delete.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// For clocks that differ.
const SWEEP_MARGIN_MS: i64 = 3_600_000;
/// Chunks that are uploaded at the same time.
const UPLOADS_MAX: usize = 2;
/// Deleted objects and folders of one command.
const SWEPT_MAX: usize = 100;
/// Days of which a chunk is read, to tell damage from a wrong folder or key.
const SAMPLED_DAYS_MAX: usize = 16;

/// Code of the problem that this node cannot change the archive.
const FAILED: &str = "history_archive_failed";
/// Code of the problem that this node cannot read it.
const UNREADABLE: &str = "history_archive_unreadable";

/// Why the archive of the history cannot be changed.
#[derive(Debug, thiserror::Error)]
enum HistoryMoveError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Chunk(#[from] HistoryChunkError),
    /// The shard cannot read a chunk that it has to replace.
    #[error("{reason}; {advice}")]
    UnreadableDay { reason: String, advice: String },
    #[error(
        "only {sharing} of the {voters} voters of {shard} use {place} with the key of this node: \
         give all nodes the same [backup] and history.archive_after"
    )]
    NotShared {
        sharing: usize,
        voters: usize,
        shard: String,
        place: String,
    },
}

struct ArchiveMover {
    options: ScheduleOptions,
    node: Arc<Node>,
    reader: Arc<ChunkReader>,
}

/// See the module.
pub(crate) async fn run(options: ScheduleOptions, node: Arc<Node>, reader: Arc<ChunkReader>) {
    let mover = ArchiveMover {
        options,
        node,
        reader,
    };
    tokio::join!(mover.keep(), mover.check());
}

impl ArchiveMover {
    async fn keep(&self) {
        let problems = &self.node.cluster.problems;
        let mut next_sweep = runtime::now();
        let mut is_marked = false;
        loop {
            runtime::sleep(ROUND_INTERVAL).await;
            let (mut failure, sweeps) = (None, runtime::now() >= next_sweep);
            if !is_marked {
                let marked = self.mark_this_node().await;
                is_marked = matches!(marked, Ok(true));
                failure = marked.err();
            }
            for shard in self.node.shards.iter() {
                failure = failure.or(self.move_days(shard).await.err());
                if sweeps {
                    failure = failure.or(self.sweep(shard).await.err());
                }
            }
            let Some(error) = failure else {
                problems.resolve(FAILED, "");
                if sweeps {
                    next_sweep = runtime::now() + SWEEP_INTERVAL;
                }
                continue;
            };
            let reason = format!("the archive of the history cannot be changed: {error}");
            let next_step = "remove the cause; old days stay on the nodes meanwhile";
            problems.report(FAILED, "", reason, next_step.to_owned());
            runtime::sleep(RETRY_DELAY).await;
        }
    }

    /// Failed requests are repeated with the next round.
    fn open(&self) -> Result<Arc<Archive>, ArchiveError> {
        Ok(Arc::new(self.options.open()?.without_retries()))
    }

    /// Shows the other nodes that this one has their folder and key, if the archive is in use.
    /// Returns whether it has done so.
    async fn mark_this_node(&self) -> Result<bool, HistoryMoveError> {
        let is_used = self.options.archive_after.is_some() || !self.archived_days().is_empty();
        if is_used {
            self.open()?.mark_node(self.node.id).await?;
        }
        Ok(is_used)
    }

    /// Opens the folder for the rows of a shard. They must not go to a folder that only this node
    /// has, or get another key than the earlier ones.
    async fn open_shared(&self, shard: &Shard) -> Result<Arc<Archive>, HistoryMoveError> {
        let (archive, voters) = (self.open()?, shard.group.status().voters);
        let mut sharing = 0;
        for voter in voters.keys() {
            sharing += usize::from(archive.has_node_mark(*voter).await?);
        }
        if sharing <= voters.len() / 2 {
            return Err(HistoryMoveError::NotShared {
                sharing,
                voters: voters.len(),
                shard: shard.name.clone(),
                place: archive.place().to_owned(),
            });
        }
        self.check_folder_and_key(&archive).await?;
        Ok(archive)
    }

    /// Fails unless the earlier days were written to this folder with this key. One readable chunk
    /// proves that, however many others are damaged.
    async fn check_folder_and_key(&self, archive: &Archive) -> Result<(), HistoryMoveError> {
        let (days, mut found) = (self.archived_days(), None);
        let step = days.len() / SAMPLED_DAYS_MAX + 1;
        for (day, shard) in days.into_iter().rev().step_by(step) {
            match self.read_sample(shard, day).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(HistoryChunkError::Damaged(damage))) => found = Some(damage),
                Some(Err(outage)) => return Err(outage.into()),
                None => {}
            }
        }
        let Some(damage) = found else {
            return Ok(());
        };
        // A young archive may have no other chunk than the damaged one.
        let is_there = matches!(damage, ArchiveDamage::HistoryChunk { .. });
        if is_there && !archive.has_mark_of_other_key().await? {
            return Ok(());
        }
        Err(HistoryChunkError::Damaged(damage).into())
    }

    /// The days with chunks, oldest first, each with its shard.
    fn archived_days(&self) -> Vec<(i64, &Shard)> {
        let mut all = Vec::new();
        for shard in self.node.shards.iter() {
            if let Some(state) = shard.replica() {
                let days = state.history_days().archived();
                let days = days.filter(|(_, archive)| archive.bytes > 0);
                all.extend(days.map(|(day, _)| (day, shard)));
            }
        }
        all.sort_by_key(|(day, _)| *day);
        all
    }

    /// Reads a chunk of a day; `None` if this node knows none.
    async fn read_sample(&self, shard: &Shard, day: i64) -> Option<Result<(), HistoryChunkError>> {
        let reader = Arc::clone(&self.reader);
        let read = move |own: ShardRows<'_>| Some(reader.read(&own.any_chunk(day)?).map(drop));
        history::read_stored(shard, read).await.flatten()
    }

    fn due_days(&self, shard: &Shard) -> Vec<i64> {
        let after = self.options.archive_after;
        let after_ms = after.map(|after| i64::try_from(after.as_millis()).unwrap_or(i64::MAX));
        let due = |now_ms| {
            let state = shard.replica()?;
            Some(state.history_days().due_for_archive(after_ms, now_ms))
        };
        shard.time_as_leader_ms().and_then(due).unwrap_or_default()
    }

    /// A day with an unreadable chunk must not hold up the other ones, but a failed upload ends the
    /// round.
    async fn move_days(&self, shard: &Shard) -> Result<(), HistoryMoveError> {
        let days = self.due_days(shard);
        if days.is_empty() {
            return Ok(());
        }
        let (archive, mut unreadable) = (self.open_shared(shard).await?, Ok(()));
        for day in days {
            while self.due_days(shard).contains(&day) {
                let is_done = match self.next_work(shard, day).await {
                    Ok(Some(work)) => upload(&archive, shard, work).await?,
                    Ok(None) => false,
                    Err(error) => {
                        unreadable = Err(error);
                        false
                    }
                };
                if !is_done {
                    break;
                }
            }
        }
        unreadable
    }

    /// `None` if the day or the leader has changed. The next round tries again.
    async fn next_work(
        &self,
        shard: &Shard,
        day: i64,
    ) -> Result<Option<ArchiveWork>, HistoryMoveError> {
        let upload = || {
            let state = shard.replica()?;
            state.history_days().upload_of(day).map(str::to_owned)
        };
        if upload().is_none() {
            let begin = log::ChangeHistory {
                begin_upload: Some(day),
                ..Default::default()
            };
            propose(shard, begin).await;
        }
        let Some(upload) = upload() else {
            return Ok(None);
        };
        let reader = Arc::clone(&self.reader);
        let find = move |own: ShardRows<'_>| own.archive_work((day, &upload), &*reader);
        let work = history::read_stored(shard, find).await;
        work.unwrap_or(Ok(None))
            .map_err(|reason| HistoryMoveError::UnreadableDay {
                reason,
                advice: advice(&shard.name, day),
            })
    }

    /// The time before which no backup of this cluster or its predecessors has begun.
    async fn unneeded_before_ms(&self, archive: &Archive) -> Result<i64, ArchiveError> {
        let listed = archive.list().await?;
        let mut own = ancestry(&self.node).predecessors;
        own.insert(identity(&self.node));
        let backups = listed.backups.iter().map(|(_, manifest)| manifest);
        let backups = backups.filter(|manifest| own.contains(&manifest.origin.cluster_id));
        let oldest_ms = backups.map(|manifest| manifest.begun_ms()).min();
        // A backup with a damaged manifest may be the oldest one.
        let oldest_ms = oldest_ms.filter(|_| listed.unreadable.is_empty());
        Ok(oldest_ms.map_or(0, |oldest_ms| oldest_ms - SWEEP_MARGIN_MS))
    }

    /// Deletes the objects that the state has given up before the oldest backup.
    async fn sweep(&self, shard: &Shard) -> Result<(), HistoryMoveError> {
        if !shard.leading.leads() || garbage_of(shard, i64::MAX).await.is_empty() {
            return Ok(());
        }
        let archive = self.open_shared(shard).await?;
        let before_ms = self.unneeded_before_ms(&archive).await?;
        loop {
            let mut change = log::ChangeHistory::default();
            for garbage in garbage_of(shard, before_ms).await {
                // The newer ones are locked for longer.
                if !archive.delete_history(&garbage.path).await? {
                    break;
                }
                change.swept.push(garbage);
            }
            if change.swept.is_empty() || !propose(shard, change).await {
                return Ok(());
            }
        }
    }

    /// Reads an old chunk now and then, so that a new folder or key is noticed before a question.
    async fn check(&self) {
        let problems = &self.node.cluster.problems;
        loop {
            let oldest = self.archived_days().first().copied();
            if let Some((day, shard)) = oldest
                && let Some(Err(error)) = self.read_sample(shard, day).await
            {
                let reason = format!("the archive of the history cannot be read: {error}");
                let next_step = match error {
                    HistoryChunkError::Damaged(_) => format!(
                        "after a change of [backup], copy the folder `history` to the new place, \
                         and keep the key; {}",
                        advice(&shard.name, day)
                    ),
                    _ => "repair the storage, or correct [backup]".to_owned(),
                };
                problems.report(UNREADABLE, "", reason, next_step);
                runtime::sleep(RETRY_DELAY).await;
            } else {
                problems.resolve(UNREADABLE, "");
                runtime::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

/// Returns whether the shard has taken the chunks.
async fn upload(
    archive: &Arc<Archive>,
    shard: &Shard,
    work: ArchiveWork,
) -> Result<bool, ArchiveError> {
    let ArchiveWork { chunks, mut piece } = work;
    let mut uploads = Vec::new();
    for chunk in chunks {
        uploads.push(Arc::clone(archive).store_history(&piece.upload, chunk));
    }
    let names = stream::iter(uploads).buffered(UPLOADS_MAX);
    let names: Vec<String> = names.try_collect().await?;
    for (chunk, name) in piece.chunks.iter_mut().zip(names) {
        chunk.name = name;
    }
    let change = log::ChangeHistory {
        archived: Some(Box::new(piece)),
        ..Default::default()
    };
    Ok(propose(shard, change).await)
}

/// Returns whether the command had an effect. Otherwise the leader finds its work again.
async fn propose(shard: &Shard, change: log::ChangeHistory) -> bool {
    let reply = shard.propose(log::command::Body::ChangeHistory(change));
    matches!(reply.await, Ok(Reply::Done))
}

/// The oldest objects and folders that the state has given up before a time.
async fn garbage_of(shard: &Shard, before_ms: i64) -> Vec<log::ArchiveGarbage> {
    let find = move |own: ShardRows<'_>| own.archive_garbage(before_ms, SWEPT_MAX);
    history::read_stored(shard, find).await.unwrap_or_default()
}
