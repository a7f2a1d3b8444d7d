//! The rows of a replica of this node, for its own readers and for those of other nodes.
//!
//! `store, archive ─► **own rows** ─► reading, or the remote rows of another node`.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_proto::cluster::v1::{self, history_page::KeyAndValue};
use meridian_shard::history::{ArchivedRows, ChunkSource, ShardRows};
use meridian_shard::{Rows, ShardState, log};
use tokio::sync::watch;

use super::present_rows::{AbsentRows, PresentRows};
use crate::shards::{Question, Shard, Shards, StateSource};

/// How long the store may take to get what the state has. It needs milliseconds, unless a snapshot
/// replaces it.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Rows of one range in an answer. A reader of an index takes as many at a time.
const PAGE_ROWS_MAX: usize = 256;
/// An answer ends with the row that exceeds this size.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The chunks of the archive, for any thread.
pub type SharedChunks = Arc<dyn ChunkSource + Send + Sync>;

/// The archive of a node that has no folder for it.
struct NoArchive;

impl ChunkSource for NoArchive {
    fn chunk(&self, _: &str) -> Result<Arc<log::ArchiveChunk>, String> {
        Err("its configuration lacks the section [backup] of the other nodes".to_owned())
    }
}

/// A replica at the beginning of a read.
pub(super) struct StoredReplica {
    /// The beginnings of the keys of the days that it has yet to copy.
    pub(super) lacking: Vec<Vec<u8>>,
    /// They change when the replica goes, or when a snapshot replaces it.
    watched: Vec<watch::Receiver<bool>>,
}

impl StoredReplica {
    /// False if rows may have been deleted before they were read.
    pub(super) fn has_stayed(&self) -> bool {
        (self.watched.iter()).all(|watched| matches!(watched.has_changed(), Ok(false)))
    }
}

/// Waits until the store of a shard has all that its state has. `None` if that takes too long, or
/// if this node uses no replica.
#[runtime::boxed_future]
pub(super) async fn stored(shard: &Shard, begun: Instant) -> Option<StoredReplica> {
    let (usage, mut replacement) = (shard.watch_replica(), shard.reader.watch_replacement());
    let applied = shard.replica()?.progress();
    let is_stored = || {
        let is_replacing =
            (replacement.as_mut()).is_some_and(|watched| *watched.borrow_and_update());
        !is_replacing && ShardState::progress_in(&StateSource(&shard.reader)) >= applied
            || shard.is_removed()
    };
    let stored = runtime::poll_until(begun + STORE_TIMEOUT, Duration::from_millis(1), is_stored);
    stored.await.then(|| StoredReplica {
        lacking: shard.reader.lacking_sections(),
        watched: replacement.into_iter().chain([usage]).collect(),
    })
}

/// Calls `read` with the rows of one shard, without those of its archive. `None` while a snapshot
/// replaces them, if `read` needs a day that is not copied yet, and unless this node uses its
/// replica for the whole time.
pub async fn read_stored<T: Send + 'static>(
    shard: &Shard,
    read: impl FnOnce(ShardRows<'_>) -> T + Send + 'static,
) -> Option<T> {
    let replica = stored(shard, runtime::now()).await?;
    let (name, reader) = (shard.name.clone(), shard.reader.clone());
    let read = move || {
        let (own, other) = (StateSource(&reader), AbsentRows::default());
        let (name, lacking) = (&name, &replica.lacking);
        let rows = &PresentRows {
            own,
            lacking,
            other,
        };
        let result = read(ShardRows { name, rows });
        (replica.has_stayed() && !rows.other.were_read.get()).then_some(result)
    };
    runtime::blocking(read).await
}

/// The question for rows of the history. It has the archive of this node, if there is one.
#[derive(Clone)]
pub(super) struct AskRows(pub(super) Arc<OnceLock<SharedChunks>>);

impl AskRows {
    pub(super) fn chunks(&self) -> SharedChunks {
        let chunks = self.0.get().cloned();
        chunks.unwrap_or_else(|| Arc::new(NoArchive))
    }
}

impl Question for AskRows {
    const NAME: &'static str = "history_rows";
    // The source may have to fetch a chunk of the archive.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
    const TIMEOUT: Duration = Duration::from_secs(6);
    type Query = v1::HistoryRowsQuery;
    type Answer = v1::HistoryPages;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let chunks = self.chunks();
        let read = read_stored(shard, move |own| {
            let rows = ArchivedRows::new(own.rows, &*chunks);
            let pages = first_pages(&rows, &query.ranges);
            let failure = rows.take_failure();
            failure.map_or(Ok(pages), |reason| {
                Err(format!("it cannot read the archive: {reason}"))
            })
        });
        Ok(v1::HistoryPages {
            pages: read.await.ok_or("it is copying the shard")??,
            applied_index: shard.newest_shown_index(),
        })
    }
}

/// The first rows of as many of `ranges` as fit into an answer.
pub(super) fn first_pages(rows: &dyn Rows, ranges: &[v1::HistoryKeys]) -> Vec<v1::HistoryPage> {
    let (mut pages, mut bytes) = (Vec::new(), 0);
    for range in ranges {
        let mut page = v1::HistoryPage::default();
        let mut add = |key: &[u8], value: &[u8]| {
            page.has_more = page.rows.len() == PAGE_ROWS_MAX || bytes > ANSWER_BYTES_MAX;
            if !page.has_more {
                bytes += key.len() + value.len();
                let [key, value] = [key, value].map(Bytes::copy_from_slice);
                page.rows.push(KeyAndValue { key, value });
            }
            !page.has_more
        };
        if let Some(to) = &range.to {
            rows.scan_range(&range.from[..]..&to[..], range.is_reverse, &mut add);
        } else if let Some(value) = rows.get(&range.from) {
            add(&range.from, &value);
        }
        pages.push(page);
        if bytes > ANSWER_BYTES_MAX {
            break;
        }
    }
    pages
}
