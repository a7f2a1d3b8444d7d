//! The facts about backups that the meta group keeps, so that each node can continue the work of
//! another one.

use std::collections::{BTreeMap, BTreeSet};

use meridian_auth::{RecordOwner, Scope};
use meridian_cluster::duty::{Lead, LeadError};
use meridian_cluster::table::{RoomLimit, TableError, TableRecord};
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use meridian_shard::facts;
use meridian_shard::log::MetaEntry;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::manifest::Manifest;
use crate::stream::Ancestry;

/// By group: the first entry that the copy of the log lacks. It lacks all entries of other groups.
pub(crate) type Uncopied = BTreeMap<String, u64>;

/// The last scheduled backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    pub(crate) cluster_id: String,
    pub name: String,
    /// Identifies its key, if it is encrypted.
    pub(crate) key: Option<String>,
    /// The time of the data in the last scheduled backup without gaps, epoch seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) complete_s: Option<u64>,
    /// When the schedule last read a whole backup, epoch seconds.
    pub verified_s: Option<u64>,
    /// Whether that has found damage in this one.
    pub(crate) is_damaged: bool,
    pub(crate) series: Series,
    /// Its gaps, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gaps: Vec<String>,
    /// The shards that it lacks.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) missing: BTreeSet<String>,
}

/// Backups in one folder with one key, between which the copy of the log has no gap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Series {
    /// The name of the first one.
    pub(crate) first: String,
    /// The entries that follow it.
    pub(crate) begins: Uncopied,
}

/// The copy of the log, as one node knows it. Its id is the number of that node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogCopyProgress {
    /// [`Series::first`]
    pub(crate) series: String,
    pub(crate) uncopied: Uncopied,
    /// Whether entries were purged that the copy lacks.
    pub(crate) has_gap: bool,
}

impl TableRecord for LogCopyProgress {
    const PREFIX: &'static str = facts::COPIED_LOG;
    const NOUN: &'static str = "progress of the log's copy";
    /// Each node writes only one record.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

/// The identity of a node's cluster in backups; empty until a new cluster has agreed on one. A node
/// without a cluster has that of its data directory.
pub(crate) fn identity(node: &Node) -> String {
    let id = node.cluster.groups.cluster_id();
    if !id.is_empty() || node.cluster.member.is_some() {
        return id;
    }
    match node
        .cluster
        .groups
        .backend
        .storage()
        .map(|of| of.identify(node.id))
    {
        Some(Ok(incarnation)) => format!("{incarnation:032x}"),
        Some(Err(error)) => {
            tracing::warn!(%error, "Could not read the identity of the data directory");
            id
        }
        None => id,
    }
}

/// The clusters that this node's cluster has taken the place of.
pub(crate) fn ancestry(node: &Node) -> Ancestry {
    let mut ancestry: Ancestry = read(node, facts::BACKUP_ANCESTRY).unwrap_or_default();
    let last = read::<LastBackup>(node, facts::SCHEDULED_BACKUP);
    (ancestry.predecessors).extend(last.map(|last| last.cluster_id));
    match node
        .cluster
        .groups
        .backend
        .storage()
        .map(|of| of.predecessors())
    {
        Some(Ok(ids)) => (ancestry.predecessors).extend(ids.iter().map(ToString::to_string)),
        Some(Err(error)) => tracing::warn!(%error, "Could not read the earlier clusters"),
        None => {}
    }
    ancestry.predecessors.remove(&identity(node));
    ancestry
}

/// The entry that tells a restored cluster its ancestry.
pub fn ancestry_entry(ancestry: &Ancestry) -> MetaEntry {
    facts::put_json(facts::BACKUP_ANCESTRY, ancestry)
}

/// The time of the data in the last complete backup, epoch seconds.
pub fn last_s(node: &Node) -> Option<u64> {
    let meta = node.cluster.meta.lock();
    meta.facts().numbers(facts::BACKUP).first().copied()
}

/// The same for the backups of the schedule. Others may be in another folder, and delete no old
/// data, so they do not put off the next scheduled one.
pub fn last_scheduled_s(node: &Node) -> Option<u64> {
    let noted = LastBackup::read(node).and_then(|last| last.complete_s);
    // Release 0.3 does not note it.
    noted.or_else(|| last_s(node))
}

/// Tells the cluster that a backup with the data of `taken_s` is complete.
pub async fn note(node: &Node, taken_s: u64) -> Result<(), CommandRefusal> {
    if last_s(node) < Some(taken_s) {
        let entry = facts::put_numbers(facts::BACKUP, &[taken_s]);
        node.cluster.meta.change(entry).await?;
    }
    Ok(())
}

impl LastBackup {
    /// That of this node's cluster. One from before a restoration or recovery does not count: the
    /// log has taken another course since.
    pub fn read(node: &Node) -> Option<Self> {
        let last: Self = read(node, facts::SCHEDULED_BACKUP)?;
        (last.cluster_id == identity(node)).then_some(last)
    }

    pub(crate) async fn note(&self, lead: &Lead) -> Result<(), LeadError> {
        let entry = facts::put_json(facts::SCHEDULED_BACKUP, self);
        lead.change_all(vec![entry]).await
    }
}

impl Series {
    /// The series that begins with a backup. Its folder has the entries before `uncopied` already:
    /// they were sent while the backup was stored, and the nodes may have purged them since.
    pub(crate) fn after(name: &str, manifest: &Manifest, uncopied: &Uncopied) -> Self {
        let entries = manifest.summary.iter().flat_map(|of| &of.last_entries);
        let begins = entries.map(|(group, last)| {
            let sent = uncopied.get(group).copied().unwrap_or_default();
            (group.clone(), sent.max(last.index + 1))
        });
        Series {
            first: name.to_owned(),
            begins: begins.collect(),
        }
    }

    /// The progress of all nodes together.
    pub(crate) fn progress(&self, node: &Node) -> LogCopyProgress {
        let mut all = LogCopyProgress {
            series: self.first.clone(),
            uncopied: self.begins.clone(),
            has_gap: false,
        };
        let noted = node.table::<LogCopyProgress>(Scope::cluster()).list();
        for of_node in noted.iter().filter(|of_node| of_node.series == self.first) {
            all.has_gap |= of_node.has_gap;
            all.advance(&of_node.uncopied);
        }
        all
    }
}

impl LogCopyProgress {
    /// Adds the knowledge that the copy has all entries before `uncopied`.
    pub(crate) fn advance(&mut self, uncopied: &Uncopied) {
        for (group, first) in uncopied {
            let known = self.uncopied.entry(group.clone()).or_default();
            *known = (*first).max(*known);
        }
    }

    /// The first entry of `group` that the copy lacks.
    pub(crate) fn first_uncopied(&self, group: &str) -> u64 {
        self.uncopied.get(group).copied().unwrap_or_default()
    }

    pub(crate) async fn note(&self, node: &Node) -> Result<(), TableError> {
        let (table, id) = (node.table::<Self>(Scope::cluster()), node.id.0.to_string());
        table.put(&id, |_| self.clone()).await.map(drop)
    }
}

/// A record that this release cannot read counts as missing: the next backup replaces it.
fn read<T: DeserializeOwned>(node: &Node, key: &str) -> Option<T> {
    node.cluster.meta.lock().facts().json(key)
}

#[cfg(test)]
mod tests {
    use meridian_cluster::table::put_entry;

    use super::*;

    #[test]
    fn a_new_series_begins_behind_its_backup_and_behind_the_entries_in_its_folder() {
        let (name, manifest) = crate::gaps::tests::of_hel(1, Some(10));
        for (uncopied, expected) in [(5, 11), (5000, 5000)] {
            let series = Series::after(&name, &manifest, &[("hel".to_owned(), uncopied)].into());
            assert_eq!(series.begins["hel"], expected);
        }
    }

    #[test]
    fn the_progress_of_a_node_is_stored_as_release_0_3_reads_it() {
        let stored = br#"{"series":"one","uncopied":{"hel":7},"has_gap":false}"#;
        let progress: LogCopyProgress = serde_json::from_slice(stored).unwrap();
        assert_eq!(
            put_entry("3", &progress),
            facts::put("copied-log-3", stored.to_vec())
        );
    }
}
