//! Checkpoint of the file sink: the confirmed length of the open file, and the cursor of each
//! shard.
//!
//! It is replaced by a rename after the data was flushed. On open, the data file is truncated to
//! the length in the checkpoint. The bytes after that length were never confirmed, and their events
//! are read again from the log.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use meridian_files::durable::replace_with;
use serde::{Deserialize, Serialize};

use crate::sink::Cursors;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Checkpoint {
    pub(super) format: u32,
    /// Confirmed bytes of the open file.
    pub(super) length: u64,
    /// Number of files rotated so far, which is also the number of the next one.
    pub(super) rotated: u64,
    pub(super) cursors: Cursors,
}

const FORMAT: u32 = 1;

impl Checkpoint {
    pub(super) fn empty() -> Self {
        Checkpoint {
            format: FORMAT,
            length: 0,
            rotated: 0,
            cursors: Cursors::new(),
        }
    }

    /// Reads the checkpoint; `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> io::Result<Option<Self>> {
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let invalid = |problem: String| {
            io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{}: {problem}", path.display()),
            )
        };
        let checkpoint: Checkpoint =
            serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))?;
        if checkpoint.format != FORMAT {
            return Err(invalid(format!(
                "unknown format {}: this release cannot read it",
                checkpoint.format
            )));
        }
        Ok(Some(checkpoint))
    }

    /// Replaces the checkpoint of the events in `file`. The same users can read both.
    pub(super) fn write(&self, path: &Path, file: &File) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).map_err(io::Error::other)?;
        replace_with(path, file, |checkpoint| checkpoint.write_all(&bytes))
    }
}
