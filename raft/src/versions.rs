//! The version of everything that nodes send to each other and store: messages, logs, states.
//!
//! A new release first writes an older version than the newest that it reads. So nodes of
//! neighbouring releases can form one cluster, which can be upgraded node by node, and downgraded
//! again. A node writes the newest version once the cluster needs it and all members read it
//! ([`Versions::raise`]); after that, a downgrade is impossible. `apply` may use a new behaviour
//! only if the entry asks for it, because replicas of both releases apply the entry.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use meridian_proto::NodeId;
use parking_lot::Mutex;
use rocksdb::DB;

use crate::database::Database;
use crate::database::cluster_id::{self, ClusterId};

/// The version that this release writes at first.
const WRITTEN: u32 = 6;
/// The newest version that this release reads. It writes it once all members read it.
pub const READ: u32 = 7;
/// The key of the newest version of which a store may hold data.
const VERSION_KEY: &[u8] = b"\0version";

/// The versions that a node writes and reads, and the store that records them. Cheap to clone.
#[derive(Clone)]
pub struct Versions {
    written: Arc<AtomicU32>,
    pub(crate) read: u32,
    store: Weak<Database>,
    /// The newest version that each node reads, by node id.
    read_by: Arc<Mutex<BTreeMap<u64, u32>>>,
}

impl Default for Versions {
    /// The versions of this release, for a node without a store.
    fn default() -> Self {
        Versions::of_release(WRITTEN, READ)
    }
}

impl fmt::Debug for Versions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} (reads {})", self.written(), self.read)
    }
}

impl Versions {
    /// Those of a command that only asks nodes for their status. A node switches to the version
    /// that its peer writes, so a question must not name a newer one than release 0.3 begins with.
    pub(crate) fn of_stranger() -> Self {
        Self::of_release(5, READ)
    }

    pub(crate) fn of_release(written: u32, read: u32) -> Self {
        Versions {
            written: Arc::new(AtomicU32::new(written)),
            read,
            store: Weak::new(),
            read_by: Arc::default(),
        }
    }

    /// Attaches the store, which may already hold data of version `held`.
    pub(crate) fn stored_in(self, store: Weak<Database>, held: u32) -> Self {
        self.written.fetch_max(held, Ordering::AcqRel);
        Versions { store, ..self }
    }

    /// The version that this node writes now.
    #[must_use]
    pub fn written(&self) -> u32 {
        self.written.load(Ordering::Acquire)
    }

    /// Makes this node write `version` from now on. Nodes that do not read it can no longer join.
    ///
    /// # Errors
    /// A message, if the store cannot record the version or this release does not read it.
    pub fn raise(&self, version: u32) -> Result<(), String> {
        if version > self.read {
            return Err(format!(
                "this node reads data only up to version {}",
                self.read
            ));
        }
        if let Some(store) = self.store.upgrade() {
            note(&store, version)?;
        }
        self.written.fetch_max(version, Ordering::AcqRel);
        Ok(())
    }

    /// The newest version that `node` reads, if it has connected since the start.
    #[must_use]
    pub fn read_by(&self, node: NodeId) -> Option<u32> {
        self.read_by.lock().get(&node.0).copied()
    }

    pub(crate) fn met(&self, node: u64, reads: u32) {
        self.read_by.lock().insert(node, reads);
    }

    /// The store, while it is open.
    pub(crate) fn store(&self) -> Option<Arc<Database>> {
        self.store.upgrade()
    }

    /// The cluster id in the store, if there is one.
    pub(crate) fn cluster_id(&self) -> Result<Option<ClusterId>, String> {
        let store = self.store.upgrade();
        store.map_or(Ok(None), |store| cluster_id::read(&store))
    }

    /// The reason to refuse a node that reads versions only up to `read`, if its release is too old
    /// for any cluster with this one.
    pub(crate) fn outdated_release(&self, read: u32) -> Option<String> {
        let (release, steps) = match read {
            _ if read >= self.written() => return None,
            ..5 => ("0.1", "0.2 and then to 0.3"),
            5 => ("0.2", "0.3"),
            _ => return None,
        };
        Some(format!(
            "incompatible releases: a node of release {release} cannot be in one cluster with \
             release 0.4; upgrade the cluster to release {steps} first, or stop all nodes and \
             upgrade them together"
        ))
    }

    /// The reason to refuse a node that writes and reads these versions, if any. Otherwise the
    /// store records that it may hold data of the version that the node writes.
    pub(crate) fn objection(&self, written: u32, read: u32) -> Option<String> {
        if let Some(reason) = self.outdated_release(read) {
            return Some(reason);
        }
        if written > self.read || self.written() > read {
            return Some(format!(
                "incompatible releases: one node writes version {written} and reads up to {read}, the other writes {} and \
                 reads up to {}; upgrade one release at a time",
                self.written(),
                self.read
            ));
        }
        let noted = self.raise(written);
        noted
            .err()
            .map(|error| format!("could not record the version of the other node: {error}"))
    }
}

/// The newest version of which the store may hold data; 0 if it is new.
pub(crate) fn held(store: &DB) -> Result<u32, String> {
    let found = store.get(VERSION_KEY).map_err(|error| error.to_string())?;
    found.map_or(Ok(0), |found| {
        let bytes = found.try_into();
        let bytes = bytes.map_err(|_| "the record of the data version is damaged".to_owned())?;
        Ok(u32::from_be_bytes(bytes))
    })
}

/// Records that the store may hold data of `version`. Call it before such data are written.
pub(crate) fn note(store: &Database, version: u32) -> Result<(), String> {
    let held = held(&store.db)?;
    if held < version {
        let written = store.put_record(VERSION_KEY, &version.to_be_bytes());
        written.map_err(|error| error.to_string())?;
    }
    store.version.fetch_max(held.max(version), Ordering::AcqRel);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};
    use std::time::{Duration, Instant};

    use super::*;
    use crate::transport::{FrameReader, NodeIdentity, hello};
    use crate::{OpenError, Storage, StorageOptions};

    fn release(written: u32, read: u32) -> Versions {
        Versions::of_release(written, read)
    }

    /// Opens the store once its previous user has closed it.
    fn open(path: &Path, versions: &Versions) -> Result<Storage, OpenError> {
        let started = Instant::now();
        loop {
            let opened =
                Storage::open_as(path, StorageOptions::with_log_tables(), versions.clone());
            match opened {
                Err(OpenError::InUse { .. }) if started.elapsed() < Duration::from_secs(10) => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                opened => return opened,
            }
        }
    }

    /// Contents of the store's files, without the info log of RocksDB.
    fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
        let listed = std::fs::read_dir(folder).expect("listed");
        let paths = listed.map(|file| file.expect("readable").path());
        let is_diary = |path: &PathBuf| path.to_string_lossy().contains("/LOG");
        let kept = paths.filter(|path| !is_diary(path));
        kept.map(|path| (path.clone(), std::fs::read(path).expect("read")))
            .collect()
    }

    fn identity(node: u64, versions: Versions) -> NodeIdentity {
        NodeIdentity {
            cluster: "fleet".to_owned(),
            node,
            run: node,
            versions,
        }
    }

    /// Lets `one` dial `other`. Returns, for each side, whether it accepts the other.
    async fn meet(one: Versions, other: Versions) -> (bool, bool) {
        let (dialling, answering) = refusals(one, other).await;
        (dialling.is_none(), answering.is_none())
    }

    /// Lets `one` dial `other`. Returns, for each side, the reason for a refusal that it logs.
    async fn refusals(one: Versions, other: Versions) -> (Option<String>, Option<String>) {
        let (local, remote) = tokio::io::duplex(4096);
        let (mut local_reader, mut local_writer) = {
            let (reader, writer) = tokio::io::split(local);
            (FrameReader::new(reader, Duration::from_secs(5)), writer)
        };
        let (remote_reader, mut remote_writer) = tokio::io::split(remote);
        let mut remote_reader = FrameReader::new(remote_reader, Duration::from_secs(5));
        let (one, other) = (identity(1, one), identity(2, other));
        let answered = async {
            let hello = hello::receive(&mut remote_reader).await.expect("a Hello");
            let objection = hello::objection(&other, &hello);
            let answer = hello::answer(&other, objection.as_deref(), &mut remote_writer);
            answer.await.expect("written");
            objection
        };
        let dialled = hello::dial(&one, 2, false, &mut local_reader, &mut local_writer);
        let (dialled, answered) = tokio::join!(dialled, answered);
        (dialled.err().map(|error| error.to_string()), answered)
    }

    #[tokio::test]
    async fn neighbouring_releases_form_one_cluster_and_others_are_refused() {
        let releases = [(3, 3), (3, 4), (4, 4), (4, 5)];
        // The first release reads none of the versions that the last two write.
        let strangers = [(0, 2), (0, 3), (2, 0), (3, 0)];
        for (at, one) in releases.iter().enumerate() {
            for (other_at, other) in releases.iter().enumerate() {
                let understood = !strangers.contains(&(at, other_at));
                let met = meet(release(one.0, one.1), release(other.0, other.1)).await;
                assert_eq!(met, (understood, understood), "{one:?} dials {other:?}");
            }
        }
    }

    #[tokio::test]
    async fn a_node_of_release_0_2_or_0_1_is_refused_with_the_next_step_whichever_node_dials() {
        for (read, name) in [(5, "a node of release 0.2"), (3, "a node of release 0.1")] {
            let (dialling, _) = refusals(Versions::default(), release(3, read)).await;
            let (_, answering) = refusals(release(3, read), Versions::default()).await;
            for reason in [dialling, answering] {
                let reason = reason.expect("refused");
                assert!(reason.contains(name), "{reason}");
                assert!(reason.contains("0.3 first, or stop all nodes"), "{reason}");
            }
        }
    }

    #[tokio::test]
    async fn a_stranger_is_answered_and_switches_no_node_to_another_version() {
        for (written, read) in [(5, 5), (5, 6), (6, 6), (READ, READ)] {
            let node = release(written, read);
            assert_eq!(
                meet(Versions::of_stranger(), node.clone()).await,
                (true, true)
            );
            assert_eq!(node.written(), written);
        }
    }

    #[tokio::test]
    async fn a_node_of_release_0_3_writes_version_6_once_it_has_met_this_release() {
        let (dialling, answering) = (release(5, 6), release(5, 6));
        assert_eq!(
            meet(dialling.clone(), Versions::default()).await,
            (true, true)
        );
        assert_eq!(
            meet(Versions::default(), answering.clone()).await,
            (true, true)
        );
        assert_eq!((dialling.written(), answering.written()), (6, 6));
    }

    #[tokio::test]
    async fn a_store_is_not_opened_by_a_release_that_cannot_read_it() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = open(folder.path(), &release(3, 4)).expect("new");
        // A downgrade is possible until a node has written a newer version.
        drop(storage);
        let storage = open(folder.path(), &release(3, 3)).expect("nothing new is in it");
        drop(storage);
        let storage = open(folder.path(), &release(3, 4)).expect("its own");
        assert_eq!(meet(storage.versions(), release(4, 4)).await, (true, true));
        drop(storage);
        let before = files(folder.path());
        let refused = open(folder.path(), &release(3, 3)).err();
        assert!(
            matches!(
                refused,
                Some(OpenError::Newer {
                    found: 4,
                    read: 3,
                    ..
                })
            ),
            "{refused:?}"
        );
        assert!(before == files(folder.path()), "it was written to");
        open(folder.path(), &release(3, 4)).expect("as it was");
    }

    /// The schemas of sent and stored messages may change only together with the version, except in
    /// their comments.
    #[test]
    fn the_schemas_are_those_of_the_newest_version() {
        let schemas = [
            include_str!("../../proto/schema/meridian/cluster/api_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/backup_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/cluster.proto"),
            include_str!("../../proto/schema/meridian/cluster/copies.proto"),
            include_str!("../../proto/schema/meridian/cluster/device_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/events_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/history_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/regions_questions.proto"),
            include_str!("../../proto/schema/meridian/cluster/remote.proto"),
            include_str!("../../proto/schema/meridian/log/history.proto"),
            include_str!("../../proto/schema/meridian/log/log.proto"),
            include_str!("../../proto/schema/meridian/raft/node.proto"),
            include_str!("../../proto/schema/meridian/raft/raft.proto"),
            include_str!("../../proto/schema/meridian/v1/position.proto"),
        ];
        let words = schemas.iter().flat_map(|schema| schema.lines());
        let words = words.flat_map(|line| line.split("//").next().unwrap_or("").split_whitespace());
        let sum = crc32fast::hash(words.collect::<Vec<_>>().join(" ").as_bytes());
        assert_eq!(
            (READ, sum),
            (7, 0xecc7_daf5),
            "the schemas have changed: raise READ, note the new sum with it, and write nothing of it before all members read it"
        );
    }
}
