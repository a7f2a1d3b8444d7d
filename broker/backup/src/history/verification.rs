//! Reads the archive of the history for `meridian backup verify`.
//!
//! `rows of a backup ─► index ─► **verification**`. It reads the objects that the backup needs, and
//! those that were added since, which the copy of the log may need.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt as _, stream};
use meridian_shard::history::ArchivedRows;

use super::give_up::advice;
use crate::archive::Archive;
use crate::archive_error::ArchiveError;
use crate::manifest::Manifest;

/// Objects that are read at the same time.
const READS_MAX: usize = 8;
/// For uploads that were under way at the backup, and for the clock of the storage.
const MARGIN_S: i64 = 3600;

/// The paths in the archive that the rows of a backup name.
#[derive(Debug, Default)]
pub struct ArchiveIndex {
    needed: BTreeSet<String>,
    /// Objects and folders that wait for their deletion.
    discarded: BTreeSet<String>,
}

/// The result of [`Archive::verify_history`].
#[derive(Debug)]
pub enum VerifiedHistory {
    /// The backup needs so many objects, but its folder has no archive.
    Elsewhere(usize),
    /// A line for each object that is damaged or missing.
    Read { damaged: Vec<String> },
}

impl ArchiveIndex {
    /// Takes a row of a shard.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        (self.needed).extend(ArchivedRows::needed_by(key, value).map(str::to_owned));
        (self.discarded).extend(ArchivedRows::discarded_by(key, value));
    }

    fn is_discarded(&self, path: &str) -> bool {
        let folders = path.match_indices('/').map(|(at, _)| &path[..=at]);
        folders.chain([path]).any(|of| self.discarded.contains(of))
    }
}

/// The shard and the day in `SHARD/DAY-TIME/UPLOAD/NAME`.
fn day_in(path: &str) -> Option<(&str, i64)> {
    let mut parts = path.rsplitn(4, '/').skip(2);
    let (day, _) = parts.next()?.split_once('-')?;
    Some((parts.next()?, day.parse().ok()?))
}

impl Archive {
    /// Reads the archive of a backup with this `index`. Counts the objects in `read`.
    ///
    /// # Errors
    /// The storage fails.
    pub async fn verify_history(
        &self,
        manifest: &Manifest,
        mut index: ArchiveIndex,
        read: &AtomicU64,
    ) -> Result<VerifiedHistory, ArchiveError> {
        let stored = self.history_objects().await?;
        if stored.is_empty() && !index.needed.is_empty() {
            return Ok(VerifiedHistory::Elsewhere(index.needed.len()));
        }
        let since_s = manifest.begun_ms() / 1000 - MARGIN_S;
        for object in stored {
            if object.written_s >= since_s && !index.is_discarded(&object.name) {
                index.needed.insert(object.name);
            }
        }
        let reads = index.needed.iter().filter_map(|path| {
            let day = day_in(path)?;
            Some(async move { (day, self.repeat(|| self.read_history(path)).await) })
        });
        let (mut reads, mut damaged) = (stream::iter(reads).buffered(READS_MAX), Vec::new());
        while let Some(((shard, day), chunk)) = reads.next().await {
            read.fetch_add(1, Ordering::Relaxed);
            if let Err(damage) = chunk? {
                damaged.push(format!("{damage}; {}", advice(shard, day)));
            }
        }
        Ok(VerifiedHistory::Read { damaged })
    }
}
