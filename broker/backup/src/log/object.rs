//! The objects with entries of the log: `log/CLUSTER/TIME-nodeNUMBER-KEY`.
//!
//! An object is compressed with gzip, which has a checksum, and then encrypted like a chunk. It
//! holds the length of its [`Head`], the head in JSON, and the entries of each part in the format
//! of the log.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use meridian_raft::LogPart;
use meridian_sinks::objects::{Folder, StoredObject};
use prost::Message as _;
use serde::{Deserialize, Serialize};

use crate::archive::{Archive, LOG};
use crate::archive_error::{ArchiveDamage, ArchiveError};
use crate::cipher::Cipher;
use crate::entry_id::{EntryId, LastEntries};

/// How far the times of two nodes may differ, milliseconds. Each uses the median of all clocks.
pub(crate) const MARGIN_MS: i64 = 60_000;
/// Largest content of an object. The sender stays far below it.
const CONTENT_BYTES_MAX: u64 = 1 << 30;
/// A smaller object is read with one request.
const SMALL_BYTES: u64 = 16 << 20;

/// The states of all groups at one moment. They fit together as those of a backup do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConsistentPoint {
    /// None of the entries was applied later, epoch milliseconds.
    pub(super) at_ms: i64,
    pub(super) last_entries: LastEntries,
    /// Nodes of earlier releases send none.
    #[serde(default)]
    pub(super) confirmed: Option<ConfirmedTime>,
}

/// The leaders have confirmed that a moment has all changes that were acknowledged before a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ConfirmedTime {
    pub(super) before_ms: i64,
    /// The groups whose leaders have not.
    pub(super) except: BTreeSet<String>,
}

/// Describes consecutive entries of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryRange {
    pub(super) group: String,
    pub(super) first: u64,
    pub(super) last: u64,
    /// The entry before the first one, if there is any, and the first entry of each later leader.
    pub(super) leaders: Vec<EntryId>,
}

/// Describes an object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) cluster_id: String,
    /// A release can apply the entries if it reads this version of the data.
    pub(super) data_version: u32,
    /// Those since the last object of the node.
    pub(super) moments: Vec<ConsistentPoint>,
    pub(super) parts: Vec<EntryRange>,
}

/// The content of an object.
pub(super) struct LogSegment {
    pub(super) head: Head,
    entries: Bytes,
}

/// An object in the folder.
#[derive(Debug, Clone)]
pub(crate) struct LogObject {
    pub(crate) cluster_id: String,
    /// When it was sent, epoch milliseconds.
    pub(crate) sent_ms: i64,
    /// Its name is that within the folder of the cluster.
    pub(crate) stored: StoredObject,
}

/// An entry in an object cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("an entry of {group} is damaged: {source}")]
pub struct DamagedLogEntry {
    group: String,
    source: prost::DecodeError,
}

/// The id of an entry from the log store, which gives each entry one.
pub(super) fn id_of(entry: &v1::Entry) -> EntryId {
    entry.log_id.unwrap_or_default().into()
}

impl EntryRange {
    pub(super) fn of(group: &str, part: &LogPart) -> Self {
        let ids = || part.entries.iter().map(id_of);
        let previous = part.previous.map(EntryId::from);
        let mut leaders: Vec<EntryId> = previous.into_iter().chain(ids()).collect();
        leaders.dedup_by_key(|id| id.leader);
        EntryRange {
            group: group.to_owned(),
            first: ids().next().map_or(0, |id| id.index),
            last: ids().next_back().map_or(0, |id| id.index),
            leaders,
        }
    }
}

impl LogSegment {
    /// Converts an object for the storage. `entries` are those of all parts, in their order.
    /// Blocks.
    pub(super) fn seal(head: &Head, entries: &[v1::Entry], cipher: &Cipher) -> io::Result<Bytes> {
        let head = serde_json::to_vec(head)?;
        let mut content = (head.len() as u64).to_be_bytes().to_vec();
        content.extend(head);
        for entry in entries {
            entry.encode_length_delimited(&mut content)?;
        }
        let mut compressed = GzEncoder::new(Vec::new(), Compression::fast());
        compressed.write_all(&content)?;
        let sealed = cipher.seal(compressed.finish()?);
        Ok(sealed.map_err(io::Error::other)?.into())
    }

    /// Converts an object from the storage; `None` if it is damaged.
    fn open(stored: Vec<u8>, cipher: &Cipher) -> Option<Self> {
        let compressed = cipher.open(stored)?;
        let mut content = Vec::new();
        let mut limited = GzDecoder::new(&compressed[..]).take(CONTENT_BYTES_MAX);
        limited.read_to_end(&mut content).ok()?;
        let mut content = Bytes::from(content);
        let length = usize::try_from(content.try_get_u64().ok()?).ok()?;
        let head = serde_json::from_slice(content.get(..length)?).ok()?;
        Some(LogSegment {
            head,
            entries: content.split_off(length),
        })
    }

    /// The entries of each part, with its group.
    pub(super) fn into_parts(mut self) -> Result<Vec<(String, Vec<v1::Entry>)>, DamagedLogEntry> {
        let mut parts = Vec::new();
        for part in self.head.parts {
            let next = |_| v1::Entry::decode_length_delimited(&mut self.entries);
            let entries: Result<Vec<_>, _> = (part.first..=part.last).map(next).collect();
            let damaged = |source| DamagedLogEntry {
                group: part.group.clone(),
                source,
            };
            let entries = entries.map_err(damaged)?;
            parts.push((part.group, entries));
        }
        Ok(parts)
    }
}

impl Archive {
    pub(crate) fn log_folder(&self, cluster_id: &str) -> Folder {
        self.folder.within(LOG).within(cluster_id)
    }

    /// The end of the names of the objects that the key of this archive opens.
    fn key_suffix(&self) -> String {
        format!("-{}", self.cipher.key_id().unwrap_or("plain"))
    }

    /// Stores the result of [`LogSegment::seal`].
    pub(super) async fn put_log(
        &self,
        cluster_id: &str,
        node: NodeId,
        sent_ms: i64,
        sealed: Bytes,
    ) -> Result<(), ArchiveError> {
        let name = format!("{sent_ms:013}-node{node}{}", self.key_suffix());
        self.put(&self.log_folder(cluster_id), &name, sealed).await
    }

    /// The objects of a cluster with any key, oldest first.
    pub(crate) async fn log_objects(
        &self,
        cluster_id: &str,
    ) -> Result<Vec<LogObject>, ArchiveError> {
        // Clusters without an identity have no copy.
        if cluster_id.is_empty() {
            return Ok(Vec::new());
        }
        let folder = self.log_folder(cluster_id);
        let stored = self.repeat(|| folder.objects()).await?;
        let named = |stored: StoredObject| {
            Some(LogObject {
                cluster_id: cluster_id.to_owned(),
                sent_ms: stored.name.split_once('-')?.0.parse().ok()?,
                stored,
            })
        };
        let mut objects: Vec<LogObject> = stored.into_iter().filter_map(named).collect();
        objects.sort_by_key(|object| object.sent_ms);
        Ok(objects)
    }

    /// Whether the key of this archive is that of `object`.
    pub(super) fn has_key_of(&self, object: &LogObject) -> bool {
        object.stored.name.ends_with(&self.key_suffix())
    }

    /// When a cluster has sent its last object, epoch seconds; 0 if there is none.
    pub(crate) async fn log_end_s(&self, cluster_id: &str) -> Result<u64, ArchiveError> {
        let objects = self.log_objects(cluster_id).await?;
        let sent_ms = objects.last().map_or(0, |object| object.sent_ms);
        Ok(u64::try_from(sent_ms / 1000).unwrap_or_default())
    }

    /// Reads an object. The inner error is damage.
    pub(super) async fn read_log(
        &self,
        object: &LogObject,
    ) -> Result<Result<LogSegment, ArchiveDamage>, ArchiveError> {
        let (folder, name) = (&self.log_folder(&object.cluster_id), &object.stored.name);
        let read = || async move {
            if object.stored.bytes <= SMALL_BYTES {
                return folder.get(name).await.map(|found| found.map(Vec::from));
            }
            let mut stored = Vec::new();
            let is_there = folder.read(name, &mut stored).await;
            is_there.map(|is_there| is_there.then_some(stored))
        };
        let place = format!("{}/{name}", folder.place());
        let Some(stored) = self.repeat(read).await? else {
            return Ok(Err(ArchiveDamage::Missing { place }));
        };
        (self.log_bytes_read).fetch_add(object.stored.bytes, Ordering::Relaxed);
        let opened = LogSegment::open(stored, &self.cipher);
        let own = opened.filter(|opened| opened.head.cluster_id == object.cluster_id);
        Ok(own.ok_or(ArchiveDamage::LogObject { place }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_read_as_it_was_written_and_a_cut_is_noticed() {
        let id = |term, index| v1::LogId {
            term,
            node: 1,
            index,
        };
        let entry = |term, index| v1::Entry {
            log_id: Some(id(term, index)),
            payload: Some(v1::entry::Payload::Command("a fix".into())),
        };
        let part = LogPart {
            previous: Some(id(1, 4)),
            entries: vec![entry(1, 5), entry(2, 6), entry(2, 7)],
        };
        let described = EntryRange::of("hel", &part);
        assert_eq!((described.first, described.last), (5, 7));
        assert_eq!(described.leaders, [id(1, 4), id(2, 6)].map(EntryId::from));
        let head = Head {
            cluster_id: "a".to_owned(),
            data_version: 6,
            moments: Vec::new(),
            parts: vec![described],
        };
        let cipher = Cipher::new(None).ok().unwrap();
        let sealed = LogSegment::seal(&head, &part.entries, &cipher).unwrap();
        let opened = LogSegment::open(sealed.to_vec(), &cipher).unwrap();
        assert_eq!(opened.head, head);
        let parts = opened.into_parts().unwrap();
        assert_eq!(parts, [("hel".to_owned(), part.entries)]);
        for length in 0..sealed.len() {
            assert!(LogSegment::open(sealed[..length].to_vec(), &cipher).is_none());
        }
    }
}
