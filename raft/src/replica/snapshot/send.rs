//! Reads a group's state at one moment, in chunks.

use std::io;

use bytes::Bytes;
use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{IteratorMode, PrefixRange, ReadOptions, Snapshot};
use tokio::sync::mpsc;

use super::CHUNK_BYTES;
use crate::database::event_blocks::EventRows;
use crate::database::keys::{ATTACHED, applied_key, numbered, prefix};
use crate::database::{Family, STATE_COLUMNS};
use crate::storage::Storage;

/// A chunk is not closed below this size.
const CHUNK_BYTES_MIN: usize = CHUNK_BYTES / 4;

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
    storage.write_collected(group)?;
    let snapshot = storage.inner.db.snapshot();
    let applied = read_applied(storage, &snapshot, group)?;
    if pieces.blocking_send(Piece::Begin(applied)).is_err() {
        return Ok(());
    }
    let mut checksum = crc32fast::Hasher::new();
    let mut chunks = 0;
    let all_taken = read_chunks(storage, &snapshot, group, &mut |rows| {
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

/// Reads the rows of `group` in a snapshot of the store. Stops when `take` returns false. Returns
/// whether all chunks were taken.
pub(crate) fn read_chunks(
    storage: &Storage,
    snapshot: &Snapshot<'_>,
    group: &str,
    take: &mut dyn FnMut(Bytes) -> bool,
) -> io::Result<bool> {
    let mut rows = v1::SnapshotRows::default();
    let mut bytes = 0;
    let mut hand_out =
        |rows: &mut v1::SnapshotRows| take(std::mem::take(rows).encode_to_vec().into());
    let (own, applied) = (prefix(group).len(), applied_key(group));
    let is_whole = read_rows(storage, snapshot, group, &mut |column, key, value| {
        // The applied index comes first, and the receiver writes it last.
        if column == Family::State && key == applied {
            return Ok(true);
        }
        let rest = &key[own..];
        let value = if column == Family::State && rest.first() == Some(&ATTACHED) {
            // The receiver may lack the attachment, so it follows its id and a NUL.
            let attached = storage.inner.attached(snapshot, column, value)?;
            [value, &[0][..], &attached].concat()
        } else {
            value.to_vec()
        };
        let row_bytes = key.len() + value.len();
        bytes += row_bytes;
        rows.rows.push(v1::SnapshotRow {
            column: u32::from(column == STATE_COLUMNS[1]),
            key: Bytes::copy_from_slice(rest),
            value: value.into(),
        });
        if !ends_chunk(rest, row_bytes, bytes) {
            return Ok(true);
        }
        bytes = 0;
        Ok(hand_out(&mut rows))
    })?;
    Ok(is_whole && (rows.rows.is_empty() || hand_out(&mut rows)))
}

/// Gets the column family, the whole key and the value of a row. Returns whether to go on.
type RowVisitor<'a> = dyn FnMut(Family, &[u8], &[u8]) -> io::Result<bool> + 'a;

/// Visits the state of `group` in a snapshot of the store, and then its events, each as a row of
/// its own. Returns whether all rows were visited.
pub(crate) fn read_rows(
    storage: &Storage,
    snapshot: &Snapshot<'_>,
    group: &str,
    visit: &mut RowVisitor<'_>,
) -> io::Result<bool> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    let options = || {
        let mut options = ReadOptions::default();
        options.set_snapshot(snapshot);
        options.set_iterate_range(PrefixRange(prefix));
        options.fill_cache(false);
        options
    };
    let state = store.column(Family::State);
    for row in (store.db).iterator_cf_opt(&state, options(), IteratorMode::Start) {
        let (key, value) = row.map_err(|error| store.unreadable(error))?;
        if !visit(Family::State, &key, &value)? {
            return Ok(false);
        }
    }
    let mut goes_on = Ok(true);
    EventRows { store, prefix }.scan(0, options(), &mut |offset, record| {
        goes_on = visit(Family::Events, &numbered(prefix, offset), record);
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
