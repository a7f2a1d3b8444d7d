//! The column families of a store, and the options of RocksDB.

use rocksdb::{
    BlockBasedOptions, ColumnFamilyDescriptor, ColumnFamilyRef, DB, DBCompressionType,
    DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, Options,
};
use rustix::process::{Resource, getrlimit};

use crate::random::spread_size;

/// RocksDB writes its tables at this rate, and speeds up while that is too slow. At full speed,
/// each flush would take the disk and a core from the log, on all replicas at once.
const TABLE_BYTES_PER_S_MIN: u64 = 20 << 20;
/// RocksDB takes a twentieth of this rate as its lowest one.
const TABLE_BYTES_PER_S_MAX: i64 = 20 * TABLE_BYTES_PER_S_MIN.cast_signed();
/// Time between two such writes. The rate changes by 5 % after each hundred of them.
const TABLE_WRITE_INTERVAL_US: i64 = 4000;
const TABLE_WRITE_BYTES: u64 = 256 << 10;
/// Writes of flushes that go before one of a compaction: the default of RocksDB.
const FLUSHES_PER_COMPACTION: i32 = 10;
/// A memory table grows in these steps. The allocator keeps blocks of this size for the next table,
/// and gives those of the default size back to the system.
const MEMORY_TABLE_BLOCK_BYTES: usize = 512 << 10;
const MEMORY_TABLE_BYTES: usize = 64 << 20;
/// The same for the columns that have only a few records.
const SMALL_TABLE_BYTES: usize = 4 << 20;
/// A process that may use this much memory gets memory tables of twice that size for the states.
const AMPLE_MEMORY_BYTES: u64 = 2 << 30;
/// A memory table takes at most this fraction (1/n) of the volume: after a full disk, RocksDB
/// resumes only with room for a whole one. A flush and a compaction must also fit side by side.
const VOLUME_DIVISOR: u64 = 16;
/// New tables are merged when they have this size together: the default of RocksDB.
const UNMERGED_BYTES: u64 = 256 << 20;
/// They take at most this fraction (1/n) of the volume. They keep replaced and deleted rows, and a
/// node that refuses publications for lack of space gets no further table that starts a compaction.
const UNMERGED_DIVISOR: u64 = 16;
/// The size of the tables that a compaction writes: the default of RocksDB.
const MERGED_TABLE_BYTES: u64 = 64 << 20;
/// A small table has the events of one group, so it moves further down without being read.
const MERGED_EVENT_TABLE_BYTES: u64 = 16 << 20;
/// Such a table takes at most this fraction (1/n) of the volume. A compaction writes about eleven
/// before it deletes the old ones, and only a part of the volume stays free for that.
const MERGED_TABLE_DIVISOR: u64 = 128;
/// Smaller limits would only make more files.
const TABLE_BYTES_MIN: u64 = 1 << 20;
/// With so many bits for each key, a Bloom filter lets 1 % of the absent keys pass.
const FILTER_BITS: f64 = 10.0;
/// New tables of events wait for a compaction until there are so many, or until they are large.
/// Each has events of all groups, so a compaction writes the whole next level again. A busy shard
/// purges its events within minutes, and a late compaction finds many of them deleted.
const EVENT_TABLES_PER_COMPACTION: i32 = 12;
/// The same for the state. Each table has keys all over the next level, and a reader of a range
/// searches in all of them.
const STATE_TABLES_PER_COMPACTION: i32 = 8;

/// The column families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// Log entries, by group and index. Empty once the logs have moved to log files.
    Log,
    /// Installations and deletions of groups. Also their votes and marks, until the logs move.
    Meta,
    /// Applied states, by group.
    State,
    /// Event logs, by group and offset.
    Events,
}

/// The columns of a group's state. A snapshot contains them in this order.
pub(crate) const STATE_COLUMNS: [Family; 2] = [Family::State, Family::Events];

/// The names of the column families, in the order of [`Family`].
pub(crate) const COLUMNS: [&str; 4] = ["raft_log", "raft_meta", "state", "events"];

/// The sizes of tables that depend on the memory and on the volume.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TableSizes {
    /// The size of the largest memory table.
    pub(crate) memory_table_bytes: usize,
    /// The size that the new tables of a column family may have before a compaction.
    unmerged_bytes: u64,
    /// The size of the largest table that a compaction writes.
    merged_table_bytes: u64,
}

impl TableSizes {
    /// The sizes for a large volume and an unknown memory.
    pub(crate) const USUAL: Self = TableSizes {
        memory_table_bytes: MEMORY_TABLE_BYTES,
        unmerged_bytes: UNMERGED_BYTES,
        merged_table_bytes: MERGED_TABLE_BYTES,
    };

    /// See [`crate::StorageOptions::memory_bytes_max`].
    pub(crate) fn new(memory_bytes_max: Option<u64>, volume_bytes: u64) -> Self {
        let has_memory = memory_bytes_max >= Some(AMPLE_MEMORY_BYTES);
        let wanted = MEMORY_TABLE_BYTES << u8::from(has_memory);
        let share = |divisor: u64, most: u64| (volume_bytes / divisor).clamp(TABLE_BYTES_MIN, most);
        let memory_table_bytes = share(VOLUME_DIVISOR, wanted as u64);
        TableSizes {
            memory_table_bytes: usize::try_from(memory_table_bytes).unwrap_or(wanted),
            unmerged_bytes: share(UNMERGED_DIVISOR, UNMERGED_BYTES),
            merged_table_bytes: share(MERGED_TABLE_DIVISOR, MERGED_TABLE_BYTES),
        }
    }
}

/// All column families with their options.
pub(crate) fn columns(sizes: TableSizes) -> Vec<ColumnFamilyDescriptor> {
    let mut of_records = Options::default();
    of_records.set_write_buffer_size(SMALL_TABLE_BYTES.min(sizes.memory_table_bytes));
    let named = COLUMNS.map(|name| (name, column_options(name, sizes)));
    let all = named
        .into_iter()
        .chain([(DEFAULT_COLUMN_FAMILY_NAME, of_records)]);
    Vec::from_iter(all.map(|(name, options)| ColumnFamilyDescriptor::new(name, options)))
}

/// A column family of an open store.
pub(crate) fn column_of(store: &DB, column: Family) -> ColumnFamilyRef<'_> {
    store
        .cf_handle(COLUMNS[column as usize])
        .expect("opened with all its column families")
}

pub(super) fn column_options(name: &str, sizes: TableSizes) -> Options {
    let mut options = Options::default();
    options.set_compression_type(if name == COLUMNS[Family::Log as usize] {
        DBCompressionType::None
    } else {
        DBCompressionType::Lz4
    });
    let bytes_max = sizes.memory_table_bytes;
    let (table_bytes, tables_max) = match name {
        _ if name == COLUMNS[Family::Meta as usize] => (SMALL_TABLE_BYTES, 4),
        // Each fix replaces the rows of its device, and a flush writes only their last values. So
        // a memory table should have room for several fixes of each device.
        _ if name == COLUMNS[Family::State as usize] && bytes_max > MEMORY_TABLE_BYTES => {
            (bytes_max, 3)
        }
        _ => (MEMORY_TABLE_BYTES, 4),
    };
    options.set_write_buffer_size(spread_size(table_bytes.min(bytes_max)));
    options.set_arena_block_size(MEMORY_TABLE_BLOCK_BYTES);
    options.set_max_write_buffer_number(tables_max);
    options.set_max_bytes_for_level_base(sizes.unmerged_bytes);
    options.set_target_file_size_base(sizes.merged_table_bytes);
    if name == COLUMNS[Family::State as usize] {
        // Readers of the history ask for many absent keys, and each new table spans all keys.
        let mut tables = BlockBasedOptions::default();
        tables.set_bloom_filter(FILTER_BITS, false);
        options.set_block_based_table_factory(&tables);
        // Filters stay in memory, so the last level, which has most of the keys, gets none.
        options.set_optimize_filters_for_hits(true);
        options.set_level_zero_file_num_compaction_trigger(STATE_TABLES_PER_COMPACTION);
    }
    if name == COLUMNS[Family::Events as usize] {
        options.set_level_zero_file_num_compaction_trigger(EVENT_TABLES_PER_COMPACTION);
        options.set_level_zero_slowdown_writes_trigger(3 * EVENT_TABLES_PER_COMPACTION);
        options.set_level_zero_stop_writes_trigger(5 * EVENT_TABLES_PER_COMPACTION);
        options.set_target_file_size_base(sizes.merged_table_bytes.min(MERGED_EVENT_TABLE_BYTES));
    }
    options
}

pub(crate) fn database_options() -> Options {
    super::compaction_thread::start();
    // RocksDB would reserve 70 MB for its write-ahead log, which stays nearly empty because the
    // Raft log has its own files. The crate has no method for this option.
    let mut options = Options::default()
        .get_options_from_string("allow_fallocate=false")
        .expect("an option that RocksDB knows");
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_atomic_flush(true);
    options.set_paranoid_checks(true);
    options.set_track_and_verify_wals_in_manifest(true);
    // A torn record at the very end was never acknowledged. Damage before it is an error and is not
    // skipped.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_max_total_wal_size(512 << 20);
    options.set_max_background_jobs(2);
    options.set_max_open_files(open_tables_max());
    // With a limit of open files, a start opens at most 16 tables of a column family. RocksDB would
    // start 15 threads for each family anyway, even for an empty one.
    options.set_max_file_opening_threads(1);
    options.set_keep_log_file_num(4);
    options.set_bytes_per_sync(TABLE_WRITE_BYTES);
    options.set_wal_bytes_per_sync(0);
    options.set_auto_tuned_ratelimiter(
        TABLE_BYTES_PER_S_MAX,
        TABLE_WRITE_INTERVAL_US,
        FLUSHES_PER_COMPACTION,
    );
    options.set_writable_file_max_buffer_size(TABLE_WRITE_BYTES);
    options
}

/// Maximum of open table files: a quarter of the process's file limit. The rest is for clients and
/// logs.
fn open_tables_max() -> i32 {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    i32::try_from(files / 4).unwrap_or(512).clamp(32, 512)
}

#[cfg(test)]
mod tests {
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    fn open(folder: &tempfile::TempDir, sizes: TableSizes) -> DB {
        DB::open_cf_descriptors(&database_options(), folder, columns(sizes)).unwrap()
    }

    #[test]
    fn replaced_rows_take_only_a_small_part_of_a_small_volume() {
        const VOLUME_BYTES: u64 = 32 << 20;
        for family in STATE_COLUMNS {
            let folder = tempfile::tempdir().unwrap();
            let db = open(&folder, TableSizes::new(None, VOLUME_BYTES));
            let column = column_of(&db, family);
            for _ in 0..7 {
                for key in 0..30 {
                    let noise = (0..10_000).flat_map(|_| crate::random::random().to_be_bytes());
                    db.put_cf(&column, [key], Vec::from_iter(noise)).unwrap();
                }
                db.flush_cf(&column).unwrap();
                db.wait_for_compact(&Default::default()).unwrap();
                let tables = db.live_files().unwrap();
                let bytes: usize = tables.iter().map(|table| table.size).sum();
                assert!((bytes as u64) < VOLUME_BYTES / 4, "{family:?}: {bytes}");
            }
        }
    }

    #[test]
    fn the_search_for_an_absent_row_reads_at_most_the_oldest_table() {
        let folder = tempfile::tempdir().unwrap();
        let db = open(&folder, TableSizes::USUAL);
        let state = column_of(&db, Family::State);
        for _ in 0..3 {
            db.put_cf(&state, "a", "first").unwrap();
            db.put_cf(&state, "z", "last").unwrap();
            db.flush_cf(&state).unwrap();
        }
        set_perf_stats(PerfStatsLevel::EnableCount);
        let mut counters = PerfContext::default();
        counters.reset();
        assert_eq!(db.get_cf(&state, "m").unwrap(), None);
        assert_eq!(counters.metric(PerfMetric::BlockReadCount), 1);
    }

    #[test]
    fn new_tables_of_events_are_merged_only_when_there_are_twelve() {
        let folder = tempfile::tempdir().unwrap();
        let db = open(&folder, TableSizes::USUAL);
        let events = column_of(&db, Family::Events);
        let tables_after_flush = |offset: u8| {
            db.put_cf(&events, [b'a', offset], "event").unwrap();
            db.put_cf(&events, [b'b', offset], "event").unwrap();
            db.flush_cf(&events).unwrap();
            db.wait_for_compact(&Default::default()).unwrap();
            db.live_files().unwrap().len()
        };
        let tables = Vec::from_iter((0..12).map(tables_after_flush));
        assert_eq!(tables, [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 1]);
    }
}
