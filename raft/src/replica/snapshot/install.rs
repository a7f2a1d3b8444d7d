//! Replaces a group's state with a received snapshot, completely or not at all, even if the process
//! ends meanwhile.
//!
//! The store first records, synced, that the file is being installed. Then the old state is
//! deleted, and the new one is written in parts, which a crash may leave half done. After a flush
//! of everything the record is deleted. If the record is still there when the group is opened, the
//! installation starts again from the file.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::raft::v1;
use prost::Message as _;
use rocksdb::{Snapshot, WriteBatch};

use super::Received;
use super::file::{self, SnapshotReader, incoming_folder};
use super::kept_sections::SnapshotSections;
use crate::attachment::Attachment;
use crate::database::changes::BatchChanges;
use crate::database::keys::{ATTACHED, USER, applied_key, installation_mark, prefix, prefix_end};
use crate::database::table_import::{ImportTarget, TableFormat, TableImport};
use crate::database::writer::ColumnChange;
use crate::database::{Family, STATE_COLUMNS};
use crate::storage::Storage;

/// Bytes of journals and attachments that RocksDB may keep in memory before it writes tables.
const UNFLUSHED_MAX: usize = 16 << 20;

/// Whether the state of `group` is being replaced in a snapshot of the store.
pub(crate) fn is_installing(
    storage: &Storage,
    snapshot: &Snapshot<'_>,
    group: &str,
) -> io::Result<bool> {
    let marked = snapshot.get_cf(
        &storage.inner.column(Family::Meta),
        installation_mark(group),
    );
    Ok(marked.map_err(io::Error::other)?.is_some())
}

/// Installs a received and verified file as the state of `group`. Returns the applied index and
/// membership of the new state. Blocks.
pub(crate) fn install(
    storage: &Storage,
    group: &str,
    mut received: Received,
) -> io::Result<v1::Applied> {
    let name = received
        .path
        .file_name()
        .and_then(|name| name.to_str())
        .ok_or_else(|| io::Error::other("the file of the snapshot has no name"))?
        .as_bytes()
        .to_vec();
    received.kept = true;
    storage.write_blocking(vec![ColumnChange::Put(
        Family::Meta,
        installation_mark(group),
        name,
    )])?;
    replace(storage, group, &received.path)
}

/// Called when a group is opened: finishes an interrupted installation, and removes files that are
/// no longer needed. Blocks.
pub(crate) fn finish_interrupted(storage: &Storage, group: &str) -> io::Result<()> {
    let marked = storage
        .inner
        .db
        .get_cf(
            &storage.inner.column(Family::Meta),
            installation_mark(group),
        )
        .map_err(io::Error::other)?;
    let folder = incoming_folder(&storage.inner.path);
    if let Some(name) = marked {
        let name = String::from_utf8(name).map_err(io::Error::other)?;
        let path = folder.join(&name);
        // The state may be half old and half new, so it is lost without the file.
        file::verify(&path).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!(
                    "this node stopped while it replaced the state of {group} by the snapshot {}, which cannot be used: \
                     {error}",
                    path.display()
                ),
            )
        })?;
        tracing::info!(
            group,
            file = name,
            "Repeating the interrupted installation of a snapshot"
        );
        // Otherwise each interrupted attempt would add an incomplete table.
        remove_files_except(storage, group, Some(&name))?;
        replace(storage, group, &path)?;
    }
    remove_files(storage, group)
}

/// Removes the received files of a group. None of them may be needed any more. Blocks.
pub(crate) fn remove_files(storage: &Storage, group: &str) -> io::Result<()> {
    remove_files_except(storage, group, None)
}

fn remove_files_except(storage: &Storage, group: &str, needed: Option<&str>) -> io::Result<()> {
    let own = file::file_prefix(group);
    let files = match std::fs::read_dir(incoming_folder(&storage.inner.path)) {
        Ok(files) => files,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for left in files {
        let left = left?;
        let name = left.file_name().to_string_lossy().into_owned();
        if name.starts_with(&own) && needed != Some(&name) {
            std::fs::remove_file(left.path())?;
        }
    }
    Ok(())
}

/// Installs a file that was verified and that the store has recorded.
fn replace(storage: &Storage, group: &str, path: &Path) -> io::Result<v1::Applied> {
    let applied = (storage.space()).repeat_while_full(|| load(storage, group, path))?;
    storage.write_blocking(vec![ColumnChange::Delete(
        Family::Meta,
        installation_mark(group),
    )])?;
    // If the removal fails, the file is removed when the group is opened the next time.
    let _stays = std::fs::remove_file(path);
    Ok(applied)
}

/// Replaces the state of `group` by that in a file, and flushes it. A crash may leave a part of it.
pub(crate) fn load(storage: &Storage, group: &str, path: &Path) -> io::Result<v1::Applied> {
    let (inner, changes) = (&storage.inner, storage.inner.collected.of(group));
    let sections = SnapshotSections::read(path)?;
    changes.is_replacing.send_replace(true);
    inner.change_state(&changes, |own| sections.clear(own))?;
    let mut batch = WriteBatch::default();
    batch.delete_range_cf(
        &inner.column(Family::Events),
        prefix(group),
        prefix_end(group),
    );
    inner.write_state(batch, &[], false)?;
    let applied = write_rows(storage, group, path, &sections)?;
    let mut batch = WriteBatch::default();
    batch.put_cf(
        &inner.column(Family::State),
        applied_key(group),
        applied.encode_to_vec(),
    );
    // The former state may have held attachments.
    inner.write_state(batch, &[], true)?;
    storage.flush_states()?;
    changes.is_replacing.send_replace(false);
    Ok(applied)
}

/// Adds the rows of a section in a file of its own to a state that was loaded without them.
pub(crate) fn add_rows(storage: &Storage, group: &str, path: &Path) -> io::Result<()> {
    write_rows(storage, group, path, &SnapshotSections::default()).map(drop)
}

/// Writes the rows of a file. Returns its header.
fn write_rows(
    storage: &Storage,
    group: &str,
    path: &Path,
    sections: &SnapshotSections,
) -> io::Result<v1::Applied> {
    let (inner, own) = (&storage.inner, prefix(group));
    let (mut reader, applied) = SnapshotReader::open(path)?;
    let folder = incoming_folder(&inner.path);
    std::fs::create_dir_all(&folder)?;
    let target = ImportTarget {
        store: inner,
        path_prefix: &folder.join(file::file_prefix(group)),
        flush: &|| storage.flush_state_of(group),
    };
    let formats = STATE_COLUMNS.map(TableFormat::of);
    let mut imports = formats.each_ref().map(|it| TableImport::new(target, it));
    let mut unflushed = 0;
    while let Some(chunk) = reader.next()? {
        let mut records = Vec::new();
        for row in chunk.rows {
            let column = row.column as usize;
            if STATE_COLUMNS[column] == Family::Events || row.key.first() == Some(&USER) {
                imports[column].put([&own[..], &row.key].concat(), &row.value)?;
            } else {
                unflushed += row.key.len() + row.value.len();
                records.push(row);
            }
        }
        if !records.is_empty() {
            write_records(storage, group, records, sections)?;
        }
        if unflushed > UNFLUSHED_MAX {
            storage.flush_state_of(group)?;
            unflushed = 0;
        }
    }
    imports.iter_mut().try_for_each(TableImport::finish)?;
    Ok(applied)
}

/// Writes rows of the state that are not those of the state machine, or that hold attachments.
fn write_records(
    storage: &Storage,
    group: &str,
    records: Vec<v1::SnapshotRow>,
    sections: &SnapshotSections,
) -> io::Result<()> {
    let (inner, own) = (&storage.inner, prefix(group));
    let (mut batch, mut held) = (WriteBatch::default(), Vec::new());
    let mut journal = BatchChanges::default();
    for mut row in records {
        if sections.take(&row, &mut journal)? {
            continue;
        }
        let key = [&own[..], &row.key].concat();
        if row.key.first() == Some(&ATTACHED) {
            held.push((key.clone(), Arc::new(take_attachment(&mut row.value)?)));
        }
        batch.put_cf(&inner.column(Family::State), key, &row.value);
    }
    inner.write_state(batch, &held, false)?;
    inner.change_state(&inner.collected.of(group), |_| Ok(journal))
}

/// Takes the attachment out of the value of a row in a snapshot, and leaves its id.
fn take_attachment(value: &mut Bytes) -> io::Result<Attachment> {
    let end = value.iter().position(|byte| *byte == 0);
    let end = end.ok_or_else(|| io::Error::other("an attachment in the snapshot has no id"))?;
    let bytes = value.split_off(end).slice(1..);
    let id = String::from_utf8(value.to_vec()).map_err(io::Error::other)?;
    Ok(Attachment { id, bytes })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use meridian_proto::NodeId;
    use openraft::entry::{EntryPayload, RaftEntry as _};

    use super::super::file::IncomingSnapshot;
    use super::super::{Piece, produce};
    use super::*;
    use crate::database::full_disk::small_disk::SmallDisk;
    use crate::replica::log_store::LogStore;
    use crate::storage::{StateReader, StateWrites, StorageOptions};
    use crate::{Committed, Group, GroupInit, GroupOptions, StateMachine, Transport, codec};

    const GROUP: &str = "g";

    /// A store with the state `rows` keys and events, each with `value`, applied up to `index`.
    fn store(path: &Path, rows: u64, value: &[u8], index: u64) -> Storage {
        let storage = Storage::open(path, StorageOptions::with_log_tables()).expect("opens");
        for group in [GROUP, "another"] {
            for row in 0..rows {
                let mut writes = StateWrites::with_capacity(0);
                writes.put(&row.to_be_bytes(), value);
                writes.append_event(row, value);
                writes
                    .commit(&storage, group, &applied(index).encode_to_vec())
                    .expect("written");
            }
        }
        storage.flush_states().expect("flushed");
        storage
    }

    fn applied(index: u64) -> v1::Applied {
        let last = v1::LogId {
            term: 1,
            node: 1,
            index,
        };
        v1::Applied {
            last: Some(last),
            ..v1::Applied::default()
        }
    }

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    fn state(storage: &Storage, group: &str) -> (Rows, usize, Option<u64>) {
        let reader = storage.reader(group);
        let mut rows = Rows::new();
        reader.scan(b"", &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
        });
        let events = reader.events(0, usize::MAX).expect("readable");
        let applied = storage.applied(group).expect("readable").map(|applied| {
            let applied = v1::Applied::decode(&applied[..]).expect("applied");
            applied.last.expect("an entry").index
        });
        (rows, events.len(), applied)
    }

    /// Transfers the state of `from` to the folder `to`, without a network.
    fn transferred(from: &Storage, to: &Path) -> Received {
        let (sender, mut pieces) = tokio::sync::mpsc::channel(4);
        let from = from.clone();
        let producer = std::thread::spawn(move || produce(&from, GROUP, &sender));
        let mut incoming = None;
        let mut received = None;
        while let Some(piece) = pieces.blocking_recv() {
            match piece {
                Piece::Begin(applied) => {
                    let begin = v1::SnapshotBegin {
                        snapshot: 9,
                        vote: Some(v1::Vote::default()),
                        applied: Some(applied),
                    };
                    incoming = Some(IncomingSnapshot::create(to, GROUP, begin).expect("created"));
                }
                Piece::Chunk { number, rows } => {
                    let chunk = v1::SnapshotChunk {
                        snapshot: 9,
                        number,
                        rows,
                    };
                    incoming
                        .as_mut()
                        .expect("begun")
                        .chunk(&chunk)
                        .expect("written");
                }
                Piece::End { chunks, checksum } => {
                    assert!(chunks > 2, "the state is larger than that");
                    let end = v1::SnapshotEnd {
                        snapshot: 9,
                        chunks,
                        checksum,
                    };
                    received = Some(incoming.take().expect("begun").finish(&end).expect("whole"));
                }
            }
        }
        producer.join().expect("no panic").expect("readable");
        received.expect("ended")
    }

    #[test]
    fn wherever_an_installation_is_interrupted_it_is_repeated_from_the_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 40, &[7; 50_000], 900);
        let expected = state(&from, GROUP);
        for stage in ["marked", "emptied", "half", "written"] {
            let path = folder.path().join(stage);
            let storage = store(&path, 100, b"old", 5);
            let mut received = transferred(&from, &path);
            let file = received.path.clone();
            let name = file.file_name().expect("named").to_str().expect("ascii");
            received.kept = true;
            let change = ColumnChange::Put(
                Family::Meta,
                installation_mark(GROUP),
                name.as_bytes().to_vec(),
            );
            storage.write_blocking(vec![change]).expect("written");
            // Does a part of `replace`, and brings all of it to disk.
            let own = prefix(GROUP);
            let mut batch = WriteBatch::default();
            if stage != "marked" {
                for column in STATE_COLUMNS {
                    let column = storage.inner.column(column);
                    batch.delete_range_cf(&column, &own, &prefix_end(GROUP));
                }
            }
            storage.inner.db.write(batch).expect("written");
            let (mut reader, applied) = SnapshotReader::open(&file).expect("whole");
            let mut chunks = 0;
            while let Some(rows) = reader.next().expect("whole") {
                chunks += 1;
                if stage == "written" || stage == "half" && chunks <= 2 {
                    let mut batch = WriteBatch::default();
                    for row in rows.rows {
                        let column = storage.inner.column(STATE_COLUMNS[row.column as usize]);
                        batch.put_cf(&column, [&own[..], &row.key].concat(), &row.value);
                    }
                    storage.inner.db.write(batch).expect("written");
                }
            }
            drop(applied);
            storage.flush_states().expect("flushed");
            finish_interrupted(&storage, GROUP).expect("repeated");
            assert!(state(&storage, GROUP) == expected, "{stage}");
            assert_eq!(state(&storage, "another").2, Some(5), "{stage}: untouched");
            assert!(!file.exists(), "{stage}: the file is not needed any more");
            finish_interrupted(&storage, GROUP).expect("nothing left to do");
        }
    }

    #[test]
    fn the_rows_of_a_snapshot_pass_no_memory_table() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 1000, &[7; 2000], 900);
        let path = folder.path().join("to");
        let storage = store(&path, 1100, b"old", 5);
        let before = storage.inner.db.latest_sequence_number();
        install(&storage, GROUP, transferred(&from, &path)).expect("installed");
        assert!(state(&storage, GROUP) == state(&from, GROUP));
        // Each row in a memory table takes a sequence number.
        let writes = storage.inner.db.latest_sequence_number() - before;
        assert!(writes < 100, "{writes} writes");
    }

    #[test]
    fn an_installation_that_meets_a_full_disk_is_repeated_when_there_is_space() {
        let Some(disk) = SmallDisk::mount() else {
            return;
        };
        let folder = tempfile::tempdir().expect("a folder");
        let noise = (0..10_000).flat_map(|_| crate::random::random().to_be_bytes());
        let from = store(folder.path(), 40, &Vec::from_iter(noise), 900);
        let storage = disk.open(StorageOptions {
            min_free: Some(1 << 20),
            ..SmallDisk::options()
        });
        let received = transferred(&from, &storage.inner.path);
        disk.leave(1 << 20);
        let mut is_replacing = storage.inner.collected.of(GROUP).is_replacing.subscribe();
        let to = storage.clone();
        let installation = std::thread::spawn(move || install(&to, GROUP, received));
        // A failed attempt removes its table, so the disk is full only for a moment.
        for _attempt in 0..2 {
            while !is_replacing.has_changed().expect("open") {
                assert!(!installation.is_finished());
                std::thread::sleep(Duration::from_millis(1));
            }
            is_replacing.mark_unchanged();
        }
        disk.clear();
        installation.join().expect("no panic").expect("installed");
        assert!(state(&storage, GROUP) == state(&from, GROUP));
    }

    #[test]
    fn neither_a_failed_nor_an_interrupted_installation_leaves_a_table() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 40, &[7; 50_000], 900);
        let path = folder.path().join("to");
        let storage = store(&path, 100, b"old", 5);
        let another = state(&storage, "another");
        let mut received = transferred(&from, &path);
        received.kept = true;
        let name = received.path.file_name().expect("named").as_encoded_bytes();
        let mark = ColumnChange::Put(Family::Meta, installation_mark(GROUP), name.to_vec());
        storage.write_blocking(vec![mark]).expect("written");
        // The state is cut off behind its first rows, so their table stays incomplete.
        let (whole, cut) = (
            std::fs::read(&received.path).expect("read"),
            path.join("cut"),
        );
        std::fs::write(&cut, &whole[..whole.len() / 3]).expect("written");
        load(&storage, GROUP, &cut).expect_err("the file ends early");
        let files = || std::fs::read_dir(incoming_folder(&path)).expect("a folder");
        assert_eq!(files().count(), 1, "only the snapshot");
        std::fs::write(incoming_folder(&path).join("g-0.sst"), b"of a crash").expect("written");
        finish_interrupted(&storage, GROUP).expect("repeated");
        assert!(state(&storage, GROUP) == state(&from, GROUP));
        assert!(state(&storage, "another") == another);
        assert_eq!(files().count(), 0);
    }

    /// A state machine without state.
    struct Idle;

    impl StateMachine for Idle {
        type Reply = ();

        fn apply(&mut self, entries: &[Committed], _writes: &mut StateWrites) -> Vec<()> {
            entries.iter().map(|_| ()).collect()
        }

        fn restore(&mut self, _reader: &StateReader) {}
    }

    #[test]
    fn a_group_opens_whose_node_ended_during_an_installation() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 40, &[7; 50_000], 900);
        let storage = store(&folder.path().join("to"), 10, b"old", 5);
        let mut received = transferred(&from, &folder.path().join("to"));
        received.kept = true;
        let name = received.path.file_name().expect("named");
        let name = name.to_str().expect("ascii").as_bytes().to_vec();
        let change = ColumnChange::Put(Family::Meta, installation_mark(GROUP), name);
        storage.write_blocking(vec![change]).expect("written");
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let options = GroupOptions::new(NodeId(1));
            let transport = Transport::alone(NodeId(1));
            let opened = Group::open(&storage, GROUP, &options, Idle, &transport, GroupInit::Join);
            opened.await.expect("opens").shutdown().await;
        });
        assert!(state(&storage, GROUP) == state(&from, GROUP));
    }

    /// The log of the node ends before the state that it was getting.
    #[test]
    fn a_node_can_continue_alone_though_it_ended_during_an_installation() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 40, &[7; 50_000], 900);
        let storage = store(&folder.path().join("to"), 10, b"old", 5);
        let mut received = transferred(&from, &folder.path().join("to"));
        received.kept = true;
        let name = received.path.file_name().expect("named");
        let name = name.to_str().expect("ascii").as_bytes().to_vec();
        let change = ColumnChange::Put(Family::Meta, installation_mark(GROUP), name);
        storage.write_blocking(vec![change]).expect("written");
        let blank = |index| {
            let (term, node) = (1, 1);
            let id = codec::id_from_disk(&v1::LogId { term, node, index });
            codec::ConsensusEntry::new(id, EntryPayload::Blank)
        };
        let vote = codec::vote_from_disk(&v1::Vote {
            term: 1,
            node: 1,
            committed: true,
        });
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let log = LogStore::open(&storage, GROUP).expect("readable");
            let written = log.write_offline((4..8).map(blank).collect(), &vote);
            written.await.expect("written");
            let own = (NodeId(1), "127.0.0.1:1");
            let addresses = BTreeMap::new();
            let recovered = crate::recover_as_only_member(&storage, own, &addresses);
            recovered.await.expect("recovered");
            let options = GroupOptions::new(NodeId(1));
            let transport = Transport::alone(NodeId(1));
            let opened = Group::open(&storage, GROUP, &options, Idle, &transport, GroupInit::Join);
            let group = opened.await.expect("opens");
            let leads = group.wait_until_leader(Duration::from_secs(20));
            leads.await.expect("it is the only voter");
            group.shutdown().await;
        });
        assert_eq!(state(&storage, GROUP).0, state(&from, GROUP).0);
    }

    #[test]
    fn without_its_file_an_interrupted_installation_is_refused_by_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let from = store(&folder.path().join("from"), 40, &[7; 50_000], 900);
        let path = folder.path().join("to");
        let storage = store(&path, 10, b"old", 5);
        let mut received = transferred(&from, &path);
        received.kept = true;
        let name = received
            .path
            .file_name()
            .expect("named")
            .to_str()
            .expect("ascii");
        let change = ColumnChange::Put(
            Family::Meta,
            installation_mark(GROUP),
            name.as_bytes().to_vec(),
        );
        storage.write_blocking(vec![change]).expect("written");
        let mut bytes = std::fs::read(&received.path).expect("readable");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(&received.path, bytes).expect("written");
        let refused = finish_interrupted(&storage, GROUP).expect_err("damaged");
        assert!(refused.to_string().contains(name), "{refused}");
        assert!(received.path.exists(), "nothing is deleted");
        assert_eq!(state(&storage, GROUP).2, Some(5), "and nothing was changed");
    }

    #[test]
    fn a_deleted_group_leaves_nothing_behind_and_takes_nothing_of_another_group() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("to");
        let storage = store(&path, 10, b"old", 5);
        let own = prefix(GROUP);
        let entry = [&own[..], &6_u64.to_be_bytes()].concat();
        let vote = [&own[..], b"vote"].concat();
        let written = storage.write_blocking(vec![
            ColumnChange::Put(Family::Log, entry, b"x".to_vec()),
            ColumnChange::Put(Family::Meta, vote, b"x".to_vec()),
        ]);
        written.expect("written");
        let incoming = incoming_folder(&path);
        std::fs::create_dir(&incoming).expect("made");
        std::fs::write(incoming.join("g-0.snapshot"), b"").expect("written");
        let another = state(&storage, "another");
        assert!(!storage.has_deleted(GROUP).expect("readable"));
        storage.delete_group(GROUP).expect("deleted");
        storage.delete_group(GROUP).expect("repeated");
        assert!(!incoming.join("g-0.snapshot").exists());
        // The log of the store brings nothing back.
        drop(storage);
        crate::wait_until_free(&path, Duration::from_secs(10)).expect("closed");
        let storage = Storage::open(&path, StorageOptions::with_log_tables()).expect("whole");
        assert!(!storage.has_group(GROUP).expect("readable"));
        assert!(storage.has_deleted(GROUP).expect("readable"));
        assert!(!storage.has_deleted("another").expect("readable"));
        assert!(state(&storage, GROUP) == (Rows::new(), 0, None));
        assert!(state(&storage, "another") == another);
    }

    #[test]
    fn a_file_that_was_not_installed_is_removed_and_others_files_stay() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = store(&folder.path().join("to"), 1, b"old", 5);
        let incoming = incoming_folder(&storage.inner.path);
        std::fs::create_dir(&incoming).expect("made");
        for name in ["g-0.snapshot", "g%2d1-0.snapshot"] {
            std::fs::write(incoming.join(name), b"").expect("written");
        }
        finish_interrupted(&storage, GROUP).expect("cleaned");
        assert!(!incoming.join("g-0.snapshot").exists());
        assert!(incoming.join("g%2d1-0.snapshot").exists(), "of group g-1");
    }
}
