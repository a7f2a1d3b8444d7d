//! The single thread that writes the Raft logs of all groups: many appends, one write, one flush.
//!
//! `append, vote, truncate, purge ─► **writer** ─► disk ─► done`. Submissions complete in order.
//! Those that come during a flush share the next one, so a lone append does not wait, and a busy
//! node flushes no more often than its disk allows. The first failure ends the process, because the
//! content of the disk is unknown after a failed flush; the process then restarts from the data on
//! disk. A full disk is no such failure: the writer [waits for space](super::space).

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use rocksdb::{WriteBatch, WriteOptions};
use tokio::sync::{mpsc, oneshot};

use crate::codec::Types;
use crate::database::flush_times::FlushTimes;
use crate::database::flush_window::{FlushWindow, WindowClock};
use crate::database::space::Space;
use crate::database::{Database, Family, log_tables};
use crate::log_files::{CompactionPace, CompactionRoom, LogAppender};
use crate::stored_log::LogUpdate;

/// Maximum of queued submissions. Further callers wait.
const WAITING_MAX: usize = 4096;
/// Maximum of submissions in one flush.
const BATCH_MAX: usize = 1024;
/// Time that a flush waits for more submissions if it has fewer than the previous flush. So busy
/// groups share a flush. A lone group does not wait, nor do groups that submit together.
const BATCH_DELAY: Duration = Duration::from_micros(200);
/// A batch is closed at this number of bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// A change in one column, or in the log of a group.
pub(crate) enum ColumnChange {
    Put(Family, Vec<u8>, Vec<u8>),
    Delete(Family, Vec<u8>),
    /// Deletes from the first key to before the second.
    DeleteRange(Family, Vec<u8>, Vec<u8>),
    /// Reaches the disk with the other changes of its submission, or after them.
    Log(Arc<str>, LogUpdate),
}

/// The callback of a submission.
pub(crate) enum WriteCallback {
    Flushed(IOFlushed<Types>),
    Notify(oneshot::Sender<()>),
}

pub(crate) struct WriteSubmission {
    /// Without any, the writer only looks for log files to free.
    pub(crate) changes: Vec<ColumnChange>,
    pub(crate) done: WriteCallback,
}

pub(crate) type WriteQueue = mpsc::Sender<WriteSubmission>;

/// Where the logs are written.
pub(crate) enum LogTarget {
    Files(Box<LogAppender>),
    /// RocksDB, until the next start.
    Tables,
}

/// The state of the thread.
pub(crate) struct Writer {
    pub(crate) store: Arc<Database>,
    pub(crate) space: Space,
    pub(crate) flush_times: FlushTimes,
    pub(crate) fsync: bool,
    pub(crate) target: LogTarget,
    pub(crate) window_clock: WindowClock,
}

impl Writer {
    /// Starts the thread. It ends when all senders are dropped.
    pub(crate) fn start(self) -> io::Result<(WriteQueue, JoinHandle<()>)> {
        let (queue, submissions) = mpsc::channel(WAITING_MAX);
        let thread = std::thread::Builder::new().name("raft-writer".into());
        Ok((queue, thread.spawn(move || self.run(submissions))?))
    }

    fn run(mut self, mut submissions: mpsc::Receiver<WriteSubmission>) {
        let flushes = metrics::counter!("meridian_raft_flushes_total");
        let flush_seconds = metrics::histogram!("meridian_raft_flush_seconds");
        let (mut rounds, mut pace) = (FlushRounds::default(), CompactionPace::default());
        loop {
            let first = match self.compact_until_submission(&mut submissions, &mut pace) {
                Ok(Some(first)) => first,
                Ok(None) => return,
                Err(error) => return self.report(&error),
            };
            let window_end = self.window_clock.get().and_then(|clock| clock());
            let (round, bytes) = rounds.gather(first, &mut submissions, window_end);
            if let LogTarget::Files(appender) = &mut self.target
                && round.iter().any(|submission| submission.changes.is_empty())
            {
                appender.consider_compaction();
            }
            if bytes == 0 {
                complete(round);
                continue;
            }
            if let Err(error) = self.space.wait_for_room(bytes as u64) {
                return fail(round, &error.to_string());
            }
            self.flush_times.begin(bytes);
            if let Err(error) = self.write(&round) {
                self.report(&error);
                return fail(round, &error.to_string());
            }
            self.flush_times.end(&flush_seconds);
            flushes.increment(1);
            pace.note_append(bytes);
            complete(round);
        }
    }

    fn report(&self, error: &io::Error) {
        let reason = format!("the Raft log could not be written: {error}");
        self.store.write_failed(error, &reason);
    }

    /// Frees log files, and returns the next submission; `None` if all senders are dropped. A step
    /// that is due comes first, so that the compaction goes on under full load.
    fn compact_until_submission(
        &mut self,
        submissions: &mut mpsc::Receiver<WriteSubmission>,
        pace: &mut CompactionPace,
    ) -> io::Result<Option<WriteSubmission>> {
        while let LogTarget::Files(appender) = &mut self.target
            && appender.wants_compaction()
        {
            let (now, is_tight) = (Instant::now(), self.space.is_tight());
            let is_urgent = is_tight || !appender.files().is_rewritten();
            let pause_end = pace.pause_end(now).filter(|_| !is_urgent);
            if pause_end.is_none() {
                appender.compact(CompactionRoom {
                    free_bytes: (self.space.measure_free()).saturating_sub(self.space.floor()),
                    is_tight,
                    step_bytes: pace.step_bytes(),
                })?;
                pace.note_step(now, Instant::now());
            }
            if let Poll::Ready(submission) = receive_until(submissions, pause_end.unwrap_or(now)) {
                return Ok(submission);
            }
        }
        let submission = submissions.blocking_recv();
        // The bytes that come between two passes are no backlog of the next one.
        *pace = CompactionPace::default();
        Ok(submission)
    }

    fn write(&mut self, round: &[WriteSubmission]) -> io::Result<()> {
        let store = &*self.store;
        let (mut batch, mut of_logs) = (None::<WriteBatch>, Vec::new());
        for change in round.iter().flat_map(|submission| &submission.changes) {
            match change {
                ColumnChange::Log(group, change) => of_logs.push((&**group, change)),
                ColumnChange::Put(column, key, value) => {
                    (batch.get_or_insert_default()).put_cf(&store.column(*column), key, value);
                }
                ColumnChange::Delete(column, key) => {
                    (batch.get_or_insert_default()).delete_cf(&store.column(*column), key);
                }
                ColumnChange::DeleteRange(column, from, to) => {
                    let batch = batch.get_or_insert_default();
                    batch.delete_range_cf(&store.column(*column), from, to);
                }
            }
        }
        if let LogTarget::Files(appender) = &mut self.target {
            // Also without fsync: the log must not reach the disk before these rare changes.
            batch.map_or(Ok(()), |batch| store.write_logged(batch, true))?;
            return appender.append(of_logs);
        }
        let mut batch = batch.unwrap_or_default();
        let sweeps = log_tables::add_to_batch(store, &mut batch, of_logs);
        let sweeps = sweeps.map_err(io::Error::other)?;
        store.write_logged(batch, self.fsync)?;
        if sweeps {
            let mut options = WriteOptions::default();
            options.set_sync(self.fsync);
            store.sweep(Family::Log, &options)?;
        }
        Ok(())
    }
}

/// Decides which submissions share a flush.
#[derive(Default)]
struct FlushRounds {
    /// The number of submissions in the last flush.
    expected: usize,
    window: FlushWindow,
}

impl FlushRounds {
    /// Returns the submissions of the next flush, and their size.
    fn gather(
        &mut self,
        first: WriteSubmission,
        submissions: &mut mpsc::Receiver<WriteSubmission>,
        window_end: Option<Instant>,
    ) -> (Vec<WriteSubmission>, usize) {
        let (mut round, mut bytes, mut next) = (Vec::new(), 0, Some(first));
        let mut may_pause = true;
        while let Some(submission) = next {
            if let Some(end) = window_end
                && let Some(ColumnChange::Log(group, _)) = submission.changes.first()
            {
                self.window.note(end, group);
            }
            bytes += size(&submission);
            round.push(submission);
            if round.len() == BATCH_MAX || bytes >= BATCH_BYTES_MAX {
                break;
            }
            if let Some(end) = window_end.filter(|end| self.window.awaits_groups(*end)) {
                let Poll::Ready(received) = receive_until(submissions, end) else {
                    break;
                };
                next = received;
                continue;
            }
            if std::mem::take(&mut may_pause) && round.len() + submissions.len() < self.expected {
                std::thread::sleep(BATCH_DELAY);
            }
            next = submissions.try_recv().ok();
        }
        self.expected = round.len();
        (round, bytes)
    }
}

/// `blocking_recv` with a deadline, which tokio offers only inside a runtime.
fn receive_until<T>(receiver: &mut mpsc::Receiver<T>, deadline: Instant) -> Poll<Option<T>> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        let received = receiver.poll_recv(&mut Context::from_waker(&waker));
        let rest = deadline.saturating_duration_since(Instant::now());
        if received.is_ready() || rest.is_zero() {
            return received;
        }
        std::thread::park_timeout(rest);
    }
}

/// A function that makes the writer look for log files to free. It does not keep the writer alive.
pub(crate) fn compaction_trigger(queue: &WriteQueue) -> impl Fn() + Send + use<> {
    let queue = queue.downgrade();
    move || {
        let (changes, done) = (Vec::new(), WriteCallback::Notify(oneshot::channel().0));
        // A writer with a full queue looks at its next purge or file.
        let _busy = (queue.upgrade())
            .map(|queue| queue.try_send(WriteSubmission { changes, done }).is_err());
    }
}

fn complete(round: Vec<WriteSubmission>) {
    for submission in round {
        match submission.done {
            WriteCallback::Flushed(callback) => callback.io_completed(Ok(())),
            WriteCallback::Notify(sender) => {
                // The caller may have stopped waiting; the change is still valid.
                let _receiver_dropped = sender.send(());
            }
        }
    }
}

/// Reports the failure to the waiting callers. For a [`WriteCallback::Notify`], the caller finds
/// its channel closed.
fn fail(round: Vec<WriteSubmission>, reason: &str) {
    for submission in round {
        if let WriteCallback::Flushed(callback) = submission.done {
            callback.io_completed(Err(io::Error::other(reason.to_owned())));
        }
    }
}

fn size(submission: &WriteSubmission) -> usize {
    let change = |change: &ColumnChange| match change {
        ColumnChange::Put(_, key, value) => key.len() + value.len(),
        ColumnChange::Delete(_, key) => key.len(),
        ColumnChange::DeleteRange(_, from, to) => from.len() + to.len(),
        ColumnChange::Log(group, change) => group.len() + change.bytes(),
    };
    submission.changes.iter().map(change).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::flush_window::STREAK_MIN;

    fn submission(group: &str) -> WriteSubmission {
        WriteSubmission {
            changes: vec![ColumnChange::Log(group.into(), LogUpdate::Delete)],
            done: WriteCallback::Notify(oneshot::channel().0),
        }
    }

    #[test]
    fn a_flush_waits_for_a_late_group_but_only_within_a_window() {
        let (queue, mut submissions) = mpsc::channel(9);
        let mut rounds = FlushRounds::default();
        let mut flushed = |end| {
            rounds
                .gather(submission("a"), &mut submissions, end)
                .0
                .len()
        };
        let after_s = |seconds| Some(Instant::now() + Duration::from_secs(seconds));
        let submit = || assert!(queue.try_send(submission("b")).is_ok());
        for window in 0..u64::from(STREAK_MIN) {
            submit();
            assert_eq!(flushed(after_s(window)), 2);
        }
        assert_eq!(flushed(None), 1);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // Later than a flush outside a window would wait.
                std::thread::sleep(100 * BATCH_DELAY);
                submit();
            });
            assert_eq!(flushed(after_s(60)), 2);
        });
        assert_eq!(flushed(after_s(0)), 1, "the window has ended");
    }
}
