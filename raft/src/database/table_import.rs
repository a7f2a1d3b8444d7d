//! Writes sorted rows into tables of their own, which RocksDB takes over as they are.
//!
//! `snapshot ─► **table import** ─► RocksDB`. Ordinary writes would pass the memory tables, and be
//! flushed and merged at the slow pace of background work, while a replica waits for its state.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{IngestExternalFileOptions, Options, SstFileWriter};

use super::column_families::column_options;
use super::full_disk::to_io_error;
use super::{COLUMNS, Database, Family, TableSizes};
use crate::random::random;

/// A table ends at this size. Its index and its filter are in memory until then. Smaller tables
/// would sooner fill level 0, at which RocksDB slows down the writes of all groups.
const TABLE_BYTES_MAX: u64 = 128 << 20;

/// The options with which the tables of one column family are written.
pub(crate) struct TableFormat {
    family: Family,
    options: Options,
}

impl TableFormat {
    pub(crate) fn of(family: Family) -> Self {
        let options = column_options(COLUMNS[family as usize], TableSizes::USUAL);
        TableFormat { family, options }
    }
}

/// The store that gets the tables of an import.
#[derive(Clone, Copy)]
pub(crate) struct ImportTarget<'a> {
    pub(crate) store: &'a Database,
    /// The beginning of the paths of incomplete tables, on the volume of the store. After a crash,
    /// the caller removes these files.
    pub(crate) path_prefix: &'a Path,
    /// Flushes the memory tables, and is called before RocksDB gets each table. If their keys
    /// overlap, RocksDB would flush them itself, and would stop all writes meanwhile. A flush also
    /// waits while level 0 is nearly full.
    pub(crate) flush: &'a dyn Fn() -> io::Result<()>,
}

/// Rows on their way into one column family. They are durable as soon as their table is complete.
pub(crate) struct TableImport<'a> {
    target: ImportTarget<'a>,
    format: &'a TableFormat,
    table_bytes_max: u64,
    open: Option<(SstFileWriter<'a>, TemporaryFile)>,
    last_key: Vec<u8>,
}

impl<'a> TableImport<'a> {
    pub(crate) fn new(target: ImportTarget<'a>, format: &'a TableFormat) -> Self {
        TableImport {
            target,
            format,
            table_bytes_max: TABLE_BYTES_MAX,
            open: None,
            last_key: Vec::new(),
        }
    }

    /// Sets a row. Each key that is not above the one before begins another table.
    pub(crate) fn put(&mut self, key: Vec<u8>, value: &[u8]) -> io::Result<()> {
        if key <= self.last_key {
            self.finish()?;
        }
        let (table, _) = match &mut self.open {
            Some(open) => open,
            none => none.insert(create(self.format, self.target.path_prefix)?),
        };
        table.put(&key, value).map_err(to_io_error)?;
        self.last_key = key;
        if table.file_size() >= self.table_bytes_max {
            self.finish()?;
        }
        Ok(())
    }

    /// Makes all rows so far a part of the store.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        let Some((mut table, file)) = self.open.take() else {
            return Ok(());
        };
        table.finish().map_err(to_io_error)?;
        (self.target.flush)()?;
        let store = self.target.store;
        let ingest = |by_hard_link| {
            let mut options = IngestExternalFileOptions::default();
            options.set_move_files(by_hard_link);
            let column = store.column(self.format.family);
            (store.db).ingest_external_file_cf_opts(&column, &options, vec![&file.0])
        };
        // Some file systems have no hard links. Any other fault fails the copy, too.
        let taken = ingest(true).or_else(|error| {
            tracing::info!(%error, "Could not link a table into the store: copying it instead");
            ingest(false)
        });
        taken.map_err(to_io_error)
    }
}

/// A file that is removed on drop: after a failure, it may hold the last free bytes of the disk.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // RocksDB has usually moved it. A file that stays is removed like one after a crash.
        let _stays = std::fs::remove_file(&self.0);
    }
}

fn create<'a>(
    format: &'a TableFormat,
    path_prefix: &Path,
) -> io::Result<(SstFileWriter<'a>, TemporaryFile)> {
    // After a crash, an old name may still be a hard link to a table of the store, so no name may
    // be used again.
    let mut file = TemporaryFile(path_prefix.to_owned());
    (file.0.as_mut_os_string()).push(format!("{:016x}.sst", random()));
    let table = SstFileWriter::create(&format.options);
    table.open(&file.0).map_err(to_io_error)?;
    Ok((table, file))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rocksdb::IteratorMode;

    use super::*;
    use crate::storage::{Storage, StorageOptions};

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    /// The rows of the store, and the number of its tables, after an import of `rows`.
    fn imported(rows: &[(Vec<u8>, Vec<u8>)], table_bytes_max: u64) -> (Rows, usize) {
        let folder = tempfile::tempdir().unwrap();
        let (data, incoming) = (folder.path().join("data"), folder.path().join("incoming"));
        std::fs::create_dir(&incoming).unwrap();
        let storage = Storage::open(&data, StorageOptions::default()).unwrap();
        let (store, format) = (&storage.inner, TableFormat::of(Family::State));
        let target = ImportTarget {
            store,
            path_prefix: &incoming.join("g-"),
            flush: &|| storage.flush_states(),
        };
        let mut import = TableImport::new(target, &format);
        import.table_bytes_max = table_bytes_max;
        for (key, value) in rows {
            import.put(key.clone(), value).unwrap();
        }
        import.finish().unwrap();
        assert_eq!(std::fs::read_dir(&incoming).unwrap().count(), 0);
        let stored = (store.db).iterator_cf(&store.column(Family::State), IteratorMode::Start);
        let stored = stored.map(Result::unwrap);
        let stored = stored.map(|(key, value)| (key.into(), value.into()));
        let tables = store.db.live_files().unwrap();
        let tables = tables.iter().filter(|it| it.column_family_name == "state");
        (stored.collect(), tables.count())
    }

    #[test]
    fn many_rows_fill_several_tables() {
        let row = |number: u64| {
            let value = (0..128).flat_map(|_| random().to_be_bytes());
            (number.to_be_bytes().to_vec(), value.collect())
        };
        let rows = Vec::from_iter((0..250).map(row));
        let (stored, tables) = imported(&rows, 100_000);
        assert!(stored == Rows::from_iter(rows));
        assert_eq!(tables, 3);
    }

    #[test]
    fn rows_in_any_order_are_stored_and_the_last_value_of_a_key_counts() {
        let rows = [("b", "1"), ("c", "2"), ("a", "3"), ("c", "4"), ("c", "5")];
        let rows = rows.map(|(key, value)| (Vec::from(key), Vec::from(value)));
        assert_eq!(imported(&rows, TABLE_BYTES_MAX).0, Rows::from_iter(rows));
    }

    #[test]
    fn no_rows_make_no_table() {
        assert_eq!(imported(&[], TABLE_BYTES_MAX), (Rows::new(), 0));
    }
}
