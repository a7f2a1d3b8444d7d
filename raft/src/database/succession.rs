//! Clusters that take the place of others: of all clusters with one name, only the newest serves.
//!
//! `recovery ─► **succession** ─► handshakes ─► a node of the older cluster`. Each member names the
//! clusters that its own has replaced. A node that finds its cluster among them records that in its
//! store, and passes it on to the other members.

use rocksdb::WriteOptions;

use crate::database::Database;
use crate::database::cluster_id::{self, ClusterId};

/// The result of [`Lineage::encode`].
pub(crate) const LINEAGE_KEY: &[u8] = b"\0lineage";
/// The id of the cluster that has replaced this one; empty while only a witness has reported it.
pub(crate) const SUCCESSOR_KEY: &[u8] = b"\0successor";
/// Maximum of ids in each list of a lineage, so that they fit into a handshake. The oldest ones are
/// forgotten.
const IDS_MAX: usize = 64;

/// The clusters before the present one, newest last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    predecessors: Vec<ClusterId>,
    replaced: Vec<ClusterId>,
    /// The cluster name whose nodes were asked before the present cluster began; empty for none.
    asked: String,
}

impl Lineage {
    /// The clusters whose data this one continues.
    #[must_use]
    pub fn predecessors(&self) -> &[ClusterId] {
        &self.predecessors
    }

    /// The clusters named `name` that must not serve any more: the predecessors, and clusters whose
    /// data were given up.
    ///
    /// Empty unless the nodes of that name were asked. A backup that was restored for a trial,
    /// under another name or none, must not stop the original when its configuration is changed
    /// later.
    #[must_use]
    pub fn replaced(&self, name: &str) -> &[ClusterId] {
        if self.asked == name {
            &self.replaced
        } else {
            &[]
        }
    }

    /// Records that the nodes of the clusters named `name` were asked before this one began.
    pub fn set_asked(&mut self, name: &str) {
        name.clone_into(&mut self.asked);
    }

    /// Adds a cluster whose data this one continues.
    pub fn continue_from(&mut self, id: ClusterId) {
        add(&mut self.predecessors, id);
        self.replace(id);
    }

    /// Adds a cluster that must not serve any more.
    pub fn replace(&mut self, id: ClusterId) {
        add(&mut self.replaced, id);
    }

    /// The lineage as text.
    #[must_use]
    pub fn encode(&self) -> String {
        let line = |ids: &[ClusterId]| {
            let ids: Vec<String> = ids.iter().map(ClusterId::to_string).collect();
            ids.join(" ")
        };
        [
            line(&self.predecessors),
            line(&self.replaced),
            self.asked.clone(),
        ]
        .join("\n")
    }

    /// Reads the result of [`Lineage::encode`].
    ///
    /// # Errors
    /// A message, if the text has a word that is no id.
    pub fn decode(text: &str) -> Result<Lineage, String> {
        let mut lines = text.splitn(3, '\n');
        let [predecessors, replaced, asked] = [(); 3].map(|()| lines.next().unwrap_or_default());
        let ids = |line: &str| -> Result<Vec<ClusterId>, String> {
            line.split_whitespace().map(str::parse).collect()
        };
        Ok(Lineage {
            predecessors: ids(predecessors)?,
            replaced: ids(replaced)?,
            asked: asked.to_owned(),
        })
    }
}

fn add(ids: &mut Vec<ClusterId>, id: ClusterId) {
    ids.retain(|known| *known != id);
    ids.push(id);
    ids.drain(..ids.len().saturating_sub(IDS_MAX));
}

/// The cluster that serves in the place of this node's cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Successor {
    /// The cluster with this id.
    Cluster(ClusterId),
    /// The second region, as the witness reports. The id of its cluster is not known yet.
    SecondRegion,
}

impl Successor {
    /// The id of the cluster, if it is known.
    #[must_use]
    pub fn id(self) -> Option<ClusterId> {
        match self {
            Successor::Cluster(id) => Some(id),
            Successor::SecondRegion => None,
        }
    }
}

pub(crate) fn synced() -> WriteOptions {
    let mut synced = WriteOptions::default();
    synced.set_sync(true);
    synced
}

fn text(store: &Database, key: &[u8]) -> Result<Option<String>, String> {
    let found = store.db.get(key).map_err(|error| error.to_string())?;
    Ok(found.map(|found| String::from_utf8_lossy(&found).into_owned()))
}

pub(crate) fn lineage(store: &Database) -> Result<Lineage, String> {
    Lineage::decode(&text(store, LINEAGE_KEY)?.unwrap_or_default())
}

pub(crate) fn successor(store: &Database) -> Result<Option<Successor>, String> {
    match text(store, SUCCESSOR_KEY)? {
        None => Ok(None),
        Some(id) if id.is_empty() => Ok(Some(Successor::SecondRegion)),
        Some(id) => Ok(Some(Successor::Cluster(id.parse()?))),
    }
}

/// The first successor with an id stays.
pub(crate) fn set_successor(store: &Database, new: Successor) -> Result<(), String> {
    let known = successor(store)?;
    if known == Some(new) || known.and_then(Successor::id).is_some() {
        return Ok(());
    }
    let id = new.id().map(|id| id.to_string()).unwrap_or_default();
    let written = store.put_record(SUCCESSOR_KEY, id.as_bytes());
    // The node stops serving even if its disk takes no more writes.
    store.successor.send_replace(Some(new));
    written.map_err(|error| error.to_string())
}

/// The place of a node's cluster among the clusters of its name, as its handshake states it.
pub(crate) struct LineageClaim<'a> {
    pub(crate) id: &'a str,
    pub(crate) replaces: &'a [String],
    pub(crate) replaced_by: &'a str,
}

/// Records a successor if the handshake of a node with the same cluster name shows one.
pub(crate) fn learn(store: &Database, other: &LineageClaim<'_>) -> Result<(), String> {
    let Some(own) = cluster_id::read(store)?.map(|id| id.to_string()) else {
        return Ok(());
    };
    let successor = if other.replaces.contains(&own) {
        other.id
    } else if other.id == own {
        other.replaced_by
    } else {
        return Ok(());
    };
    match successor.parse() {
        Ok(id) => set_successor(store, Successor::Cluster(id)),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Storage, StorageOptions};

    fn store() -> (tempfile::TempDir, Storage, ClusterId) {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
        let id = storage.begin_new_cluster().expect("written");
        (folder, storage, id)
    }

    #[test]
    fn a_node_is_replaced_by_a_cluster_that_names_its_own_or_that_a_member_names() {
        let [other, third] = [(); 2].map(|()| ClusterId::draw());
        let learned = |claim: &dyn Fn(ClusterId) -> (ClusterId, ClusterId, Option<ClusterId>)| {
            let (_folder, storage, own) = store();
            let (id, replaces, replaced_by) = claim(own);
            let claim = LineageClaim {
                id: &id.to_string(),
                replaces: &[replaces.to_string()],
                replaced_by: &replaced_by.map(|id| id.to_string()).unwrap_or_default(),
            };
            learn(&storage.inner, &claim).expect("written");
            storage.successor().expect("readable")
        };
        let replaced = Some(Successor::Cluster(other));
        assert_eq!(learned(&|own| (other, own, None)), replaced);
        assert_eq!(learned(&|own| (own, third, Some(other))), replaced);
        assert_eq!(learned(&|own| (own, third, None)), None);
        assert_eq!(learned(&|_| (other, third, None)), None);
        assert_eq!(learned(&|own| (other, third, Some(own))), None);
    }

    #[test]
    fn a_new_cluster_continues_the_present_one_and_replaces_its_successor() {
        let (_folder, storage, first) = store();
        let second = ClusterId::draw();
        let later = [Successor::Cluster(second), Successor::SecondRegion];
        for successor in [Successor::SecondRegion].into_iter().chain(later) {
            storage.set_successor(successor).expect("written");
        }
        storage.begin_new_cluster().expect("written");
        let lineage = storage.lineage().expect("readable");
        assert_eq!(lineage.predecessors(), [first]);
        assert_eq!(lineage.replaced, [first, second]);
        assert_eq!(storage.successor().expect("readable"), None);
    }

    #[test]
    fn a_long_lineage_keeps_its_newest_ids_and_fits_into_a_handshake() {
        let ids: Vec<ClusterId> = (0..100).map(|_| ClusterId::draw()).collect();
        let mut lineage = Lineage::default();
        ids.iter().for_each(|id| lineage.continue_from(*id));
        lineage.set_asked("prod");
        assert_eq!(lineage.replaced("prod"), &ids[100 - IDS_MAX..]);
        assert_eq!(lineage.replaced("trial"), []);
        assert_eq!(Lineage::decode(&lineage.encode()), Ok(lineage));
        const { assert!(IDS_MAX * 34 + 1024 < crate::transport::frame::HELLO_BYTES_MAX) };
    }
}
