//! Reads a group's state at one moment, in chunks.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{PrefixRange, ReadOptions, Snapshot};
use tokio::sync::mpsc;

use super::CHUNK_BYTES;
use crate::database::event_blocks::EventRows;
use crate::database::keys::{
    APPLIED, ATTACHED, GAP, JOURNAL_RANGE, JOURNAL_ROW, SECTION, all_except, applied_key, prefix,
    starting_with,
};
use crate::database::sections::{Section, StateAt, user_key};
use crate::database::{Family, STATE_COLUMNS};
use crate::storage::Storage;

/// A chunk is not closed below this size.
const CHUNK_BYTES_MIN: usize = CHUNK_BYTES / 4;
/// Up to this size, a snapshot contains the last section. It has the newest rows, which are then
/// on each replica that votes.
const LAST_SECTION_BYTES_MAX: u64 = 128 << 20;

/// A part of a state, for a backup.
#[derive(Debug, Clone, Copy)]
pub(crate) enum StatePart<'a> {
    Whole,
    /// The state with the versions of its sections, but without their rows; and the events.
    WithoutSections,
    /// The rows of the section with this prefix.
    Section(&'a [u8]),
}

/// The parts of a snapshot, in this order.
pub(crate) enum Piece {
    Begin(v1::Applied),
    Chunk { number: u64, rows: Bytes },
    End { chunks: u64, checksum: u32 },
}

/// Reads the state of `group` and sends its parts to `pieces` as fast as the receiver takes them.
/// Blocks. Returns early, without an error, if the receiver is dropped.
pub(crate) fn produce(
    storage: &Storage,
    group: &str,
    pieces: &mpsc::Sender<Piece>,
) -> io::Result<()> {
    let store = &storage.inner;
    let snapshot = store.moment_of(&store.collected.of(group))?;
    let applied = read_applied(storage, &snapshot, group)?;
    if pieces.blocking_send(Piece::Begin(applied)).is_err() {
        return Ok(());
    }
    let mut checksum = crc32fast::Hasher::new();
    let mut chunks = 0;
    let all_taken = read_for_replica(storage, &snapshot, group, &mut |rows| {
        checksum.update(&rows);
        let number = chunks;
        chunks += 1;
        pieces.blocking_send(Piece::Chunk { number, rows }).is_ok()
    })?;
    if all_taken {
        let checksum = checksum.finalize();
        let _receiver_dropped = pieces.blocking_send(Piece::End { chunks, checksum });
    }
    Ok(())
}

/// The applied index and the members of `group` in a snapshot of the store.
pub(crate) fn read_applied(
    storage: &Storage,
    snapshot: &Snapshot<'_>,
    group: &str,
) -> io::Result<v1::Applied> {
    let applied = snapshot
        .get_cf(&storage.inner.column(Family::State), applied_key(group))
        .map_err(io::Error::other)?
        .ok_or_else(|| io::Error::other("the group has no state to send"))?;
    v1::Applied::decode(&applied[..]).map_err(io::Error::other)
}

/// The sections of `group` in a snapshot of the store.
pub(crate) fn read_sections(
    storage: &Storage,
    moment: &Snapshot<'_>,
    group: &str,
) -> io::Result<Vec<Section>> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    StateAt {
        store,
        moment,
        prefix,
    }
    .sections()
}

/// [`read_part`] for the whole state.
pub(crate) fn read_chunks(
    storage: &Storage,
    moment: &Snapshot<'_>,
    group: &str,
    take: &mut dyn FnMut(Bytes) -> bool,
) -> io::Result<bool> {
    read_part(storage, moment, group, StatePart::Whole, take)
}

/// Reads a part of `group` in a snapshot of the store. Stops when `take` returns false. Returns
/// whether all chunks were taken. Fails if this replica lacks rows of the part.
pub(crate) fn read_part(
    storage: &Storage,
    moment: &Snapshot<'_>,
    group: &str,
    part: StatePart<'_>,
    take: &mut dyn FnMut(Bytes) -> bool,
) -> io::Result<bool> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    let state = StateAt {
        store,
        moment,
        prefix,
    };
    let gaps = state.records::<v1::SectionGap>(GAP)?;
    let mut chunks = ChunkCutter::new(&state, take);
    let mut add = |column, key: &[u8], value: &[u8]| chunks.add(column, key, value);
    let is_whole = match part {
        StatePart::Whole if gaps.is_empty() => {
            read_rows(storage, moment, group, Vec::new(), &mut add)?
        }
        StatePart::WithoutSections => {
            let mut skipped = Vec::from([GAP, JOURNAL_RANGE, JOURNAL_ROW].map(<[u8]>::to_vec));
            skipped.extend(state.sections()?.iter().map(|of| user_key(&of.prefix)));
            read_rows(storage, moment, group, skipped, &mut add)?
        }
        StatePart::Section(section) if !gaps.contains_key(section) => {
            let keys = starting_with(&user_key(section));
            state.scan(keys, &mut |key, value| add(Family::State, key, value))?
        }
        StatePart::Whole | StatePart::Section(_) => {
            return Err(io::Error::other(format!(
                "this node still copies the history of {group}: try again, or ask another node"
            )));
        }
    };
    Ok(is_whole && chunks.hand_out())
}

/// Reads the state with a gap in place of each section that the receiver copies later.
fn read_for_replica(
    storage: &Storage,
    moment: &Snapshot<'_>,
    group: &str,
    take: &mut dyn FnMut(Bytes) -> bool,
) -> io::Result<bool> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    let state = StateAt {
        store,
        moment,
        prefix,
    };
    let gaps = gaps_of_receiver(&state)?;
    let skipped = gaps.keys().map(|section| user_key(section));
    let skipped = skipped.chain([GAP.to_vec()]).collect();
    let mut chunks = ChunkCutter::new(&state, take);
    let mut add = |column, key: &[u8], value: &[u8]| {
        if column == Family::State
            && let Some(section) = key.strip_prefix(SECTION)
            && let Some(gap) = gaps.get(section)
            && !chunks.add(column, &[GAP, section].concat(), &gap.encode_to_vec())?
        {
            return Ok(false);
        }
        chunks.add(column, key, value)
    };
    Ok(read_rows(storage, moment, group, skipped, &mut add)? && chunks.hand_out())
}

fn gaps_of_receiver(state: &StateAt<'_>) -> io::Result<BTreeMap<Vec<u8>, v1::SectionGap>> {
    let since_index = state.applied_index()?.unwrap_or(0);
    let (mut sections, mut gaps) = (state.sections()?, state.records(GAP)?);
    sections.pop_if(|last| last.is_whole && last.bytes <= LAST_SECTION_BYTES_MAX);
    for section in sections {
        let new = v1::SectionGap {
            since_index,
            since_version: section.version,
            ..Default::default()
        };
        let gap = gaps.entry(section.prefix.clone()).or_insert(new);
        gap.next_key = Some(section.prefix.into());
    }
    Ok(gaps)
}

/// Collects rows, and hands them out in chunks.
struct ChunkCutter<'a> {
    state: &'a StateAt<'a>,
    take: &'a mut dyn FnMut(Bytes) -> bool,
    rows: v1::SnapshotRows,
    bytes: usize,
}

impl<'a> ChunkCutter<'a> {
    fn new(state: &'a StateAt<'a>, take: &'a mut dyn FnMut(Bytes) -> bool) -> Self {
        ChunkCutter {
            state,
            take,
            rows: v1::SnapshotRows::default(),
            bytes: 0,
        }
    }

    /// Returns whether to go on.
    fn add(&mut self, column: Family, key: &[u8], value: &[u8]) -> io::Result<bool> {
        let value = match (column, key) {
            // The applied index comes first, and the receiver writes it last.
            (Family::State, [APPLIED]) => return Ok(true),
            // The receiver may lack the attachment, so it follows its id and a NUL.
            (Family::State, [ATTACHED, ..]) => {
                let StateAt { store, moment, .. } = self.state;
                [value, &[0][..], &store.attached(moment, column, value)?].concat()
            }
            _ => value.to_vec(),
        };
        let row_bytes = self.state.prefix.len() + key.len() + value.len();
        self.bytes += row_bytes;
        self.rows.rows.push(v1::SnapshotRow {
            column: u32::from(column == STATE_COLUMNS[1]),
            key: Bytes::copy_from_slice(key),
            value: value.into(),
        });
        Ok(!ends_chunk(key, row_bytes, self.bytes) || self.hand_out())
    }

    fn hand_out(&mut self) -> bool {
        self.bytes = 0;
        let chunk = std::mem::take(&mut self.rows);
        chunk.rows.is_empty() || (self.take)(chunk.encode_to_vec().into())
    }
}

/// Gets the column family of a row, its key without the prefix of the group, and its value.
/// Returns whether to go on.
type RowVisitor<'a> = dyn FnMut(Family, &[u8], &[u8]) -> io::Result<bool> + 'a;

/// Visits the state of `group` in a snapshot of the store, without the keys that begin with one of
/// `skipped`, and then its events, each as a row of its own. Returns whether all were visited.
pub(crate) fn read_rows(
    storage: &Storage,
    moment: &Snapshot<'_>,
    group: &str,
    skipped: Vec<Vec<u8>>,
    visit: &mut RowVisitor<'_>,
) -> io::Result<bool> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    let state = StateAt {
        store,
        moment,
        prefix,
    };
    for keys in all_except(skipped) {
        if !state.scan(keys, &mut |key, value| visit(Family::State, key, value))? {
            return Ok(false);
        }
    }
    let mut options = ReadOptions::default();
    options.set_snapshot(moment);
    options.set_iterate_range(PrefixRange(prefix));
    options.fill_cache(false);
    let mut goes_on = Ok(true);
    EventRows { store, prefix }.scan(0, options, &mut |offset, record| {
        goes_on = visit(Family::Events, &offset.to_be_bytes(), record);
        matches!(goes_on, Ok(true))
    })?;
    goes_on
}

/// Whether a chunk of `chunk_bytes` ends with its last row.
///
/// The row decides, and not its place. So the chunks of two snapshots are equal again soon after a
/// place where rows were added or removed, and a backup stores only those that have changed.
fn ends_chunk(key: &[u8], row_bytes: usize, chunk_bytes: usize) -> bool {
    // Rows of any size end a chunk once in half a mebibyte on average.
    let chance = ((row_bytes as u64) << 32) / (CHUNK_BYTES as u64 / 2);
    let is_chosen = u64::from(crc32fast::hash(key)) < chance;
    chunk_bytes >= CHUNK_BYTES || is_chosen && chunk_bytes >= CHUNK_BYTES_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys of each chunk, for rows of 300 bytes.
    fn chunks(keys: impl Iterator<Item = u32>) -> Vec<Vec<u32>> {
        let mut chunks = vec![Vec::new()];
        let mut bytes = 0;
        for key in keys {
            bytes += 300;
            chunks.last_mut().expect("never empty").push(key);
            if ends_chunk(&key.to_be_bytes(), 300, bytes) {
                bytes = 0;
                chunks.push(Vec::new());
            }
        }
        chunks
    }

    #[test]
    fn an_added_and_a_removed_row_change_few_chunks() {
        let before = chunks((0..200_000).filter(|key| *key != 70_000));
        let after = chunks((0..200_000).filter(|key| *key != 3));
        assert!((57..=240).contains(&before.len()), "{}", before.len());
        let new = after.iter().filter(|chunk| !before.contains(chunk));
        let new = new.count();
        assert!((1..=8).contains(&new), "{new} of {}", before.len());
    }
}
