//! The reads of a leader that closes the figures of many devices.

use std::cell::Cell;
use std::ops::Range;

use meridian_geo_engine::Fix;
use meridian_shard::history::{
    ArchivedRows, ChunkSource, DAY_MS, DEFAULT_RULES, HOUR_MS, HistoryReader, ShardRows,
};
use meridian_shard::{MemoryStore, RangesVisitor, Rows, log};

use super::cases::{CountedRows, START_MS, drive, fence};
use super::{Fleet, NAMES};

const MIDNIGHT_MS: i64 = START_MS - START_MS % DAY_MS + DAY_MS;

struct NoChunks;

impl ChunkSource for NoChunks {
    fn chunk(&self, path: &str) -> Result<std::sync::Arc<log::ArchiveChunk>, String> {
        panic!("{path} was never archived")
    }
}

/// A store from which nothing can be loaded, so that each range is read by itself.
struct SingleRanges<'a>(&'a MemoryStore, Cell<bool>);

impl Rows for SingleRanges<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.get(key)
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        self.0.scan_range(keys, is_reverse, visit);
    }

    fn scan_ranges(&self, _: &[Range<Vec<u8>>], _: &mut RangesVisitor<'_>) {
        self.1.set(true);
    }

    fn take_failure(&self) -> Option<String> {
        self.1.take().then(|| "not in one pass".to_owned())
    }
}

/// Trucks have driven in the hour before `begin_ms`, whose figures are closed. After a break of
/// `break_ms`, they have driven for another hour and ten minutes, through a fence.
fn fleet_after_an_hour(trucks: &[String], begin_ms: i64, break_ms: i64) -> Fleet {
    let mut fleet = Fleet::new(begin_ms - 2 * HOUR_MS, Some(DEFAULT_RULES));
    fleet.put_fences(&[fence("gate", (80, 90), "")]);
    for (minutes, delay_ms) in [(0..60, 0), (60..130, break_ms)] {
        for mut fix in drive(minutes) {
            fix = Fix {
                ts_ms: fix.ts_ms - START_MS + begin_ms - HOUR_MS + delay_ms,
                ..fix
            };
            fleet.now_ms = fix.ts_ms;
            (trucks.iter()).for_each(|truck| fleet.send(truck, std::slice::from_ref(&fix)));
            if fix.ts_ms == begin_ms + break_ms + 600_000 {
                fleet.close(0);
            }
        }
    }
    fleet
}

#[test]
fn the_store_is_asked_once_for_each_device_and_a_few_times_for_all_their_rows() {
    let trucks = Vec::from_iter((0..12).map(|number| format!("truck-{number}")));
    let names = Vec::from_iter(trucks.iter().map(String::as_str));
    for (begin_ms, break_ms) in [
        (START_MS, 0),
        (START_MS, 3 * HOUR_MS),
        (MIDNIGHT_MS - HOUR_MS, 0),
        (MIDNIGHT_MS, 0),
    ] {
        let fleet = fleet_after_an_hour(&trucks, begin_ms, break_ms);
        let (store, name) = (&fleet.shards[0].store, NAMES[0]);
        let closed_by = |rows: &dyn Rows| {
            fleet.closed(&HistoryReader(vec![ShardRows { name, rows }]), 0, &names)
        };
        let counted = CountedRows(store, Cell::new(0));
        let closed = closed_by(&ArchivedRows::new(&counted, &NoChunks));
        // Two loads, each with a look for archived devices before and after it.
        assert_eq!(counted.1.get(), trucks.len() + 6, "{begin_ms} {break_ms}");
        assert_eq!(closed, closed_by(&SingleRanges(store, Cell::new(false))));
        for device in closed {
            let period = device.unwrap().periods.pop().unwrap();
            assert_eq!(period.stays[0].entries, 1);
            assert_eq!(period.figures.unwrap().distance_m().round(), 36_000.0);
        }
    }
}
