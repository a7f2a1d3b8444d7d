//! The single thread that writes the Raft logs of all groups: many appends, one batch, one flush.
//!
//! `append, vote, truncate, purge ─► **writer** ─► disk ─► done`. Submissions complete in order.
//! Those that come during a flush share the next one, so a lone append does not wait, and a busy
//! node flushes no more often than its disk allows. The first failure ends the process, because the
//! content of the disk is unknown after a failed flush; the process then restarts from the data on
//! disk. For the same reason the writer waits for disk space instead of trying a write that might
//! not fit.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use openraft::storage::IOFlushed;
use rocksdb::{ColumnFamilyRef, WriteBatch, WriteOptions};
use tokio::sync::{mpsc, oneshot};

use crate::codec::Types;
use crate::database::attachments::Held;
use crate::database::flush_times::FlushTimes;
use crate::database::space::Space;
use crate::database::watermark::Watermark;
use crate::database::{Database, Family};

/// Maximum of queued submissions. Further callers wait.
const WAITING_MAX: usize = 4096;
/// Maximum of submissions in one flush.
const BATCH_MAX: usize = 1024;
/// Time that a flush waits for more submissions if the previous flush had more than one. So busy
/// groups share a flush, and a lone append never waits.
const BATCH_DELAY: Duration = Duration::from_micros(200);
/// A batch is closed at this number of bytes.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// A change in one column.
pub(crate) enum ColumnChange {
    Put(Family, Vec<u8>, Vec<u8>),
    /// Stores the attachment of a log entry that is put in the same submission.
    Attach(Held),
    Delete(Family, Vec<u8>),
    /// Deletes from the first key to before the second.
    DeleteRange(Family, Vec<u8>, Vec<u8>),
}

/// The callback of a submission.
pub(crate) enum WriteCallback {
    Flushed(IOFlushed<Types>),
    Notify(oneshot::Sender<()>),
}

pub(crate) struct WriteSubmission {
    pub(crate) changes: Vec<ColumnChange>,
    pub(crate) done: WriteCallback,
}

pub(crate) type WriteQueue = mpsc::Sender<WriteSubmission>;

/// Starts the thread. It ends when all senders are dropped.
pub(crate) fn start(
    store: Arc<Database>,
    space: Space,
    flush_times: FlushTimes,
    fsync: bool,
    on_failure: Arc<dyn Fn(&str) + Send + Sync>,
) -> io::Result<(WriteQueue, JoinHandle<()>)> {
    let (queue, mut submissions) = mpsc::channel::<WriteSubmission>(WAITING_MAX);
    // Without fsync, data may be lost, so there must be no mark.
    let watermark = fsync
        .then(|| Watermark::start(&store.path, Arc::clone(&on_failure)))
        .transpose()?;
    let thread = std::thread::Builder::new()
        .name("raft-writer".into())
        .spawn(move || {
            let flushes = metrics::counter!("meridian_raft_flushes_total");
            let flush_seconds = metrics::histogram!("meridian_raft_flush_seconds");
            let mut busy = false;
            while let Some(first) = submissions.blocking_recv() {
                let mut round = vec![first];
                let mut bytes = size(&round[0]);
                if busy {
                    std::thread::sleep(BATCH_DELAY);
                }
                while round.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
                    let Ok(next) = submissions.try_recv() else {
                        break;
                    };
                    bytes += size(&next);
                    round.push(next);
                }
                busy = round.len() > 1;
                if let Err(error) = space.wait_for_room(bytes as u64) {
                    fail(round, &error.to_string());
                    return;
                }
                let before = store.db.latest_sequence_number();
                flush_times.begin();
                if let Err(error) = write(&store, &round, fsync) {
                    on_failure(&format!("the Raft log could not be written: {error}"));
                    fail(round, error.as_ref());
                    return;
                }
                flush_times.end(&flush_seconds);
                flushes.increment(1);
                // States are written at the same time, so the exact sequence number of this batch
                // is unknown. It is above `before`.
                let marked = (watermark.as_ref()).map_or(Ok(()), |mark| mark.reached(before + 1));
                if let Err(error) = marked {
                    on_failure(&format!("the watermark could not be written: {error}"));
                    fail(round, &error.to_string());
                    return;
                }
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
        })?;
    Ok((queue, thread))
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

fn write(store: &Database, round: &[WriteSubmission], fsync: bool) -> Result<(), rocksdb::Error> {
    let mut batch = WriteBatch::default();
    let (mut held, mut sweeps) = (Vec::new(), false);
    for change in round.iter().flat_map(|submission| &submission.changes) {
        match change {
            ColumnChange::Attach(attachment) => held.push(attachment),
            ColumnChange::Put(column, key, value) => {
                batch.put_cf(&column_of(store, *column), key, value)
            }
            ColumnChange::Delete(column, key) => batch.delete_cf(&column_of(store, *column), key),
            ColumnChange::DeleteRange(column, from, to) => {
                sweeps |= *column == Family::Log;
                batch.delete_range_cf(&column_of(store, *column), from, to)
            }
        }
    }
    store.attach(&mut batch, Family::Log, held)?;
    let mut options = WriteOptions::default();
    options.set_sync(fsync);
    store.write(batch, &options)?;
    match sweeps {
        true => store.sweep(Family::Log, &options),
        false => Ok(()),
    }
}

fn column_of(store: &Database, column: Family) -> ColumnFamilyRef<'_> {
    store.column(column)
}

fn size(submission: &WriteSubmission) -> usize {
    let change = |change: &ColumnChange| match change {
        ColumnChange::Put(_, key, value) => key.len() + value.len(),
        ColumnChange::Attach((key, attachment)) => key.len() + attachment.bytes.len(),
        ColumnChange::Delete(_, key) => key.len(),
        ColumnChange::DeleteRange(_, from, to) => from.len() + to.len(),
    };
    submission.changes.iter().map(change).sum()
}
