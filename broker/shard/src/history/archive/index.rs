//! The rows of the state that name objects of the archive, and the command that gives up lost ones.

use super::ArchivedRows;
use super::work::{CHUNK_BYTES, CHUNKS_MAX};
use crate::history::keys;
use crate::history::reader::{ShardRows, decoded};
use crate::keys::ARCHIVE_GARBAGE;
use crate::log;

impl ArchivedRows<'_> {
    /// The path of the chunk that a row of the state needs, if it is an index row.
    #[must_use]
    pub fn needed_by<'v>(key: &[u8], value: &'v [u8]) -> Option<&'v str> {
        keys::head_of(key).filter(|(_, kind)| *kind == keys::ARCHIVED)?;
        std::str::from_utf8(value).ok()
    }

    /// The path of the object or folder that a row of the state lists for deletion.
    #[must_use]
    pub fn discarded_by(key: &[u8], value: &[u8]) -> Option<String> {
        let is_garbage = key.starts_with(ARCHIVE_GARBAGE);
        is_garbage.then(|| decoded::<log::ArchiveGarbage>(value).path)
    }
}

impl ShardRows<'_> {
    /// Checks some chunks of a day, from that of the device `from` on. Returns the command that
    /// gives up the lost ones, without its `upload`, and the device at which to go on.
    ///
    /// # Errors
    /// That of `is_lost`.
    pub fn lost_chunks<E>(
        &self,
        (day, from): (i64, &str),
        is_lost: impl Fn(&str) -> Result<bool, E>,
    ) -> Result<(log::ArchivePiece, Option<String>), E> {
        let (mut chunks, mut next) = (Vec::<(String, Vec<String>)>::new(), None);
        let index = keys::of_devices(day, keys::ARCHIVED, from, None);
        // The devices of a chunk follow each other.
        self.rows
            .scan_range(&index.start..&index.end, false, &mut |key, path| {
                let device = keys::name_in(key).unwrap_or_default().to_owned();
                let is_full = chunks.len() == CHUNKS_MAX;
                match chunks.last_mut() {
                    Some((last, devices)) if last.as_bytes() == path => devices.push(device),
                    _ if is_full => next = Some(device),
                    _ => chunks.push((String::from_utf8_lossy(path).into_owned(), vec![device])),
                }
                next.is_none()
            });
        let mut piece = log::ArchivePiece {
            day,
            ..Default::default()
        };
        for (path, devices) in chunks {
            if is_lost(&path)? {
                piece.replaced.push(path);
                // Only the chunk itself had its exact size.
                piece.replaced_bytes += CHUNK_BYTES as u64;
                piece.erased.extend(devices);
            }
        }
        Ok((piece, next))
    }
}
