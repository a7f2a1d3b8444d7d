//! Tracks in the archive, beside those of a fleet that has no archive.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use meridian_geo_engine::Fix;
use meridian_shard::history::{
    ArchiveWork, ArchivedRows, ChunkSource, DAY_MS, HistoryReader, RepairOutcome, ShardRows,
    TrackPoint,
};
use meridian_shard::log::command::Body;
use meridian_shard::{FencesByTime, MemoryStore, Reply, Rows, log};
use prost::Message as _;

use super::cases::{START_MS, drive, fence, visits_of};
use super::{Fleet, NAMES, lenient};

const DAY: i64 = START_MS / DAY_MS;

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Arc<log::ArchiveChunk>>,
    reads: Cell<usize>,
}

impl ChunkSource for Bucket {
    fn chunk(&self, path: &str) -> Result<Arc<log::ArchiveChunk>, String> {
        self.reads.set(self.reads.get() + 1);
        (self.objects.get(path).cloned()).ok_or_else(|| format!("{path} is missing"))
    }
}

/// A fleet, its bucket, and the leader of its first shard.
struct Archived {
    fleet: Fleet,
    bucket: Bucket,
}

impl Archived {
    /// Trucks have driven for an hour, with a gap, and each position has `attrs_bytes`.
    fn new(trucks: usize, attrs_bytes: usize) -> Self {
        let mut fleet = Fleet::new(START_MS - 1000, Some(lenient()));
        fleet.put_fences(&[fence("gate", (32, 34), "")]);
        fleet.now_ms += 100 * 60_000;
        let fixes = [drive(0..30), drive(40..70)].concat().into_iter();
        let with_attrs = |fix: Fix| Fix {
            // A block stores equal texts once.
            attrs: Some(format!("{{\"text\":\"{:attrs_bytes$}\"}}", fix.ts_ms)),
            ..fix
        };
        let fixes: Vec<Fix> = fixes.map(with_attrs).collect();
        for truck in 0..trucks {
            fleet.send(&format!("truck-{truck}"), &fixes);
        }
        fleet.now_ms += 3 * DAY_MS;
        fleet.settle();
        fleet.now_ms += DAY_MS;
        let bucket = Bucket::default();
        Archived { fleet, bucket }
    }

    fn change(&mut self, change: log::ChangeHistory) -> Reply {
        self.fleet.apply(0, Body::ChangeHistory(change))
    }

    /// Uploads the next chunks, and returns their command.
    fn upload(&mut self, day: i64) -> log::ChangeHistory {
        self.change(log::ChangeHistory {
            begin_upload: Some(day),
            ..Default::default()
        });
        let days = self.fleet.shards[0].state.history_days();
        let (own, upload) = (self.fleet.history().0[0], days.upload_of(day).unwrap());
        let work = own.archive_work((day, upload), &self.bucket);
        let ArchiveWork { chunks, mut piece } = work.unwrap().unwrap();
        for (number, (named, chunk)) in piece.chunks.iter_mut().zip(chunks).enumerate() {
            named.name = number.to_string();
            let objects = &mut self.bucket.objects;
            assert_eq!(
                objects.insert(format!("{upload}{number}"), chunk.into()),
                None
            );
        }
        log::ChangeHistory {
            archived: Some(piece.into()),
            ..Default::default()
        }
    }

    /// Does all that is due. Returns the number of commands with chunks.
    fn archive(&mut self) -> usize {
        let mut commands = 0;
        loop {
            self.fleet.restart();
            let days = self.fleet.shards[0].state.history_days();
            let Some(day) = days.due_for_archive(Some(0), self.fleet.now_ms).pop() else {
                return commands;
            };
            let change = self.upload(day);
            commands += usize::from(!change.archived.as_ref().unwrap().chunks.is_empty());
            assert_eq!(self.change(change), Reply::Done);
        }
    }

    /// Deletes the objects that the state gave up before a time.
    fn sweep(&mut self, before_ms: i64) {
        let swept = self.fleet.history().0[0].archive_garbage(before_ms, usize::MAX);
        for garbage in &swept {
            let is_in = |path: &str| garbage.path.ends_with('/') && path.starts_with(&garbage.path);
            (self.bucket.objects).retain(|path, _| *path != garbage.path && !is_in(path));
        }
        self.change(log::ChangeHistory {
            swept,
            ..Default::default()
        });
    }

    fn read<T>(&self, read: impl FnOnce(&HistoryReader<'_>) -> T) -> Result<T, String> {
        let rows = ArchivedRows::new(&self.fleet.shards[0].store, &self.bucket);
        let (name, rows) = (NAMES[0], &rows);
        let history = HistoryReader(vec![ShardRows { name, rows }]);
        let result = read(&history);
        history.take_failure().map_or(Ok(result), Err)
    }

    fn points(&self, device: &str) -> Result<Vec<TrackPoint>, String> {
        self.read(|history| {
            let mut points = Vec::new();
            let track = history.of_device(device);
            track.whole_hours(0..=i64::MAX, false, &mut |hour| {
                points.extend(hour);
                true
            });
            points
        })
    }

    /// Number of rows of the history and of objects that have a text.
    fn mentions(&self, text: &str) -> (usize, usize) {
        let has = |bytes: &[u8]| {
            bytes
                .windows(text.len())
                .any(|part| part == text.as_bytes())
        };
        let rows = self.fleet.shards[0].store.state.iter();
        let rows = rows.filter(|(key, value)| key[0] >= b'x' && (has(key) || has(value)));
        let objects = self.bucket.objects.values();
        let objects = objects.filter(|chunk| has(&chunk.encode_to_vec()));
        (rows.count(), objects.count())
    }
}

#[test]
fn tracks_leave_the_state_in_several_commands_and_are_read_as_before() {
    let mut old = Archived::new(40, 4000);
    let trucks = ["truck-0", "truck-1", "truck-10", "truck-23", "truck-9"];
    let before = trucks.map(|truck| old.points(truck).unwrap());
    let size = |old: &Archived| {
        let mut sizes = old.fleet.shards[0].state.history_days().sizes();
        sizes.find(|(day, _)| *day == DAY).unwrap().1
    };
    let (bytes, days) = (size(&old), old.fleet.shards[0].state.history_days());
    assert_eq!(days.due_for_archive(None, i64::MAX), [0; 0]);
    assert_eq!(
        days.due_for_archive(Some(5 * DAY_MS), old.fleet.now_ms),
        [0; 0]
    );

    assert!(old.archive() > 1);
    assert_eq!(before[0].len(), 60);
    assert!(size(&old) < bytes / 5);
    assert_eq!(trucks.map(|truck| old.points(truck).unwrap()), before);

    old.bucket.reads.set(0);
    assert_eq!(
        (old.points("truck-"), old.bucket.reads.get()),
        (Ok(Vec::new()), 0)
    );
    old.bucket.objects.clear();
    assert!(old.points("truck-1").unwrap_err().ends_with("is missing"));
}

/// A state whose tracks leave for the archive after a number of reads.
struct LeavingRows<'a> {
    before: &'a MemoryStore,
    after: &'a MemoryStore,
    reads_left: Cell<usize>,
}

impl LeavingRows<'_> {
    fn store(&self) -> &MemoryStore {
        let left = self.reads_left.get();
        self.reads_left.set(left.saturating_sub(1));
        if left > 0 { self.before } else { self.after }
    }
}

impl Rows for LeavingRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.store().get(key)
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        self.store().scan_range(keys, is_reverse, visit);
    }
}

#[test]
fn rows_that_leave_for_the_archive_at_any_moment_of_a_read_are_read_once() {
    let mut old = Archived::new(3, 1);
    let before = &old.fleet.shards[0].store.clone();
    old.archive();
    let after = &old.fleet.shards[0].store;
    let moved = old.bucket.objects.values().flat_map(|chunk| &chunk.rows);
    let mut expected = Vec::from_iter(moved.map(|row| (row.key.to_vec(), row.value().to_vec())));
    expected.sort();
    assert!(expected.len() >= 3 && expected.iter().all(|(key, _)| after.get(key).is_none()));
    let only = |(key, _): &(Vec<u8>, _)| key.clone()..[&key[..], &[0]].concat();
    let ranges = Vec::from_iter(expected.iter().map(only));
    for is_one_pass in [true, false] {
        for reads in 0..=3 * ranges.len() {
            let local = LeavingRows {
                before,
                after,
                reads_left: Cell::new(reads),
            };
            let (rows, mut found) = (ArchivedRows::new(&local, &old.bucket), Vec::new());
            let mut note = |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                true
            };
            if is_one_pass {
                rows.scan_ranges(&ranges, &mut |_, key, value| note(key, value));
            } else {
                for keys in &ranges {
                    rows.scan_range(&keys.start..&keys.end, false, &mut note);
                }
            }
            found.sort();
            assert!(
                found == expected,
                "after {reads} reads, one pass: {is_one_pass}"
            );
        }
    }
}

#[test]
fn a_repair_of_an_archived_day_has_the_result_of_one_on_the_nodes() {
    let [mut old, mut local] = [(); 2].map(|()| Archived::new(2, 1));
    old.archive();
    for of in [&mut old, &mut local] {
        of.fleet.send("truck-0", &drive(30..40));
        let state = &of.fleet.shards[0].state;
        let mut fences = FencesByTime::new(state.fences(), of.fleet.meta.fence_versions().clone());
        let repair = of.read(|history| {
            let rules = (state.settings(), &mut fences);
            history.repair((history.0[0], "truck-0"), rules, of.fleet.now_ms)
        });
        let Ok(Some(RepairOutcome::Judged(repair))) = repair else {
            panic!("{repair:?}");
        };
        assert_eq!(of.fleet.apply(0, Body::Repair(repair.into())), Reply::Done);
    }
    assert_eq!(
        visits_of(&old.fleet, "truck-0"),
        ["32 Enter gate", "35 Exit gate"]
    );
    assert_eq!(old.fleet.alerts("truck-0"), local.fleet.alerts("truck-0"));
    assert_eq!(old.points("truck-0"), local.points("truck-0"));

    old.fleet.erase("truck-0");
    old.archive();
    old.sweep(i64::MAX);
    assert_eq!(old.mentions("truck-0"), (0, 0));
}

#[test]
fn an_erased_device_is_hidden_at_once_and_leaves_the_bucket_when_no_backup_needs_it() {
    let mut old = Archived::new(3, 1);
    old.archive();
    let other = old.points("truck-2");
    old.fleet.erase("truck-1");
    assert_eq!(old.points("truck-1"), Ok(Vec::new()));
    assert_eq!(old.archive(), 1);
    old.sweep(old.fleet.now_ms);
    assert_eq!(old.mentions("truck-1"), (0, 1));
    old.sweep(old.fleet.now_ms + 1);
    assert_eq!(
        (old.mentions("truck-1"), old.points("truck-2")),
        ((0, 0), other)
    );

    old.change(log::ChangeHistory {
        delete_days: vec![DAY],
        ..Default::default()
    });
    old.sweep(i64::MAX);
    let folder = format!("hel/{DAY}-");
    assert_eq!((old.bucket.objects.len(), old.mentions(&folder).0), (0, 0));
}

#[test]
fn a_device_that_is_erased_during_an_upload_does_not_return_in_either_order() {
    for is_upload_first in [false, true] {
        let mut old = Archived::new(2, 1);
        let upload = old.upload(DAY);
        let devices = ["truck-1".to_owned()].into();
        let erasure = log::ChangeHistory {
            rows: old.fleet.history().0[0].erasure(&devices, DAY),
            ..Default::default()
        };
        if is_upload_first {
            assert_eq!(old.change(upload.clone()), Reply::Done);
        }
        old.change(erasure);
        assert_eq!(old.change(upload), Reply::Stale);
        assert_eq!(old.points("truck-1"), Ok(Vec::new()));
        old.fleet.erase("truck-1");
        old.archive();
        old.sweep(i64::MAX);
        assert_eq!(old.mentions("truck-1"), (0, 0));
        assert_eq!(old.points("truck-0").unwrap().len(), 60);
    }
}

#[test]
fn figures_come_from_the_archive_and_only_their_own_device_waits_for_it() {
    let mut archived = Archived::new(2, 0);
    let fleet = &mut archived.fleet;
    fleet.send("truck-0", &drive(30..40));
    fleet.repair_once();
    let minute = (fleet.now_ms - START_MS) / 60_000;
    let present = drive(0..20).into_iter().map(|fix| Fix {
        ts_ms: fix.ts_ms + 60_000 * (minute - 120),
        ..fix
    });
    fleet.send("van", &Vec::from_iter(present));
    let devices = ["truck-0", "van"];
    let expected = fleet.closed(&fleet.history(), 0, &devices);
    assert!((expected.iter()).all(|closed| !closed.as_ref().unwrap().periods.is_empty()));
    let change = archived.upload(DAY);
    assert_eq!(archived.change(change), Reply::Done);
    let closed = |archived: &Archived| {
        let closed = archived.read(|history| archived.fleet.closed(history, 0, &devices));
        closed.unwrap()
    };
    assert_eq!(closed(&archived), expected);
    archived.bucket.objects.clear();
    assert_eq!(closed(&archived), [None, expected[1].clone()]);
}
