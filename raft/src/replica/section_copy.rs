//! Copies the sections that a snapshot has left out, page by page, while the group goes on.
//!
//! `gap ─► query ─► **page** of another replica ─► without the keys in the journal ─► rows`. The
//! application carries queries and pages. The progress is stored with the rows, so a restart
//! continues behind the last page that was flushed.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use meridian_proto::raft::v1;

use crate::codec;
use crate::database::changes::BatchChanges;
use crate::database::keys::{GAP, JOURNAL_RANGE, JOURNAL_ROW, SECTION, USER, starting_with};
use crate::database::sections::{StateAt, deleted_range, journal_continues, user_key};
use crate::replica::term_starts::TermStarts;
use crate::storage::Storage;

/// A page ends with the row that exceeds this size. Readers of the group wait while it is written.
const PAGE_BYTES: usize = 512 << 10;

// All of these block.
impl Storage {
    /// The query for the next page of a section of `group`. `None` if the section is whole. After
    /// the last page, this call makes it whole.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn next_page_query(
        &self,
        group: &str,
        section: &[u8],
    ) -> io::Result<Option<v1::SectionPageQuery>> {
        let (store, group) = (&self.inner, self.inner.collected.of(group));
        let gap = store.read_state(&group, |own| own.record::<v1::SectionGap>(GAP, section))?;
        let Some(gap) = gap else { return Ok(None) };
        if gap.next_key.is_some() {
            let (prefix, gap) = (Bytes::copy_from_slice(section), Some(gap));
            return Ok(Some(v1::SectionPageQuery { prefix, gap }));
        }
        // Other nodes may delete their copies once the gap is closed, and no log has these rows.
        self.flush_states()?;
        store.change_state(&group, |own| {
            let mut changes = BatchChanges::default();
            if own.record(GAP, section)? == Some(gap) {
                changes.close_gap(section);
            }
            Ok(changes)
        })?;
        Ok(None)
    }

    /// Prepares `group` for a recovery that continues it at the entry `index`. A replica before
    /// that entry may have applied entries that are lost, so each gap notes those that are not.
    pub(crate) fn move_gaps(&self, group: &str, index: u64) -> io::Result<()> {
        let collected = self.inner.collected.of(group);
        self.inner.change_state(&collected, |own| {
            let applied = own.last_applied()?.as_ref().map(codec::id_from_disk);
            let leaders = TermStarts::read(self, group, applied)?;
            let mut changes = BatchChanges::default();
            for (section, mut gap) in own.records::<v1::SectionGap>(GAP)? {
                gap.former_entries
                    .extend(leaders.spans_from(gap.since_index));
                gap.since_index = index;
                changes.put_record(GAP, &section, &gap);
            }
            Ok(changes)
        })
    }

    /// Answers the query of another replica. `None` if this replica lacks rows of the section, or
    /// its copy is older than the gap.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn read_page(
        &self,
        group: &str,
        query: &v1::SectionPageQuery,
    ) -> io::Result<Option<v1::SectionPage>> {
        let group = self.inner.collected.of(group);
        self.inner.read_state(&group, |own| {
            match own.record::<v1::SectionGap>(GAP, &query.prefix)? {
                Some(_) => Ok(None),
                None => read_page(own, query),
            }
        })
    }

    /// Answers a query for a section that seems lost with the rows that this replica has of it, if
    /// any. `None` if it has a whole copy that fits, or may have one after its snapshot.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn read_remains(
        &self,
        group: &str,
        query: &v1::SectionPageQuery,
    ) -> io::Result<Option<v1::SectionPage>> {
        let group = self.inner.collected.of(group);
        self.inner.read_state(&group, |own| {
            let has = |kind| own.record::<()>(kind, &query.prefix).map(|of| of.is_some());
            Ok(match read_page(own, query)? {
                Some(page) => has(GAP)?.then_some(page),
                None if has(SECTION)? && own.applied_index()?.is_none() => None,
                None => Some(v1::SectionPage::default()),
            })
        })
    }

    /// Stores the answer to `query`. Does nothing if the gap has changed since, or if this replica
    /// has not applied the entry of the page yet.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn write_page(
        &self,
        group: &str,
        query: &v1::SectionPageQuery,
        page: &v1::SectionPage,
    ) -> io::Result<()> {
        let group = self.inner.collected.of(group);
        self.inner.change_state(&group, |own| {
            let mut changes = BatchChanges::default();
            let gap = own.record::<v1::SectionGap>(GAP, &query.prefix)?;
            let fits = gap == query.gap && own.applied_index()? >= Some(page.applied_index);
            if let Some(mut gap) = gap.filter(|_| fits) {
                for (key, value) in unchanged_rows(own, &query.prefix, page)? {
                    changes.put((USER, key), value);
                }
                gap.next_key.clone_from(&page.next_key);
                changes.put_record(GAP, &query.prefix, &gap);
            }
            Ok(changes)
        })
    }
}

fn read_page(
    own: &StateAt<'_>,
    query: &v1::SectionPageQuery,
) -> io::Result<Option<v1::SectionPage>> {
    let record = own.record::<v1::SectionRecord>(SECTION, &query.prefix)?;
    let (Some(gap), Some(record), Some(applied)) = (&query.gap, record, own.last_applied()?) else {
        return Ok(None);
    };
    if !journal_continues(gap, applied) && record.version != gap.since_version {
        return Ok(None);
    }
    let mut page = v1::SectionPage {
        applied_index: applied.index,
        ..Default::default()
    };
    let mut bytes = 0;
    let keys = user_key(gap.next_key())..starting_with(&user_key(&query.prefix)).end;
    own.scan(keys, &mut |key, value| {
        let [key, value] = [&key[1..], value].map(Bytes::copy_from_slice);
        if bytes > PAGE_BYTES {
            page.next_key = Some(key);
            return Ok(false);
        }
        bytes += key.len() + value.len();
        page.rows.push(v1::section_page::Row { key, value });
        Ok(true)
    })?;
    Ok(Some(page))
}

/// The rows of a page that this replica has neither written nor deleted since the gap began.
fn unchanged_rows<'a>(
    own: &StateAt<'_>,
    section: &[u8],
    page: &'a v1::SectionPage,
) -> io::Result<BTreeMap<&'a [u8], &'a [u8]>> {
    let rows = page.rows.iter().map(|row| (&row.key[..], &row.value[..]));
    let mut rows = BTreeMap::from_iter(rows);
    let Some((first, last)) = page.rows.first().zip(page.rows.last()) else {
        return Ok(rows);
    };
    let changed = [JOURNAL_ROW, &first.key].concat()..[JOURNAL_ROW, &last.key, &[0]].concat();
    own.scan(changed, &mut |key, _| {
        rows.remove(&key[JOURNAL_ROW.len()..]);
        Ok(true)
    })?;
    let ranges = starting_with(&[JOURNAL_RANGE, section].concat());
    own.scan(ranges, &mut |key, _| {
        let deleted = deleted_range(key)?;
        if last.key >= deleted.start && first.key < deleted.end {
            rows.retain(|key, _| *key < deleted.start || *key >= deleted.end);
        }
        Ok(true)
    })?;
    Ok(rows)
}

#[cfg(test)]
mod tests;
