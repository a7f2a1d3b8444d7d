//! The files of events that the sinks of this node could not write.

use std::io;
use std::path::Path;

use meridian_files::dead_letters;
use meridian_files::durable::error_at;

/// Folder for the state of sinks, within the data folder: dead letters, and the list of paused
/// sinks.
pub const SINKS_FOLDER: &str = "sinks";
/// End of the names of files with dead letters.
pub const DEAD_LETTERS: &str = ".dead-letters.ndjson";

/// Deletes the events for whose region and device `is_meant` returns true from the dead letters in
/// the data folder, also from those of sinks that are no longer configured. Returns their number.
/// Blocks on the disk.
pub fn erase_dead_letters(
    data_dir: &Path,
    is_meant: impl Fn(&str, &str) -> bool,
) -> io::Result<u64> {
    let files = match std::fs::read_dir(data_dir.join(SINKS_FOLDER)) {
        // No sink has stored anything yet.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        files => files?,
    };
    let mut erased = 0;
    for file in files {
        let path = file?.path();
        if path.to_string_lossy().ends_with(DEAD_LETTERS) {
            let done = dead_letters::erase(&path, &is_meant);
            erased += done.map_err(|error| error_at(&path, &error))?;
        }
    }
    Ok(erased)
}
