//! The clusters whose backups share a folder, and which of them continues another one.
//!
//! A cluster that was restored or recovered has a new identity, and usually goes on in the same
//! folder. A cluster that began empty by mistake does, too. Only the first kind names the earlier
//! cluster in its backups.

use std::collections::BTreeMap;

use crate::manifest::Manifest;
use crate::stream::{Ancestry, BackupOrigin};

/// A complete backup, with its name.
pub(crate) type Backup = (String, Manifest);

impl Ancestry {
    /// Adds a predecessor, with the clusters before it.
    pub(crate) fn continue_from(&mut self, earlier: &BackupOrigin) {
        self.predecessors.insert(earlier.cluster_id.clone());
        self.add(&earlier.ancestry);
    }

    fn add(&mut self, other: &Ancestry) {
        self.predecessors.extend(other.predecessors.clone());
        self.passed_over.extend(other.passed_over.clone());
    }
}

impl BackupOrigin {
    /// Whether this cluster is the cluster `id`, or continues its data.
    pub(crate) fn continues(&self, id: &str) -> bool {
        self.cluster_id == id || self.ancestry.predecessors.contains(id)
    }

    /// Completes the ancestry by the backups in the folder. The data of a cluster have the time of
    /// their last backup, so the cluster of that backup is a predecessor. This finds those that
    /// earlier releases did not record, and the identity that a single node had before it founded a
    /// cluster.
    pub(crate) fn inherit(&mut self, backups: &[Backup]) {
        let manifests = backups.iter().map(|(_, manifest)| manifest);
        let last_s = self.last_backup_s;
        let is_last = |manifest: &&Manifest| last_s.is_some() && manifest.taken_s().ok() == last_s;
        let (own, others): (Vec<&Manifest>, Vec<&Manifest>) =
            manifests.partition(|manifest| manifest.origin.cluster_id == self.cluster_id);
        for manifest in &own {
            self.ancestry.add(&manifest.origin.ancestry);
        }
        let last: Vec<&Manifest> = others.into_iter().filter(is_last).collect();
        if let ([last], None) = (&last[..], own.into_iter().find(is_last)) {
            self.ancestry.continue_from(&last.origin);
        }
    }
}

/// The backups of one cluster in a folder.
#[derive(Debug)]
pub(crate) struct ClusterBackups<'a> {
    pub(crate) id: &'a str,
    pub(crate) newest: &'a Backup,
    /// Time of its oldest backup, epoch seconds.
    first_s: u64,
    /// The last time at which it has written to the folder, epoch seconds.
    pub(crate) last_s: u64,
    ancestry: Ancestry,
}

impl<'a> ClusterBackups<'a> {
    /// The clusters that have made `backups`.
    pub(crate) fn all(backups: &'a [Backup]) -> Vec<Self> {
        let mut clusters: BTreeMap<&str, ClusterBackups<'_>> = BTreeMap::new();
        for backup in backups {
            let origin = &backup.1.origin;
            let taken_s = backup.1.taken_s().unwrap_or_default();
            let cluster = clusters
                .entry(&origin.cluster_id)
                .or_insert(ClusterBackups {
                    id: &origin.cluster_id,
                    newest: backup,
                    first_s: taken_s,
                    last_s: taken_s,
                    ancestry: Ancestry::default(),
                });
            cluster.ancestry.add(&origin.ancestry);
            cluster.first_s = cluster.first_s.min(taken_s);
            if taken_s >= cluster.last_s {
                (cluster.newest, cluster.last_s) = (backup, taken_s);
            }
        }
        clusters.into_values().collect()
    }

    /// Whether another one of `all` has taken the place of this cluster. A cluster that has written
    /// to the folder since then still runs, such as one of which a test cluster was restored.
    pub(crate) fn is_replaced(&self, all: &[ClusterBackups<'_>]) -> bool {
        all.iter().any(|later| {
            let Ancestry {
                predecessors,
                passed_over,
            } = &later.ancestry;
            later.id != self.id
                && (predecessors.contains(self.id) || passed_over.contains(self.id))
                && self.last_s <= later.first_s
        })
    }

    /// The cluster and its newest backup, for messages.
    pub(crate) fn in_words(&self) -> String {
        let (name, manifest) = self.newest;
        let cluster = match self.id {
            "" => "a node without identity".to_owned(),
            id => format!("cluster {id}"),
        };
        let devices = manifest.summary.as_ref().map(|summary| summary.devices);
        let devices = devices.map_or(String::new(), |count| format!("devices: {count}, "));
        format!(
            "{cluster}: newest backup {name} ({devices}bytes: {})",
            manifest.bytes()
        )
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::time::{Duration, UNIX_EPOCH};

    use meridian_proto::NodeId;

    use super::*;
    use crate::Cipher;

    /// A backup of the cluster `id` on a day, whose data continue those of `predecessors`.
    pub(crate) fn backup(id: &str, day: u64, predecessors: &[&str]) -> Backup {
        let origin = BackupOrigin {
            node: NodeId(1),
            cluster_id: id.to_owned(),
            release: "0.1.0".to_owned(),
            ancestry: Ancestry {
                predecessors: predecessors.iter().map(|id| (*id).to_owned()).collect(),
                passed_over: BTreeSet::new(),
            },
            last_backup_s: None,
        };
        let time = UNIX_EPOCH + Duration::from_secs(day * 86_400);
        let taken_at = humantime::format_rfc3339_seconds(time).to_string();
        let manifest = Manifest::new(taken_at, origin, &Cipher::new(None).ok().unwrap());
        (format!("{id}-{day}"), manifest)
    }

    fn current(backups: &[Backup]) -> Vec<&str> {
        let all = ClusterBackups::all(backups);
        let current = all.iter().filter(|cluster| !cluster.is_replaced(&all));
        current.map(|cluster| cluster.id).collect()
    }

    #[test]
    fn a_cluster_is_replaced_only_by_one_that_names_it_and_began_after_its_end() {
        let mut backups = vec![backup("a", 1, &[]), backup("a", 2, &[])];
        assert_eq!(current(&backups), ["a"]);
        backups.push(backup("empty", 3, &[]));
        assert_eq!(current(&backups), ["a", "empty"]);
        let mut restored = backup("b", 4, &["a"]);
        let passed_over = &mut restored.1.origin.ancestry.passed_over;
        passed_over.insert("empty".to_owned());
        backups.push(restored);
        assert_eq!(current(&backups), ["b"]);
        backups.push(backup("a", 5, &[]));
        assert_eq!(current(&backups), ["a", "b"], "the first one still runs");
    }

    #[test]
    fn a_cluster_continues_the_backup_whose_time_its_data_have() {
        let backups = [
            backup("", 1, &[]),
            backup("b", 2, &["a"]),
            backup("c", 2, &[]),
        ];
        for (id, last_day, among, expected) in [
            ("new", Some(1), 3, vec![""]),
            ("new", Some(2), 2, vec!["a", "b"]),
            ("new", None, 3, vec![]),
            // Two clusters have made a backup in that second.
            ("new", Some(2), 3, vec![]),
            ("c", Some(2), 3, vec![]),
            ("b", None, 3, vec!["a"]),
        ] {
            let mut origin = backup(id, 9, &[]).1.origin;
            origin.last_backup_s = last_day.map(|day: u64| day * 86_400);
            origin.inherit(&backups[..among]);
            let found = Vec::from_iter(origin.ancestry.predecessors);
            assert_eq!(found, expected, "{id} after {last_day:?}");
        }
    }
}
