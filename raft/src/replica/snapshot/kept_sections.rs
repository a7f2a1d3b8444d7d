//! Decides which of its sections a replica keeps when it installs a snapshot.
//!
//! `file ─► **kept sections** ─► install`. A snapshot has a gap for each section that it leaves
//! out. If its sender lacks the section too, it has the sender's gap and journal. The receiver may
//! then have the last whole copy, and brings it up to date with that journal.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::path::Path;

use meridian_proto::raft::v1;
use prost::Message as _;

use super::file::SnapshotReader;
use crate::database::changes::BatchChanges;
use crate::database::keys::{GAP, JOURNAL_RANGE, JOURNAL_ROW, SECTION, all_except};
use crate::database::sections::{StateAt, journal_continues, user_key};

/// The sections of a snapshot, by their prefixes.
#[derive(Default)]
pub(super) struct SnapshotSections {
    records: BTreeMap<Vec<u8>, v1::SectionRecord>,
    gaps: BTreeMap<Vec<u8>, v1::SectionGap>,
}

impl SnapshotSections {
    /// Reads the beginning of a file.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let (mut reader, _) = SnapshotReader::open(path)?;
        let mut sections = SnapshotSections::default();
        while let Some(chunk) = reader.next()? {
            for row in chunk.rows {
                if row.column != 0 || row.key >= JOURNAL_RANGE {
                    return Ok(sections);
                }
                if let Some(section) = row.key.strip_prefix(SECTION) {
                    let record = v1::SectionRecord::decode(row.value)?;
                    sections.records.insert(section.to_vec(), record);
                } else if let Some(section) = row.key.strip_prefix(GAP) {
                    let gap = v1::SectionGap::decode(row.value)?;
                    sections.gaps.insert(section.to_vec(), gap);
                }
            }
        }
        Ok(sections)
    }

    /// The first step of an installation: it deletes all of `own` but the kept sections, and sets
    /// the new versions and gaps. An installation that is repeated thus keeps the same sections.
    pub(super) fn clear(&self, own: &StateAt<'_>) -> io::Result<BatchChanges> {
        let applied = own.last_applied()?;
        let (mut kept, mut gaps) = (Vec::new(), Vec::new());
        for (section, sent) in &self.gaps {
            let new = self.records.get(section).map(|record| record.version);
            let has_journal = new != Some(sent.since_version);
            let is_usable = |present: v1::SectionRecord| {
                [new, Some(sent.since_version)].contains(&Some(present.version))
                    || has_journal && applied.is_some_and(|last| journal_continues(sent, last))
            };
            if !own.record(SECTION, section)?.is_some_and(is_usable) {
                gaps.push((section, sent.clone()));
                continue;
            }
            kept.push(user_key(section));
            if let Some(v1::SectionGap { next_key, .. }) = own.record(GAP, section)? {
                kept.extend([JOURNAL_RANGE, JOURNAL_ROW].map(|kind| [kind, section].concat()));
                gaps.push((
                    section,
                    v1::SectionGap {
                        next_key,
                        ..sent.clone()
                    },
                ));
            }
        }
        let mut changes = BatchChanges::default();
        for keys in all_except(kept) {
            changes.delete_keys(keys);
        }
        for (section, record) in &self.records {
            changes.put_record(SECTION, section, record);
        }
        for (section, gap) in gaps {
            changes.put_record(GAP, section, &gap);
        }
        Ok(changes)
    }

    /// Takes a row of the state if it is about sections, and returns whether it is. The changes in
    /// a journal are added to `changes`.
    pub(super) fn take(
        &self,
        row: &v1::SnapshotRow,
        changes: &mut BatchChanges,
    ) -> io::Result<bool> {
        let Some(key) = changes.repeat(&row.key, &row.value)? else {
            return Ok(row.key.starts_with(SECTION) || row.key.starts_with(GAP));
        };
        let before = (Bound::Unbounded, Bound::Included(key));
        // With the record, the change also enters the journal of this replica, if it has one.
        if let Some((section, record)) = self.records.range::<[u8], _>(before).next_back() {
            changes.put_record(SECTION, section, record);
        }
        Ok(true)
    }
}
