//! The rows of the shards of which this node has no replica, or has yet to copy days.
//!
//! `own rows of a source ─► **remote rows** ─► reader`. The reader is synchronous. So it runs on a
//! thread of its own, and the calling task asks the sources for it. A simulation stays
//! deterministic: its thread waits while the reader runs.

use std::cell::RefCell;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::mpsc;

use bytes::Bytes;
use meridian_base::runtime::{self, join_all};
use meridian_proto::cluster::v1::{HistoryKeys, HistoryPage, HistoryRowsQuery};
use meridian_shard::{RowKeys, Rows};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::own_rows::AskRows;
use crate::shards::{Question as _, Respondent, Shard, Shards};

/// Threads of readers. Further readers wait.
const THREADS_MAX: usize = 256;

static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// Ranges to read, each list with the place of its shard among the remote ones.
type WantedRanges = Vec<(usize, Vec<HistoryKeys>)>;
/// The pages for each of [`WantedRanges`]; `None` if its shard has not answered.
type FetchedPages = Vec<Option<Vec<HistoryPage>>>;

/// The purpose of a read, which decides how other nodes are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadPurpose {
    /// It looks for the same keys in one shard after the other, so all are asked at once.
    Query,
    /// It needs few shards, and all that these have acknowledged.
    Calculation,
}

/// Runs `read` with the rows of the shards `remote`.
///
/// # Errors
/// No thread could be started.
pub(super) async fn read<T: Send + 'static>(
    (shards, remote): (&Shards, &[&Shard]),
    (question, purpose): (&AskRows, ReadPurpose),
    read: impl FnOnce(&RemoteHistory) -> T + Send + 'static,
) -> std::io::Result<T> {
    let place = THREADS.acquire().await;
    let ((to_task, mut from_thread), (to_thread, from_task)) = (mpsc::channel(), mpsc::channel());
    let ask = move |queries: WantedRanges| -> Option<FetchedPages> {
        to_task.send(queries).ok()?;
        from_task.recv().ok()
    };
    let (count, handle) = (remote.len(), Handle::try_current().ok());
    let thread = std::thread::Builder::new().name("history".to_owned());
    let thread = thread.spawn(move || {
        // The archive needs the runtime.
        let _held = (place, handle.as_ref().map(Handle::enter));
        read(&RemoteHistory::new(count, purpose, Box::new(ask)))
    })?;
    loop {
        let wait = move || (from_thread.recv(), from_thread);
        let queries;
        (queries, from_thread) = runtime::blocking(wait).await;
        let Ok(queries) = queries else {
            // The thread has dropped its sender, so it is ending.
            let ended = thread.join();
            return Ok(ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        };
        let mut asked = Vec::new();
        for (at, ranges) in queries {
            asked.push(ask_source(shards, remote[at], (question, purpose), ranges));
        }
        let _has_panicked = to_thread.send(join_all(asked).await);
    }
}

#[runtime::boxed_future]
async fn ask_source(
    shards: &Shards,
    shard: &Shard,
    (question, purpose): (&AskRows, ReadPurpose),
    ranges: Vec<HistoryKeys>,
) -> Option<Vec<HistoryPage>> {
    let respondent = match purpose {
        ReadPurpose::Query => Respondent::Replica,
        ReadPurpose::Calculation => Respondent::CurrentReplica,
    };
    let query = HistoryRowsQuery { ranges };
    let ask_member = || async {
        let node = shard.source().ok_or("the shard has no other member")?;
        shard.ask_node::<AskRows>(node, &query, respondent).await
    };
    // A replica of this node is not asked: it lacks the day.
    let answer = match shard.has_replica() {
        true => shard.retry_read(AskRows::TIMEOUT, ask_member).await,
        false => shards.ask(shard, question, query.clone(), respondent).await,
    };
    match answer {
        Ok(answer) => {
            // A point leaves the state of its device for a row. The next source must have that row.
            shard.acknowledge(answer.applied_index);
            Some(answer.pages)
        }
        Err(error) => {
            tracing::info!(%error, "Could not read the history of a shard on another node");
            None
        }
    }
}

/// The rows of one shard that have come, and were not read yet.
#[derive(Default)]
struct FetchedRows {
    /// They are asked for with the next query to any shard.
    announced: Vec<HistoryKeys>,
    /// The pages of the last announcement.
    ahead: HashMap<HistoryKeys, HistoryPage>,
    /// The page of the last range that was read here, or in an earlier shard.
    last: Option<(HistoryKeys, HistoryPage)>,
    /// The shard has not answered, and is not asked again.
    is_silent: bool,
    /// See [`Rows::take_failure`].
    has_failed: bool,
}

impl FetchedRows {
    fn has(&self, range: &HistoryKeys) -> bool {
        self.ahead.contains_key(range) || self.last.as_ref().is_some_and(|(of, _)| of == range)
    }

    fn take(&mut self, range: &HistoryKeys) -> Option<HistoryPage> {
        let last = self.last.take_if(|(of, _)| *of == *range);
        last.map(|(_, page)| page)
            .or_else(|| self.ahead.remove(range))
    }
}

/// The rows of all remote shards, on the thread of their reader.
pub(super) struct RemoteHistory {
    shards: RefCell<Vec<FetchedRows>>,
    purpose: ReadPurpose,
    /// Returns `None` if the caller has gone.
    ask: Box<dyn Fn(WantedRanges) -> Option<FetchedPages>>,
}

impl RemoteHistory {
    fn new(
        count: usize,
        purpose: ReadPurpose,
        ask: Box<dyn Fn(WantedRanges) -> Option<FetchedPages>>,
    ) -> Self {
        RemoteHistory {
            shards: RefCell::new((0..count).map(|_| FetchedRows::default()).collect()),
            purpose,
            ask,
        }
    }

    /// The rows of the remote shard at this place.
    pub(super) fn rows(&self, at: usize) -> RemoteRows<'_> {
        RemoteRows { history: self, at }
    }

    /// Whether a shard has not answered.
    pub(super) fn has_silent_shard(&self) -> bool {
        self.shards.borrow().iter().any(|shard| shard.is_silent)
    }

    /// The first rows of a range. `is_common`: the reader may want it of the later shards, too.
    fn page(&self, at: usize, range: &HistoryKeys, is_common: bool) -> HistoryPage {
        let shards = &mut *self.shards.borrow_mut();
        if !shards[at].has(range) && !shards[at].is_silent {
            let end = match self.purpose {
                ReadPurpose::Query if is_common => shards.len(),
                _ => at + 1,
            };
            self.fetch(shards, at..end, range);
        }
        let page = shards[at].take(range);
        shards[at].has_failed |= page.is_none();
        page.unwrap_or_default()
    }

    /// Asks the shards at `places` for `range`, and all shards for their announced rows.
    fn fetch(&self, shards: &mut [FetchedRows], places: Range<usize>, range: &HistoryKeys) {
        let mut queries = WantedRanges::new();
        for (at, shard) in shards.iter_mut().enumerate() {
            let mut ranges = std::mem::take(&mut shard.announced);
            if places.contains(&at) && !shard.has(range) {
                ranges.retain(|other| other != range);
                ranges.insert(0, range.clone());
            }
            if !ranges.is_empty() && !shard.is_silent {
                queries.push((at, ranges));
            }
        }
        let mut answers = (self.ask)(queries.clone()).unwrap_or_default().into_iter();
        for (at, ranges) in queries {
            let (shard, pages) = (&mut shards[at], answers.next().flatten());
            shard.is_silent = pages.is_none();
            for (of, page) in ranges.into_iter().zip(pages.unwrap_or_default()) {
                if of == *range {
                    shard.last = Some((of, page));
                } else {
                    shard.ahead.insert(of, page);
                }
            }
        }
    }
}

/// The rows of one remote shard.
pub(super) struct RemoteRows<'a> {
    history: &'a RemoteHistory,
    at: usize,
}

fn keys_of(from: &[u8], to: Option<&[u8]>, is_reverse: bool) -> HistoryKeys {
    HistoryKeys {
        from: Bytes::copy_from_slice(from),
        to: to.map(Bytes::copy_from_slice),
        is_reverse,
    }
}

impl Rows for RemoteRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let page = self.history.page(self.at, &keys_of(key, None, false), true);
        page.rows.first().map(|row| row.value.to_vec())
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        let mut rest = keys_of(keys.start, Some(keys.end), is_reverse);
        let mut page = self.history.page(self.at, &rest, true);
        while page.rows.iter().all(|row| visit(&row.key, &row.value))
            && let Some(last) = page.rows.last().filter(|_| page.has_more)
        {
            match is_reverse {
                true => rest.to = Some(last.key.clone()),
                false => rest.from = [&last.key[..], &[0]].concat().into(),
            }
            page = self.history.page(self.at, &rest, false);
        }
    }

    fn read_ahead(&self, keys: &dyn Fn() -> Vec<RowKeys>) {
        let range_of = |keys: RowKeys| match keys {
            RowKeys::One(key) => keys_of(&key, None, false),
            RowKeys::Range(keys) => keys_of(&keys.start, Some(&keys.end[..]), false),
        };
        let announced = keys().into_iter().map(range_of).collect();
        let shard = &mut self.history.shards.borrow_mut()[self.at];
        shard.ahead.clear();
        shard.announced = announced;
    }

    fn take_failure(&self) -> Option<String> {
        let shard = &mut self.history.shards.borrow_mut()[self.at];
        let reason = || "a shard on another node has not answered".to_owned();
        std::mem::take(&mut shard.has_failed).then(reason)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use meridian_shard::{MemoryStore, Writes as _};

    use super::super::own_rows::first_pages;
    use super::*;

    fn store() -> MemoryStore {
        let mut store = MemoryStore::default();
        (0..700_u16).for_each(|number| store.put(&number.to_be_bytes(), &number.to_le_bytes()));
        store
    }

    /// Three shards with the rows of [`store`], of which the last one is silent; and the number of
    /// round trips.
    fn three_shards() -> (RemoteHistory, Rc<Cell<usize>>) {
        let (store, trips) = (store(), Rc::new(Cell::new(0)));
        let counted = Rc::clone(&trips);
        let ask = move |queries: WantedRanges| -> Option<FetchedPages> {
            counted.set(counted.get() + 1);
            let queries = queries.iter();
            let answers = queries.map(|(at, of)| (*at < 2).then(|| first_pages(&store, of)));
            Some(answers.collect())
        };
        let history = RemoteHistory::new(3, ReadPurpose::Query, Box::new(ask));
        (history, trips)
    }

    fn scanned(rows: &dyn Rows, is_reverse: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (from, to, mut found) = ([0, 5], [2, 100], Vec::new());
        rows.scan_range(&from[..]..&to[..], is_reverse, &mut |key, value| {
            found.push((key.to_vec(), value.to_vec()));
            true
        });
        found
    }

    #[test]
    fn a_range_of_several_pages_has_the_rows_of_the_source_in_both_directions() {
        let (history, _) = three_shards();
        for is_reverse in [false, true] {
            let found = scanned(&history.rows(0), is_reverse);
            assert_eq!(found.len(), 607);
            assert_eq!(found, scanned(&store(), is_reverse));
        }
    }

    #[test]
    fn announced_rows_of_all_shards_come_in_one_round_trip() {
        let (history, trips) = three_shards();
        let keys = || Vec::from_iter((0..9).map(|last| RowKeys::One(vec![0, last])));
        (0..2).for_each(|at| history.rows(at).read_ahead(&keys));
        for last in 0..9 {
            for at in 0..2 {
                assert_eq!(history.rows(at).get(&[0, last]), Some(vec![last, 0]));
            }
        }
        assert_eq!(trips.get(), 1);
    }

    #[test]
    fn each_read_of_a_silent_shard_is_a_failure_and_a_missing_row_is_none() {
        let (history, trips) = three_shards();
        assert_eq!(history.rows(0).get(&[9, 9]), None);
        assert_eq!(history.rows(0).take_failure(), None);
        for _ in 0..2 {
            assert_eq!(history.rows(2).take_failure(), None);
            assert_eq!(history.rows(2).get(&[0, 1]), None);
            assert!(history.rows(2).take_failure().is_some());
        }
        assert_eq!(trips.get(), 1);
    }
}
