//! Rewrites the log files and the tables of a store, without purged entries and deleted rows.
//!
//! The work is done in short steps, so that RocksDB's own compactions go on, and the node can stop.

use std::io;
use std::time::Duration;

use rocksdb::{BottommostLevelCompaction, CompactOptions, LiveFile};

use super::Storage;
use crate::database::COLUMNS;
use crate::database::space::SpaceLevel;
use crate::runtime::{self, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time limit for the writer of the logs, and for the readers of old tables.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);
/// Tables that one step rewrites, approximately.
const STEP_TABLES: usize = 4;

/// Why the files of a store may still have deleted data. The call can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// The entries were not purged in time.
    #[error("the log of {group} is still needed by the backups, or by a replica that catches up")]
    LogKept {
        /// The name of the group.
        group: String,
    },
    /// The new files might not fit.
    #[error("the disk has too little free space to rewrite the files")]
    NoSpace,
    /// Old files were not freed in time.
    #[error("old files are still in use, as by a backup or by the transfer of a replica")]
    InUse,
    /// The store has failed.
    #[error("the files could not be rewritten: {0}")]
    Store(#[from] io::Error),
}

impl Storage {
    /// Returns when no log file and no table has data that were purged or deleted before the call.
    ///
    /// # Errors
    /// [`ScrubError`].
    pub async fn rewrite_files(&self) -> Result<(), ScrubError> {
        let log_files = self.inner.log_files.read().clone();
        if let Some(files) = log_files {
            // The writer has then made the purges that were submitted before.
            self.step(|store| store.write_blocking(Vec::new())).await?;
            files.request_rewrite();
            self.wait_for(move |store| {
                let is_rewritten = files.is_rewritten();
                // Wakes the writer, and waits until it has deleted the file that it is freeing.
                store.write_blocking(Vec::new()).map(|()| is_rewritten)
            })
            .await?;
        }
        self.rewrite_tables().await
    }

    async fn rewrite_tables(&self) -> Result<(), ScrubError> {
        self.step(Storage::flush_states).await?;
        // A compaction keeps each row that a snapshot can still read.
        let deleted = self.inner.db.latest_sequence_number();
        self.wait_for(move |store| {
            let oldest = store
                .inner
                .db
                .property_int_value("rocksdb.oldest-snapshot-sequence");
            let oldest = oldest.map_err(io::Error::other)?.unwrap_or(0);
            Ok(oldest == 0 || oldest >= deleted)
        })
        .await?;
        let mut old = self.inner.db.live_files().map_err(io::Error::other)?;
        old.retain(|table| COLUMNS.contains(&table.column_family_name.as_str()));
        for column in COLUMNS {
            let mut from = None;
            for to in step_ends(&old, column) {
                let from = std::mem::replace(&mut from, to.clone());
                self.step(move |store| store.compact_keys(column, from, to))
                    .await?;
            }
        }
        // A compaction reports no failure, and an iterator keeps its tables.
        for table in old {
            let path = self.inner.path.join(table.name.trim_start_matches('/'));
            self.wait_for(move |_| Ok(!path.try_exists()?)).await?;
        }
        Ok(())
    }

    fn compact_keys(
        &self,
        column: &str,
        from: Option<Vec<u8>>,
        to: Option<Vec<u8>>,
    ) -> io::Result<()> {
        let db = &self.inner.db;
        let column = db.cf_handle(column).ok_or(io::ErrorKind::NotFound)?;
        let mut options = CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        db.compact_range_cf_opt(&column, from, to, &options);
        Ok(())
    }

    /// Does blocking work, if the disk has room for it.
    async fn step<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Storage) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ScrubError> {
        if self.space.level() != SpaceLevel::Ample || self.space.is_lost() {
            return Err(ScrubError::NoSpace);
        }
        let store = self.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        Ok(done.map_err(io::Error::other)??)
    }

    async fn wait_for(
        &self,
        is_met: impl Fn(&Storage) -> io::Result<bool> + Clone + Send + 'static,
    ) -> Result<(), ScrubError> {
        let begun = Instant::now();
        while !self.step(is_met.clone()).await? {
            if begun.elapsed() > WAIT_TIMEOUT {
                return Err(ScrubError::InUse);
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// The keys that divide a column family into steps. The last step has no end.
fn step_ends(tables: &[LiveFile], column: &str) -> Vec<Option<Vec<u8>>> {
    let own = tables
        .iter()
        .filter(|table| table.column_family_name == column);
    let mut starts = Vec::from_iter(own.filter_map(|table| table.start_key.clone()));
    starts.sort_unstable();
    starts.dedup();
    let ends = starts.into_iter().step_by(STEP_TABLES).skip(1);
    ends.map(Some).chain([None]).collect()
}
