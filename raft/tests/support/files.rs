//! The files that a kill leaves of an open store: a copy at one moment, without the data in memory.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// Copies the files of a store. Copies everything again if the store has written or removed tables
/// meanwhile, because the copied files would not match.
pub(crate) fn copied(from: &Path) -> TempDir {
    for _ in 0..100 {
        let before = tables(from);
        let copy = tempfile::tempdir().expect("a folder");
        if copy_folder(from, copy.path()) && tables(from) == before {
            return copy;
        }
    }
    panic!("{} never stands still", from.display());
}

/// All files. For manifests, which list the tables, also their length.
fn tables(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for file in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = file.path();
        if path.is_dir() {
            found.extend(tables(&path));
        } else {
            let is_manifest = file.file_name().to_string_lossy().starts_with("MANIFEST");
            let length = file.metadata().map_or(0, |metadata| metadata.len());
            found.insert(path, if is_manifest { length } else { 0 });
        }
    }
    found
}

/// Returns false if a file was removed meanwhile.
fn copy_folder(from: &Path, to: &Path) -> bool {
    let is_gone = |error: &std::io::Error| error.kind() == std::io::ErrorKind::NotFound;
    let listed = match fs::read_dir(from) {
        Err(error) if is_gone(&error) => return false,
        listed => listed.expect("listed"),
    };
    let mut listed: Vec<_> = listed.map(|file| file.expect("readable")).collect();
    // The watermarks are copied before the logs, which grow meanwhile.
    listed.sort_by_key(|file| !file.file_name().to_string_lossy().ends_with("watermark"));
    for file in listed {
        let target = to.join(file.file_name());
        if file.path().is_dir() {
            fs::create_dir(&target).expect("made");
            if !copy_folder(&file.path(), &target) {
                return false;
            }
        } else if let Err(error) = fs::copy(file.path(), &target) {
            assert!(is_gone(&error), "{error}");
            return false;
        }
    }
    true
}
