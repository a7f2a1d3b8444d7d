//! Damages files of a stopped node: flips a bit, or cuts off the end.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::random::Random;
use crate::unsynced::lengths;

/// The kinds of files that are damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The log files: votes and entries.
    Log,
    /// The engine's write-ahead log: the records of the node itself.
    WriteAheadLog,
    /// The engine's sorted tables: states and events.
    Table,
    /// The engine's manifest, which lists its files.
    Manifest,
}

impl Kind {
    fn of(path: &Path) -> Option<Kind> {
        let name = path.file_name()?.to_str()?;
        match path.extension().and_then(|end| end.to_str()) {
            Some("raft") => Some(Kind::Log),
            Some("log") => Some(Kind::WriteAheadLog),
            Some("sst") => Some(Kind::Table),
            _ => name.starts_with("MANIFEST").then_some(Kind::Manifest),
        }
    }
}

/// A damaged file.
#[derive(Debug, Clone)]
pub struct DamagedFile {
    /// Path of the file.
    pub path: PathBuf,
    /// Description of the damage.
    pub what: String,
}

/// Flips a bit in a random file of that kind below `folder`, or truncates it. Returns `None` if all
/// such files are empty or missing.
///
/// # Errors
/// Returns the operating system's error.
pub fn damage_file(
    folder: &Path,
    kind: Kind,
    random: &mut Random,
) -> io::Result<Option<DamagedFile>> {
    let files: Vec<(PathBuf, u64)> = lengths(folder)?
        .into_iter()
        .filter(|(path, length)| Kind::of(path) == Some(kind) && *length > 0)
        .collect();
    if files.is_empty() {
        return Ok(None);
    }
    let at = usize::try_from(random.below(files.len() as u64)).unwrap_or(0);
    let (path, length) = files[at].clone();
    let place = random.below(length);
    let what = if random.below(4) == 0 {
        fs::OpenOptions::new()
            .write(true)
            .open(&path)?
            .set_len(place)?;
        format!("cut from {length} to {place} bytes")
    } else {
        let bit = random.below(8);
        let mut bytes = fs::read(&path)?;
        bytes[usize::try_from(place).unwrap_or(0)] ^= 1 << bit;
        fs::write(&path, bytes)?;
        format!("bit {bit} of byte {place} of {length} flipped")
    };
    Ok(Some(DamagedFile { path, what }))
}

/// The content of a folder's files, except the engine's diagnostic `LOG` files and the lock files.
pub type Content = BTreeMap<PathBuf, Vec<u8>>;

/// Reads the content of `folder`.
///
/// # Errors
/// Returns the operating system's error.
pub fn content(folder: &Path) -> io::Result<Content> {
    let is_data = |path: &PathBuf| {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        !name.starts_with("LOG") && !["LOCK", "process.lock"].contains(&name)
    };
    let files = lengths(folder)?.into_keys().filter(is_data);
    files
        .map(|path| Ok((path.clone(), fs::read(&path)?)))
        .collect()
}

/// The names of files in `before` that are missing or different in `after`.
#[must_use]
pub fn gone_or_altered(before: &Content, after: &Content) -> Vec<String> {
    let other = before
        .iter()
        .filter(|(path, bytes)| after.get(*path) != Some(*bytes));
    let name = |path: &PathBuf| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    other.map(|(path, _)| name(path)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_file_of_the_kind_is_damaged_and_the_others_are_unchanged() {
        let folder = tempfile::tempdir().expect("a folder");
        for name in [
            "000001.raft",
            "000004.log",
            "000005.sst",
            "MANIFEST-000001",
            "CURRENT",
            "LOG",
        ] {
            fs::write(folder.path().join(name), [7; 100]).expect("a file");
        }
        let whole = content(folder.path()).expect("files");
        assert_eq!(whole.len(), 5, "the diary is no data");
        for (kind, name) in [
            (Kind::Log, "000001.raft"),
            (Kind::WriteAheadLog, "000004.log"),
            (Kind::Table, "000005.sst"),
            (Kind::Manifest, "MANIFEST-000001"),
        ] {
            for seed in 0..20 {
                let damaged_file = damage_file(folder.path(), kind, &mut Random::new(seed))
                    .expect("a damaged file")
                    .expect("a file");
                assert_eq!(damaged_file.path, folder.path().join(name));
                let damaged = content(folder.path()).expect("files");
                assert_eq!(
                    gone_or_altered(&whole, &damaged),
                    [name],
                    "{}",
                    damaged_file.what
                );
                fs::write(&damaged_file.path, &whole[&damaged_file.path]).expect("a file");
            }
        }
        fs::remove_file(folder.path().join("000001.raft")).expect("a file");
        assert!(
            damage_file(folder.path(), Kind::Log, &mut Random::new(1))
                .expect("a damaged file")
                .is_none()
        );
    }
}
