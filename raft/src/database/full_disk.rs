//! Keeps RocksDB usable when one of its writes finds the disk full.
//!
//! `database ─► **full disk** ─► space`. After a failed flush, RocksDB refuses all writes. It
//! resumes by itself when the disk has room for its largest memory table. The failed flush is
//! therefore held until then, so that the states can still be written and read in memory. The
//! writes that RocksDB refuses while it resumes are [repeated](Space::repeat_while_full).

use std::io;

use rocksdb::{ColumnFamilyRef, DB, FlushOptions, Options, WriteBatch, WriteOptions};

use super::space::Space;

/// The words of RocksDB for `ENOSPC`, in every locale. Its C API has no codes for errors.
const NO_SPACE: &str = "IO error: No space left on device";
/// A larger batch is copied only on a tight disk, because the copy raises the peak of the memory.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// An error of RocksDB, with the kind [`io::ErrorKind::StorageFull`] if the disk was full.
pub(crate) fn to_io_error(error: rocksdb::Error) -> io::Error {
    match error.as_ref().starts_with(NO_SPACE) {
        true => io::Error::new(io::ErrorKind::StorageFull, error),
        false => io::Error::other(error),
    }
}

/// Makes a flush that finds the disk full wait until `table_bytes_max` are free.
pub(crate) fn hold_failed_flushes(options: &mut Options, space: &Space, table_bytes_max: usize) {
    let space = space.clone();
    meridian_error_listener::on_failed_flush(options, move |message| {
        if message.starts_with(NO_SPACE) {
            space.wait_after_failed_flush(table_bytes_max as u64);
        }
    });
}

/// Writes `batch`, and repeats that while RocksDB refuses it because the disk is or was full.
pub(super) fn write(
    db: &DB,
    space: &Space,
    batch: WriteBatch,
    options: &WriteOptions,
) -> io::Result<()> {
    let write = |batch| db.write_opt(batch, options).map_err(to_io_error);
    let is_safe = || {
        space.measure_free();
        !space.is_tight() && check_resumed(db).is_ok()
    };
    // `write_opt` consumes the batch, so a second attempt needs a copy.
    if batch.size_in_bytes() > COPIED_BYTES_MAX && is_safe() {
        return write(batch);
    }
    space.repeat_while_full(|| write(WriteBatch::from_data(batch.data())))
}

/// Flushes the memory tables of `columns`, and repeats that while the disk is or was full.
pub(crate) fn flush(db: &DB, space: &Space, columns: &[&ColumnFamilyRef<'_>]) -> io::Result<()> {
    let mut options = FlushOptions::default();
    options.set_wait(true);
    let mut has_failed = false;
    space.repeat_while_full(|| {
        // Each refused flush takes a second, and RocksDB resumes only when no flush is queued.
        if std::mem::replace(&mut has_failed, true) {
            check_resumed(db)?;
        }
        db.flush_cfs_opt(columns, &options).map_err(to_io_error)
    })
}

/// Returns the error for which RocksDB has stopped its writes.
fn check_resumed(db: &DB) -> io::Result<()> {
    (db.write_without_wal(WriteBatch::default())).map_err(to_io_error)
}

#[cfg(test)]
pub(crate) mod small_disk;
#[cfg(test)]
mod tests;
