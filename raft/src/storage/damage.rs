//! Finds damaged files of a store before anything in it is changed.

use std::path::Path;

use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{DB, DBRecoveryMode, ErrorKind};

use crate::database::keys::{applied_key, deleted_key, dropping_mark, installation_mark};
use crate::database::{Family, TableSizes, column_of, columns, database_options};
use crate::stored_log::{LogReader, Mark};

/// Opens the store in `path` read-only, up to the first gap in its write-ahead log. Returns `None`
/// if it cannot be opened for a reason other than damage: the real opening gives the better error.
///
/// # Errors
/// The error of RocksDB, if tables contain changes from after the damage in the write-ahead log.
pub(crate) fn read_only(path: &Path) -> Result<Option<DB>, rocksdb::Error> {
    let mut options = database_options();
    options.create_if_missing(false);
    options.create_missing_column_families(false);
    // The real opening drops a torn record at the end of each log file and goes on with the next
    // file. A crash leaves a torn record only in the last file, so this opening reads nothing
    // behind one.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    match DB::open_cf_descriptors_read_only(&options, path, columns(TableSizes::USUAL), false) {
        Ok(store) => Ok(Some(store)),
        Err(error) if error.kind() == ErrorKind::Corruption => Err(error),
        Err(_) => Ok(None),
    }
}

/// Finds an entry that a group has not applied and that is missing from its log, although later
/// entries are there or were purged. If the end of the manifest is lost, RocksDB takes it for an
/// older manifest and deletes the tables that it does not name.
///
/// While a snapshot is being installed, the state may be empty. The group gets it from the file
/// when it is opened, so its log may begin anywhere.
///
/// # Errors
/// A row or an entry cannot be read.
pub(crate) fn missing_entry(
    store: &DB,
    logs: &dyn LogReader,
) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let [meta, state] = [Family::Meta, Family::State].map(|column| column_of(store, column));
    for group in logs.groups()? {
        let is_deleted = store.get_cf(&meta, deleted_key(&group))?.is_some();
        if is_deleted || store.get_cf(&meta, dropping_mark(&group))?.is_some() {
            continue;
        }
        let applied = store.get_cf(&state, applied_key(&group))?;
        let applied = applied.map(|bytes| v1::Applied::decode(&bytes[..]));
        let applied = applied.transpose()?.and_then(|applied| applied.last);
        let first = applied.map_or(0, |last| last.index + 1);
        let is_installing = store.get_cf(&meta, installation_mark(&group))?.is_some();
        let purged = logs.mark(&group, Mark::Purged)?.map(v1::LogId::decode);
        let is_purged = purged.transpose()?.is_some_and(|id| id.index >= first);
        let mut missing = (is_purged && !is_installing).then_some(first);
        let mut next = (!is_installing).then_some(first);
        logs.entries(&group, first..u64::MAX, usize::MAX, &mut |entry| {
            missing = missing.or(next.filter(|next| *next != entry.index));
            next = Some(entry.index + 1);
            Ok(missing.is_none())
        })?;
        if let Some(missing) = missing {
            return Ok(Some(format!("entry {missing} of {group}")));
        }
    }
    Ok(None)
}

/// The name of the RocksDB manifest in `path`.
pub(crate) fn manifest(path: &Path) -> String {
    let named = std::fs::read_to_string(path.join("CURRENT")).unwrap_or_default();
    named.trim().to_owned()
}

/// Names the damaged files that the RocksDB error `message` does not name. RocksDB does not name
/// its write-ahead log. If the footer of a table is damaged, it may blame the manifest instead.
pub(crate) fn unnamed_files(path: &Path, message: &str) -> String {
    if !message.contains("Corruption") || message.contains(".sst") {
        return String::new();
    }
    if !message.contains(&*path.to_string_lossy()) {
        // The manifest is older than the last deletion of a log file, and still names that file.
        if message.contains("Missing WAL") {
            return format!(
                " The RocksDB manifest ({}) may be truncated.",
                manifest(path)
            );
        }
        return format!(
            ", in the write-ahead log ({})",
            write_ahead_logs(path).join(", ")
        );
    }
    match &damaged_tables(path)[..] {
        [] => String::new(),
        tables => format!("; the damaged files are {}", tables.join(", ")),
    }
}

/// Finds tables with unreadable footers, as far as possible: a temporary store is asked to ingest
/// each table together with a missing file, so that it copies none. It refuses an intact table with
/// the error `WHOLE`, or for the missing file if the table has come from a snapshot.
fn damaged_tables(path: &Path) -> Vec<String> {
    const WHOLE: &str = "External file version not found";
    const MISSING: &str = "missing.sst";
    let aside = std::env::temp_dir().join(format!("meridian-{:x}", crate::random::random()));
    let mut damaged = Vec::new();
    if let Ok(other) = DB::open_default(&aside) {
        damaged = files(path, ".sst");
        damaged.retain(|name| {
            let taken = other.ingest_external_file(vec![path.join(name), aside.join(MISSING)]);
            let is_whole = |error: &str| error.contains(WHOLE) || error.contains(MISSING);
            taken.is_err_and(|error| !is_whole(error.as_ref()))
        });
    }
    let _left = std::fs::remove_dir_all(aside);
    damaged
}

/// Names of the write-ahead log files in `path`.
pub(crate) fn write_ahead_logs(path: &Path) -> Vec<String> {
    files(path, ".log")
}

/// Sorted names in `path` that end with `end`, as far as the folder can be listed.
fn files(path: &Path, end: &str) -> Vec<String> {
    let files = std::fs::read_dir(path).into_iter().flatten().flatten();
    let names = files.map(|file| file.file_name().to_string_lossy().into_owned());
    let mut named: Vec<String> = names.filter(|name| name.ends_with(end)).collect();
    named.sort();
    named
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::database::Family;
    use crate::database::keys::{numbered, prefix};
    use crate::database::writer::ColumnChange;
    use crate::storage::{Storage, StorageOptions};

    /// Offsets of the records of a short log. A record has a checksum (4 bytes), a length (2), a
    /// type (1) and its content.
    fn records(log: &[u8]) -> Vec<usize> {
        let (mut begins, mut next) = (Vec::new(), 0);
        while next + 7 <= log.len() {
            begins.push(next);
            next += 7 + usize::from(u16::from_le_bytes([log[next + 4], log[next + 5]]));
        }
        assert_eq!(next, log.len(), "whole");
        begins
    }

    fn content(path: &Path) -> BTreeMap<String, Vec<u8>> {
        let read = |name: &String| std::fs::read(path.join(name)).expect("readable");
        let names = files(path, "").into_iter();
        let names = names.filter(|name| !name.starts_with("LOG") && name != "LOCK");
        names.map(|name| (name.clone(), read(&name))).collect()
    }

    #[test]
    fn only_the_damaged_one_of_two_imported_tables_is_named() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = rocksdb::Options::default();
        for name in ["damaged.sst", "whole.sst"] {
            let mut table = rocksdb::SstFileWriter::create(&options);
            table.open(folder.path().join(name)).expect("created");
            table.put(b"key", b"value").expect("added");
            table.finish().expect("written");
        }
        let path = folder.path().join("damaged.sst");
        let whole = std::fs::read(&path).expect("readable");
        std::fs::write(&path, &whole[..whole.len() - 1]).expect("written");
        assert_eq!(damaged_tables(folder.path()), ["damaged.sst"]);
    }

    #[test]
    fn a_list_of_files_without_its_end_is_refused_by_its_name_or_lacks_nothing() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage =
            Storage::open(folder.path(), StorageOptions::with_log_tables()).expect("opens");
        let key = |index| numbered(&prefix("group"), index);
        for index in 0..9 {
            let change = ColumnChange::Put(Family::Log, key(index), vec![7; 100]);
            storage.write_blocking(vec![change]).expect("written");
            if index % 3 == 2 {
                storage.flush_states().expect("flushed");
            }
        }
        let change = ColumnChange::Put(Family::Log, key(9), vec![7; 100]);
        storage.write_blocking(vec![change]).expect("written");
        drop(storage);
        let whole = content(folder.path());
        let list = manifest(folder.path());
        let mut refused = 0;
        for cut in records(&whole[&list]).into_iter().skip(1) {
            let folder = tempfile::tempdir().expect("a folder");
            for (name, bytes) in &whole {
                let kept = if *name == list { cut } else { bytes.len() };
                std::fs::write(folder.path().join(name), &bytes[..kept]).expect("written");
            }
            let before = content(folder.path());
            match Storage::open(folder.path(), StorageOptions::with_log_tables()) {
                Ok(storage) => {
                    let log = storage.inner.column(Family::Log);
                    let held = |index| storage.inner.db.get_cf(&log, key(index));
                    let lacks = (0..10).find(|index| held(*index).expect("readable").is_none());
                    assert_eq!(lacks, None, "cut at {cut}");
                }
                Err(error) => {
                    let message = error.to_string();
                    assert!(message.contains(&list), "cut at {cut}: {message}");
                    assert_eq!(content(folder.path()), before, "cut at {cut}: {message}");
                    refused += usize::from(message.contains("entry"));
                }
            }
        }
        assert!(
            refused > 0,
            "no cut left a list that the engine takes for whole"
        );
    }

    /// The node was behind the log of the others, whose state it was getting, and its own log had
    /// been purged before.
    #[test]
    fn a_store_opens_whose_node_ended_while_it_replaced_a_state() {
        let open = |path: &Path| {
            crate::wait_until_free(path, Duration::from_secs(10)).expect("closed");
            Storage::open(path, StorageOptions::with_log_tables())
        };
        for (indexes, is_whole) in [(vec![5, 6, 7], true), (vec![5, 7], false)] {
            let folder = tempfile::tempdir().expect("a folder");
            let storage = open(folder.path()).expect("opens");
            let entry = |index: &u64| {
                let key = numbered(&prefix("group"), *index);
                ColumnChange::Put(Family::Log, key, vec![7; 100])
            };
            let mark =
                ColumnChange::Put(Family::Meta, installation_mark("group"), b"file".to_vec());
            let changes = indexes.iter().map(entry).chain([mark]);
            storage.write_blocking(changes.collect()).expect("written");
            drop(storage);
            let opened = open(folder.path());
            assert_eq!(opened.is_ok(), is_whole, "{indexes:?}: {:?}", opened.err());
        }
    }

    #[test]
    fn a_gap_between_two_files_of_the_log_is_refused_by_their_names() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path();
        let storage = Storage::open(path, StorageOptions::with_log_tables()).expect("opens");
        let put = |column, key: u8| {
            let change = ColumnChange::Put(column, vec![key], vec![key; 100]);
            storage.write_blocking(vec![change]).expect("written");
        };
        put(Family::Meta, 1);
        put(Family::Log, 2);
        put(Family::Meta, 3);
        // The log continues in another file, and the first file is still needed for the other
        // column.
        let flushed = storage
            .inner
            .db
            .flush_cf(&storage.inner.column(Family::Log));
        flushed.expect("flushed");
        put(Family::Meta, 4);
        drop(storage);
        let logs = write_ahead_logs(path);
        assert_eq!(logs.len(), 2, "{logs:?}");
        let older = path.join(&logs[0]);
        let mut bytes = std::fs::read(&older).expect("readable");
        let length = records(&bytes).last().expect("a record") + 5;
        bytes[length] |= 0x40;
        std::fs::write(&older, &bytes).expect("written");
        let refused = Storage::open(path, StorageOptions::with_log_tables()).err();
        let refused = refused.expect("a gap is not gone over").to_string();
        assert!(refused.contains(&logs[0]), "{refused}");
        assert_eq!(std::fs::read(&older).expect("still there"), bytes);
    }
}
