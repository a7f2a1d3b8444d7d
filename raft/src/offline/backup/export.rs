//! Writes the states of a running node as files in the format of snapshots.
//!
//! An output is flushed after each chunk. Chunks without changes are equal in the next export,
//! wherever they begin there. All functions block. Each file is read and written by a thread
//! with a low priority. The moment is fixed by the caller's thread, because readers wait for that.

use std::collections::BTreeMap;
use std::io::{self, Write};

use meridian_proto::raft::v1;
use rocksdb::Snapshot;

use crate::Section;
use crate::priority::in_background;
use crate::replica::snapshot::{self, Encoder, StatePart};
use crate::storage::Storage;

/// Writes the whole states of `groups`, all as they are at one moment. `open` returns the output
/// for the group that it gets. Returns the last entry in each state.
///
/// # Errors
/// An output fails, or a group has no complete state at the moment.
pub fn export<W: Write + Send>(
    storage: &Storage,
    groups: &[String],
    mut open: impl FnMut(&str) -> io::Result<W>,
) -> io::Result<BTreeMap<String, v1::LogId>> {
    let moment = StoreMoment::now(storage, groups)?;
    let mut last_entries = BTreeMap::new();
    for group in groups {
        let applied = moment.applied(group)?;
        moment.write(group, StatePart::Whole, &applied, open(group)?)?;
        last_entries.extend(applied.last.map(|last| (group.clone(), last)));
    }
    Ok(last_entries)
}

/// The states of some groups at one moment, for an export that leaves out known sections.
pub struct StoreMoment<'a> {
    storage: &'a Storage,
    moment: Snapshot<'a>,
}

impl<'a> StoreMoment<'a> {
    /// Writes the deferred rows of all groups with pauses. A moment that follows soon then has few
    /// rows to write at full speed.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn prepare(storage: &Storage) -> io::Result<()> {
        storage.inner.write_all_paced()
    }

    /// Fixes the moment of `groups`. No other group may be read from it.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn now(storage: &'a Storage, groups: &[String]) -> io::Result<Self> {
        let moment = storage.inner.moment_of_groups(groups)?;
        Ok(StoreMoment { storage, moment })
    }

    /// Writes the state of `group` without its sections, and returns its last entry.
    ///
    /// # Errors
    /// The output fails, or the group has no complete state.
    pub fn write_state(
        &self,
        group: &str,
        out: impl Write + Send,
    ) -> io::Result<Option<v1::LogId>> {
        let applied = self.applied(group)?;
        self.write(group, StatePart::WithoutSections, &applied, out)?;
        Ok(applied.last)
    }

    /// The sections of `group`.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn sections(&self, group: &str) -> io::Result<Vec<Section>> {
        snapshot::read_sections(self.storage, &self.moment, group)
    }

    /// Writes one section.
    ///
    /// # Errors
    /// The output fails, or the section is not whole.
    pub fn write_section(
        &self,
        group: &str,
        prefix: &[u8],
        out: impl Write + Send,
    ) -> io::Result<()> {
        // The header names no real entry, so that equal rows are equal files.
        let header = v1::Applied {
            last: Some(v1::LogId::default()),
            ..Default::default()
        };
        self.write(group, StatePart::Section(prefix), &header, out)
    }

    fn applied(&self, group: &str) -> io::Result<v1::Applied> {
        if snapshot::is_installing(self.storage, &self.moment, group)? {
            return Err(io::Error::other(format!(
                "the state of {group} is being replaced by that of another node"
            )));
        }
        let applied = snapshot::read_applied(self.storage, &self.moment, group);
        applied.map_err(|error| io::Error::other(format!("{group}: {error}")))
    }

    fn write(
        &self,
        group: &str,
        part: StatePart<'_>,
        header: &v1::Applied,
        out: impl Write + Send,
    ) -> io::Result<()> {
        in_background(|| self.encode(group, part, header, out))
    }

    fn encode(
        &self,
        group: &str,
        part: StatePart<'_>,
        header: &v1::Applied,
        out: impl Write,
    ) -> io::Result<()> {
        let mut file = Encoder::begin(out, header)?;
        let (mut written, mut is_first) = (Ok(()), true);
        snapshot::read_part(self.storage, &self.moment, group, part, &mut |rows| {
            // The header belongs to the first chunk, and the end to the last one.
            if !std::mem::take(&mut is_first) {
                written = file.flush();
            }
            if written.is_ok() {
                written = file.add(&rows);
            }
            written.is_ok()
        })?;
        written?;
        file.end().map(drop)
    }
}
