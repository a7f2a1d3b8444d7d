//! Replicas apply one log at their own pace, get snapshots, and copy pages from each other.

use std::fs::File;

use prost::Message as _;

use super::*;
use crate::replica::fingerprint::{FingerprintOf, Fingerprints, count_comparison};
use crate::replica::snapshot::{Encoder, Piece, load, produce};
use crate::storage::{StateWrites, StorageOptions};

const GROUP: &str = "g";
const DAYS: u8 = 4;
const KEYS: u8 = 12;

#[derive(Clone, Copy)]
enum Change {
    Put(u8),
    Delete(u8),
    DeleteFrom(u8),
    DeleteDay,
}

/// Each entry changes one day. Its place is its index, and the version of the day.
type Log = Vec<(u8, Change)>;

fn full_days() -> Log {
    let of_day = |day| (0..KEYS).map(move |key| (day, Change::Put(key)));
    (0..DAYS).flat_map(of_day).collect()
}

struct Replica {
    storage: Storage,
    folder: tempfile::TempDir,
    applied: usize,
}

impl Replica {
    fn new(log: &Log) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let storage =
            Storage::open(&folder.path().join("data"), StorageOptions::default()).unwrap();
        let mut replica = Replica {
            storage,
            folder,
            applied: 0,
        };
        replica.apply(log);
        replica
    }

    fn commit(&self, writes: StateWrites) {
        let (term, node, index) = (1, 1, self.applied as u64);
        let applied = v1::Applied {
            last: Some(v1::LogId { term, node, index }),
            ..Default::default()
        };
        writes
            .commit(&self.storage, GROUP, &applied.encode_to_vec())
            .unwrap();
    }

    fn apply(&mut self, log: &Log) {
        for &(day, change) in &log[self.applied..] {
            let (mut writes, version) = (StateWrites::with_capacity(0), self.applied as u64);
            writes.put_section(&[day], version, 1);
            match change {
                // A day has up to three pages.
                Change::Put(key) => {
                    writes.put(&[day, key], &version.to_be_bytes().repeat(PAGE_BYTES / 32))
                }
                Change::Delete(key) => writes.delete(&[day, key]),
                Change::DeleteFrom(key) => writes.delete_range(&[day, key], &[day, key + 3]),
                Change::DeleteDay => {
                    writes.delete_range(&[day], &[day + 1]);
                    writes.end_section(&[day]);
                }
            }
            self.applied += 1;
            self.commit(writes);
        }
    }

    /// Installs a snapshot of `sender`, and does so again, as after a crash.
    fn install(&mut self, sender: &Replica) {
        let path = self.folder.path().join("snapshot");
        let (pieces, mut sent) = tokio::sync::mpsc::channel(100);
        produce(&sender.storage, GROUP, &pieces).unwrap();
        let Ok(Piece::Begin(applied)) = sent.try_recv() else {
            panic!("a snapshot begins with its header")
        };
        let mut file = Encoder::begin(File::create(&path).unwrap(), &applied).unwrap();
        while let Ok(Piece::Chunk { rows, .. }) = sent.try_recv() {
            file.add(&rows).unwrap();
        }
        file.end().unwrap();
        for _ in 0..2 {
            load(&self.storage, GROUP, &path).unwrap();
        }
        self.applied = sender.applied;
    }

    fn copy_page(&self, source: &Replica, day: u8) {
        if let Some(query) = self.storage.next_page_query(GROUP, &[day]).unwrap()
            && let Some(page) = source.storage.read_page(GROUP, &query).unwrap()
        {
            self.storage.write_page(GROUP, &query, &page).unwrap();
        }
    }

    fn copy_all(&self, source: &Replica) {
        (0..4 * DAYS).for_each(|step| self.copy_page(source, step % DAYS));
    }

    fn lacking(&self) -> Vec<u8> {
        self.storage.reader(GROUP).lacking_sections().concat()
    }

    /// Each day that the replica calls whole must have the rows that follow from the log.
    fn check(&self, log: &Log) {
        let mut expected = BTreeMap::new();
        for (version, &(day, change)) in (0_u64..).zip(&log[..self.applied]) {
            match change {
                Change::Put(key) => drop(expected.insert((day, key), version)),
                Change::Delete(key) => drop(expected.remove(&(day, key))),
                Change::DeleteFrom(key) => {
                    expected.retain(|at, _| !((day, key)..(day, key + 3)).contains(at))
                }
                Change::DeleteDay => expected.retain(|at, _| at.0 != day),
            }
        }
        let (mut found, lacking) = (BTreeMap::new(), self.lacking());
        self.storage.reader(GROUP).scan(&[], &mut |key, value| {
            found.insert(
                (key[0], key[1]),
                u64::from_be_bytes(*value.first_chunk().unwrap()),
            );
        });
        expected.retain(|at, _| found.contains_key(at) || !lacking.contains(&at.0));
        assert_eq!(found, expected);
    }

    fn fingerprint(&self) -> FingerprintOf {
        let (mut writes, taken) = (StateWrites::with_capacity(0), Fingerprints::default());
        count_comparison(&self.storage, GROUP, &mut writes).unwrap();
        self.commit(writes);
        taken.take(&self.storage, GROUP, 0);
        while taken.at(0) == FingerprintOf::Pending {
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        taken.at(0)
    }
}

#[test]
fn a_lagging_replica_lacks_only_the_changed_days_before_the_last_one() {
    let mut log = full_days();
    let mut lagging = Replica::new(&log);
    log.extend([
        (0, Change::DeleteDay),
        (1, Change::Delete(2)),
        (3, Change::Delete(2)),
    ]);
    lagging.install(&Replica::new(&log));
    assert_eq!(lagging.lacking(), [1]);
    lagging.check(&log);
}

#[test]
fn a_snapshot_that_contains_a_lacking_day_ends_its_gap() {
    let mut log = full_days();
    let mut new = Replica::new(&Log::new());
    new.install(&Replica::new(&log));
    log.push((3, Change::DeleteDay));
    new.install(&Replica::new(&log));
    assert_eq!(new.lacking(), [0, 1]);
    new.check(&log);
}

#[test]
fn an_older_source_brings_no_deleted_row_back_and_survives_a_snapshot_with_gaps() {
    let mut log = full_days();
    let (mut old, mut new) = (Replica::new(&log), Replica::new(&Log::new()));
    new.install(&old);
    let changes = [
        Change::Delete(0),
        Change::Put(5),
        Change::DeleteFrom(4),
        Change::Put(6),
    ];
    log.extend((0..2).flat_map(|day| changes.map(|change| (day, change))));
    log.extend([(2, Change::DeleteDay), (2, Change::Put(1))]);
    new.apply(&log);
    (0..4).for_each(|_| new.copy_page(&old, 0));
    assert_eq!(new.lacking(), [1]);
    new.check(&log);
    old.install(&new);
    assert_eq!(old.lacking(), [0, 2], "it has the only copy of day 1");
    old.check(&log);
}

#[test]
fn a_recovered_state_takes_no_day_that_a_lost_entry_has_changed() {
    let mut log = full_days();
    let (mut ahead, mut behind) = (Replica::new(&log), Replica::new(&Log::new()));
    behind.install(&ahead);
    log.push((1, Change::Put(0)));
    ahead.apply(&log);
    behind.storage.move_gaps(GROUP, 1000).unwrap();
    ahead.install(&behind);
    assert_eq!(ahead.lacking(), [1]);
    ahead.check(&log);
}

#[test]
fn a_recovered_state_takes_the_day_of_a_replica_that_lags_in_the_same_log() {
    // The lagging replica has entry 49 of term 1. In the second case, the recovered one has not.
    for (term_begins, lacking) in [(1, vec![]), (50, vec![1_u8])] {
        let mut log = full_days();
        let (mut whole, mut newest) = (Replica::new(&log), Replica::new(&Log::new()));
        newest.install(&whole);
        log.push((1, Change::Put(0)));
        whole.apply(&log);
        log.push((1, Change::Delete(1)));
        newest.apply(&log);
        let mut writes = StateWrites::with_capacity(0);
        writes.put_term_starts(&[0, 1, 0, 1, 1, term_begins].map(u64::to_be_bytes).concat());
        newest.commit(writes);
        for index in [1000, 2000] {
            newest.storage.move_gaps(GROUP, index).unwrap();
        }
        let query = newest
            .storage
            .next_page_query(GROUP, &[1])
            .unwrap()
            .unwrap();
        let page = whole.storage.read_page(GROUP, &query).unwrap();
        assert_eq!(page.is_some(), lacking.is_empty());
        whole.install(&newest);
        newest.copy_all(&whole);
        for replica in [whole, newest] {
            assert_eq!(replica.lacking(), lacking);
            replica.check(&log);
        }
    }
}

#[test]
fn replicas_end_with_all_rows_that_any_of_them_has_of_a_lost_day() {
    let mut log = full_days();
    let mut lost = Replica::new(&log);
    let [mut leader, mut other] = [(); 2].map(|()| Replica::new(&Log::new()));
    other.install(&lost);
    log.extend([(1, Change::Put(7)), (1, Change::Put(8))]);
    other.apply(&log);
    lost.apply(&log);
    leader.install(&lost);
    log.extend([(1, Change::Delete(8)), (1, Change::Put(9))]);
    leader.apply(&log);
    let query = leader
        .storage
        .next_page_query(GROUP, &[1])
        .unwrap()
        .unwrap();
    assert_eq!(lost.storage.read_remains(GROUP, &query).unwrap(), None);
    let page = other.storage.read_remains(GROUP, &query).unwrap().unwrap();
    leader.storage.write_page(GROUP, &query, &page).unwrap();
    assert_eq!(leader.storage.next_page_query(GROUP, &[1]).unwrap(), None);
    other.apply(&log);
    other.copy_all(&leader);
    for replica in [leader, other] {
        let mut keys = Vec::new();
        replica
            .storage
            .reader(GROUP)
            .scan(&[1], &mut |key, _| keys.push(key[1]));
        assert_eq!((keys, replica.lacking()), (vec![7, 9], vec![0, 2]));
    }
}

#[test]
fn one_of_28_comparisons_finds_a_damaged_day() {
    let [right, damaged] = [(); 2].map(|()| Replica::new(&full_days()));
    let mut writes = StateWrites::with_capacity(0);
    writes.delete(&[1, 7]);
    damaged.commit(writes);
    let differing = (0..28).filter(|_| right.fingerprint() != damaged.fingerprint());
    assert_eq!(differing.count(), 1);
}

#[test]
fn no_order_of_changes_snapshots_and_pages_loses_a_day_or_alters_a_row() {
    let mut seed = 1_u64;
    let mut below = |end: u8| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((seed >> 33) % u64::from(end)) as u8
    };
    let mut log = full_days();
    let mut replicas = [(); 3].map(|()| Replica::new(&log));
    for _ in 0..400 {
        replicas.swap(0, below(3).into());
        replicas.swap(1, 1 + usize::from(below(2)));
        let ([own, other, _], day, key) = (&mut replicas, below(DAYS), below(KEYS));
        match below(100) {
            0 => log.push((day, Change::DeleteDay)),
            1..4 => log.push((day, Change::DeleteFrom(key))),
            4..9 => log.push((day, Change::Delete(key))),
            9..35 => log.push((day, Change::Put(key))),
            35..47 => own.apply(&log),
            47..57 if own.applied < other.applied => own.install(other),
            _ => own.copy_page(other, day),
        }
        own.check(&log);
    }
    replicas.iter_mut().for_each(|replica| replica.apply(&log));
    for own in &replicas {
        replicas.iter().for_each(|source| own.copy_all(source));
        assert_eq!(own.lacking(), [0_u8; 0]);
        own.check(&log);
    }
}
