//! A snapshot in a file: a header, chunks, and a checksum over all of it.
//!
//! A received snapshot is written beside the store and synced before it is used. It is used only if
//! it is complete. The snapshots of a backup have the same format.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use meridian_proto::raft::v1;
use prost::Message as _;

use super::{CHUNK_BYTES, Received};
use crate::database::STATE_COLUMNS;
use crate::database::sections::is_readable;

const MAGIC: &[u8; 8] = b"MRDNSNP1";
/// Maximum size of a chunk. A chunk can hold one row as large as a message may be, plus its
/// framing.
const CHUNK_BYTES_MAX: usize = 80 << 20;

/// The folder of received snapshots that are not installed yet.
pub(crate) fn incoming_folder(store: &Path) -> PathBuf {
    store.join("incoming")
}

/// The prefix of the names of a group's files. No other group's files have it.
pub(super) fn file_prefix(group: &str) -> String {
    let mut prefix = String::new();
    for byte in group.bytes() {
        if byte.is_ascii_alphanumeric() {
            prefix.push(char::from(byte));
        } else {
            prefix.push_str(&format!("%{byte:02x}"));
        }
    }
    prefix + "-"
}

/// Writes the format.
pub(crate) struct Encoder<W> {
    out: W,
    /// Checksum of all written bytes.
    written: crc32fast::Hasher,
}

impl<W: Write> Encoder<W> {
    pub(crate) fn begin(out: W, applied: &v1::Applied) -> io::Result<Self> {
        let mut encoder = Encoder {
            out,
            written: crc32fast::Hasher::new(),
        };
        encoder.write(MAGIC)?;
        encoder.add(&applied.encode_to_vec())?;
        Ok(encoder)
    }

    /// Appends a chunk, which must not be empty.
    pub(crate) fn add(&mut self, chunk: &[u8]) -> io::Result<()> {
        let length = u32::try_from(chunk.len()).map_err(io::Error::other)?;
        self.write(&length.to_be_bytes())?;
        self.write(chunk)
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written.update(bytes);
        self.out.write_all(bytes)
    }

    pub(crate) fn end(mut self) -> io::Result<W> {
        self.write(&0_u32.to_be_bytes())?;
        let checksum = self.written.finalize();
        self.out.write_all(&checksum.to_be_bytes())?;
        self.out.flush()?;
        Ok(self.out)
    }
}

/// A snapshot in transfer from another node.
pub(crate) struct IncomingSnapshot {
    /// The id that the sender gave to the snapshot.
    pub(crate) snapshot: u64,
    pub(crate) applied: v1::Applied,
    pub(crate) vote: v1::Vote,
    file: Encoder<BufWriter<File>>,
    received: Received,
    /// Checksum of the chunks, as the sender computes it.
    rows: crc32fast::Hasher,
    chunks: u64,
}

impl IncomingSnapshot {
    pub(crate) fn create(store: &Path, group: &str, begin: v1::SnapshotBegin) -> io::Result<Self> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the snapshot has no header");
        let applied = begin.applied.ok_or_else(invalid)?;
        let vote = begin.vote.ok_or_else(invalid)?;
        let folder = incoming_folder(store);
        std::fs::create_dir_all(&folder)?;
        let name = format!("{}{:016x}.snapshot", file_prefix(group), begin.snapshot);
        let path = folder.join(name);
        let file = BufWriter::with_capacity(CHUNK_BYTES, File::create(&path)?);
        let received = Received { path, kept: false };
        Ok(IncomingSnapshot {
            snapshot: begin.snapshot,
            file: Encoder::begin(file, &applied)?,
            applied,
            vote,
            received,
            rows: crc32fast::Hasher::new(),
            chunks: 0,
        })
    }

    /// Appends the next chunk.
    pub(crate) fn chunk(&mut self, chunk: &v1::SnapshotChunk) -> io::Result<()> {
        if chunk.number != self.chunks || chunk.rows.is_empty() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "received chunk {} of the snapshot instead of {}",
                    chunk.number, self.chunks
                ),
            ));
        }
        self.chunks += 1;
        self.rows.update(&chunk.rows);
        self.file.add(&chunk.rows)
    }

    /// Called at the end of the transfer. Checks that the snapshot is complete and readable, and
    /// syncs the file. An installation cannot be undone, so all checks come before it.
    pub(crate) fn finish(self, end: &v1::SnapshotEnd) -> io::Result<Received> {
        if end.chunks != self.chunks || end.checksum != self.rows.clone().finalize() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the received snapshot is incomplete or damaged",
            ));
        }
        self.file.end()?.get_ref().sync_all()?;
        if let Some(folder) = self.received.path.parent() {
            File::open(folder)?.sync_all()?;
        }
        verify(&self.received.path)?;
        Ok(self.received)
    }
}

/// Bytes of the checksum at the end.
const CHECKSUM_BYTES: usize = 4;

/// Checks the bytes of a snapshot while they pass, against the checksum at their end.
#[derive(Default)]
pub struct ExportCheck {
    passed: crc32fast::Hasher,
    /// The last bytes so far, which may be the checksum.
    last: Vec<u8>,
}

impl ExportCheck {
    /// Takes the next bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        self.last.extend_from_slice(bytes);
        let passed = self.last.len().saturating_sub(CHECKSUM_BYTES);
        self.passed.update(&self.last[..passed]);
        self.last.drain(..passed);
    }

    /// Whether all bytes have passed unchanged.
    #[must_use]
    pub fn is_whole(self) -> bool {
        self.last == self.passed.finalize().to_be_bytes()
    }
}

/// Reads a file: the header, then the rows of each chunk. Memory grows with the bytes read, never
/// with an announced length.
pub(super) struct SnapshotReader {
    file: BufReader<File>,
    read: crc32fast::Hasher,
    path: PathBuf,
}

impl SnapshotReader {
    pub(super) fn open(path: &Path) -> io::Result<(Self, v1::Applied)> {
        let mut reader = SnapshotReader {
            file: BufReader::with_capacity(CHUNK_BYTES, File::open(path)?),
            read: crc32fast::Hasher::new(),
            path: path.to_owned(),
        };
        let mut magic = [0; MAGIC.len()];
        reader.file.read_exact(&mut magic)?;
        reader.read.update(&magic);
        if magic != *MAGIC {
            return Err(reader.damaged("unknown format"));
        }
        let header = reader.sized()?.ok_or_else(|| reader.damaged("no header"))?;
        let applied =
            v1::Applied::decode(&header[..]).map_err(|error| reader.damaged(&error.to_string()))?;
        Ok((reader, applied))
    }

    /// The next chunk; `None` at the end, after the checksum was verified.
    pub(super) fn next(&mut self) -> io::Result<Option<v1::SnapshotRows>> {
        if let Some(rows) = self.sized()? {
            let rows = v1::SnapshotRows::decode(Bytes::from(rows))
                .map_err(|error| self.damaged(&error.to_string()))?;
            if (rows.rows.iter()).any(|row| row.column as usize >= STATE_COLUMNS.len()) {
                return Err(self.damaged("rows of an unknown kind"));
            }
            if (rows.rows.iter()).any(|row| row.column == 0 && !is_readable(&row.key, &row.value)) {
                return Err(self.damaged("an unreadable record of a section"));
            }
            return Ok(Some(rows));
        }
        let mut checksum = [0; CHECKSUM_BYTES];
        self.file.read_exact(&mut checksum)?;
        if u32::from_be_bytes(checksum) != self.read.clone().finalize() {
            return Err(self.damaged("wrong checksum"));
        }
        Ok(None)
    }

    fn sized(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut length = [0; 4];
        self.file.read_exact(&mut length)?;
        self.read.update(&length);
        let length = u32::from_be_bytes(length) as usize;
        if length == 0 {
            return Ok(None);
        }
        if length > CHUNK_BYTES_MAX {
            return Err(self.damaged("a chunk is too long"));
        }
        let mut bytes = Vec::new();
        let read = (&mut self.file)
            .take(length as u64)
            .read_to_end(&mut bytes)?;
        if read < length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.read.update(&bytes);
        Ok(Some(bytes))
    }

    fn damaged(&self, reason: &str) -> io::Error {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the snapshot {} is damaged: {reason}", self.path.display()),
        )
    }
}

/// Reads a whole file to verify it before it is used.
pub(crate) fn verify(path: &Path) -> io::Result<v1::Applied> {
    let (mut reader, applied) = SnapshotReader::open(path)?;
    while reader.next()?.is_some() {}
    Ok(applied)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a snapshot file with these chunks.
    fn arrived(folder: &Path, chunks: impl IntoIterator<Item = Vec<u8>>) -> io::Result<Received> {
        let begin = v1::SnapshotBegin {
            snapshot: 7,
            vote: Some(v1::Vote::default()),
            applied: Some(v1::Applied {
                last: Some(v1::LogId::default()),
                ..v1::Applied::default()
            }),
        };
        let mut incoming = IncomingSnapshot::create(folder, "a/b", begin).expect("created");
        let mut checksum = crc32fast::Hasher::new();
        let mut count = 0;
        for (number, rows) in (0..).zip(chunks) {
            count += 1;
            checksum.update(&rows);
            let chunk = v1::SnapshotChunk {
                snapshot: 7,
                number,
                rows: rows.into(),
            };
            incoming.chunk(&chunk).expect("written");
            assert!(incoming.chunk(&chunk).is_err(), "not twice");
        }
        let end = v1::SnapshotEnd {
            snapshot: 7,
            chunks: count,
            checksum: checksum.finalize(),
        };
        incoming.finish(&end)
    }

    fn rows(column: u32, byte: u8) -> Vec<u8> {
        let row = v1::SnapshotRow {
            column,
            key: vec![7; 300].into(),
            value: vec![byte; 5000].into(),
        };
        v1::SnapshotRows { rows: vec![row] }.encode_to_vec()
    }

    fn received(folder: &Path) -> Received {
        arrived(folder, (0..3).map(|number| rows(0, number))).expect("whole")
    }

    #[test]
    fn a_received_snapshot_that_cannot_be_installed_is_refused_and_deleted() {
        let folder = tempfile::tempdir().expect("a folder");
        let row = v1::SnapshotRow {
            key: crate::database::keys::JOURNAL_RANGE.into(),
            ..Default::default()
        };
        let range_without_ends = v1::SnapshotRows { rows: vec![row] }.encode_to_vec();
        for wrong in [rows(2, 0), range_without_ends, vec![0xFF; 40]] {
            let refused = arrived(folder.path(), [rows(1, 1), wrong]);
            let refused = refused.expect_err("the checksum alone is right");
            assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
            let left = std::fs::read_dir(incoming_folder(folder.path())).expect("a folder");
            assert_eq!(left.count(), 0);
        }
    }

    #[test]
    fn a_file_with_any_byte_altered_or_cut_off_is_found_damaged() {
        let folder = tempfile::tempdir().expect("a folder");
        let received = received(folder.path());
        assert!(verify(&received.path).is_ok());
        let whole = std::fs::read(&received.path).expect("readable");
        for place in (0..whole.len()).step_by(97).chain([whole.len() - 1]) {
            let mut altered = whole.clone();
            altered[place] ^= 0x10;
            std::fs::write(&received.path, &altered).expect("written");
            assert!(verify(&received.path).is_err(), "byte {place}");
            std::fs::write(&received.path, &whole[..place]).expect("written");
            assert!(verify(&received.path).is_err(), "cut at {place}");
        }
    }

    #[test]
    fn a_received_snapshot_that_is_not_kept_is_deleted() {
        let folder = tempfile::tempdir().expect("a folder");
        let received = received(folder.path());
        let path = received.path.clone();
        assert!(path.exists());
        drop(received);
        assert!(!path.exists());
    }
}
