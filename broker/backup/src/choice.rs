//! Chooses the backup that a restoration begins with.
//!
//! The newest backup may be that of a cluster that began empty after the loss of all disks. So the
//! choice is automatic only if the folder has one cluster that no other has replaced.

use std::cmp::Reverse;

use meridian_shard::META_GROUP;

use crate::ancestry::{Backup, ClusterBackups};
use crate::archive::{Archive, Listed};
use crate::archive_error::BackupChoiceError;
use crate::manifest::{Manifest, StoredFile};
use crate::stream::{Ancestry, FileContent};

/// The backup to restore.
pub struct Chosen {
    pub name: String,
    pub manifest: Manifest,
    /// Whether the operator has named this backup, and not only its cluster.
    pub is_named: bool,
    /// The time from which the copy of the log is needed, epoch milliseconds.
    pub log_from_ms: i64,
    /// That of the restored cluster.
    pub ancestry: Ancestry,
    /// The earlier backups of the same cluster with the same key, newest first.
    older: Vec<Backup>,
}

/// Chooses a backup. `wanted` is the name of a backup, or the identity of a cluster. The backup has
/// no data from after `until_ms`, epoch milliseconds.
///
/// # Errors
/// There is no such backup, it needs another key, or the operator has to choose.
pub async fn choose(
    archive: &Archive,
    wanted: Option<&str>,
    until_ms: Option<i64>,
) -> Result<Chosen, BackupChoiceError> {
    let Listed {
        mut backups,
        unreadable,
    } = archive.list().await?;
    backups.sort_by_key(|(_, manifest)| Reverse(manifest.taken_at.clone()));
    let is_cluster = |id: &str| backups.iter().any(|(_, of)| of.origin.cluster_id == id);
    let named = wanted.filter(|wanted| !is_cluster(wanted));
    // `find` explains an empty folder, and a damaged manifest, which may be the newest one.
    let name = match named.is_some() || backups.is_empty() || !unreadable.is_empty() {
        true => named,
        false => Some(newest_of(archive, &backups, wanted, until_ms).await?),
    };
    let (name, manifest) = archive.find(name).await?;
    if until_ms.is_some_and(|until_ms| manifest.ended_ms() > until_ms) {
        let ended_ms = manifest.ended_ms();
        return Err(BackupChoiceError::TooNew { name, ended_ms });
    }
    let origin = &manifest.origin;
    let mut ancestry = Ancestry::default();
    ancestry.continue_from(origin);
    let ids = backups.iter().map(|(_, other)| &other.origin.cluster_id);
    let others = ids.filter(|id| !origin.continues(id));
    ancestry.passed_over.extend(others.cloned());
    backups.retain(|(_, other)| {
        other.origin.cluster_id == origin.cluster_id
            && other.key == manifest.key
            && other.taken_at < manifest.taken_at
    });
    Ok(Chosen {
        name,
        is_named: named.is_some(),
        log_from_ms: manifest.begun_ms(),
        manifest,
        ancestry,
        older: backups,
    })
}

/// The name of the newest one of `backups`, which are sorted from new to old, with the data that
/// the cluster `id` had at `until_ms`.
async fn newest_of<'a>(
    archive: &Archive,
    backups: &'a [Backup],
    id: Option<&str>,
    until_ms: Option<i64>,
) -> Result<&'a str, BackupChoiceError> {
    let mut all = ClusterBackups::all(backups);
    if id.is_none() && all.len() > 1 {
        for cluster in &mut all {
            let copied_s = archive.log_end_s(cluster.id).await?;
            cluster.last_s = cluster.last_s.max(copied_s);
        }
    }
    let is_candidate = |cluster: &&ClusterBackups<'_>| match id {
        Some(id) => cluster.id == id,
        None => !cluster.is_replaced(&all),
    };
    let candidates: Vec<&ClusterBackups<'_>> = all.iter().filter(is_candidate).collect();
    let [cluster] = candidates[..] else {
        return Err(BackupChoiceError::SeveralClusters {
            place: archive.place().to_owned(),
            clusters: candidates.iter().map(|of| of.in_words()).collect(),
        });
    };
    let (name, newest) = cluster.newest;
    let Some(until_ms) = until_ms else {
        return Ok(name);
    };
    let found = backups.iter().find(|(_, manifest)| {
        newest.origin.continues(&manifest.origin.cluster_id) && manifest.ended_ms() <= until_ms
    });
    let (name, _) = found.ok_or_else(|| BackupChoiceError::AllTooNew {
        place: archive.place().to_owned(),
        until_ms,
    })?;
    Ok(name)
}

impl Chosen {
    /// The next step after the backup could not be read.
    pub async fn advice(&self, archive: &Archive) -> String {
        for (name, older) in &self.older {
            if archive.verify(older).await.is_empty() {
                return format!(
                    "The older backup {name} is whole. Name it, with `--until latest` to add the \
                     copy of the log since then. Or add --replace-damaged, which takes only the \
                     damaged shards from older backups."
                );
            }
        }
        "No older backup of this cluster is whole. --replace-damaged looks in all of them for each \
         damaged shard."
            .to_owned()
    }

    /// Replaces each damaged file by that of the newest older backup in which it is whole. Returns
    /// a sentence about each.
    ///
    /// # Errors
    /// A file has no replacement.
    pub async fn replace_damaged(
        &mut self,
        archive: &Archive,
    ) -> Result<Vec<String>, BackupChoiceError> {
        let mut replaced = Vec::new();
        for at in 0..self.manifest.files.len() {
            let file = &self.manifest.files[at];
            let Some(damage) = archive.verify_file(file).await.into_iter().next() else {
                continue;
            };
            let Some((older, whole)) = self.replacement(archive, &file.content).await else {
                let content = file.content.clone();
                return Err(BackupChoiceError::NoReplacement { damage, content });
            };
            let (name, manifest) = older;
            let (content, taken_at) = (&file.content, &manifest.taken_at);
            replaced.push(format!(
                "{damage}\nTaking {content} from {name}, of {taken_at}"
            ));
            let (begun_ms, whole) = (manifest.begun_ms(), whole.clone());
            self.log_from_ms = self.log_from_ms.min(begun_ms);
            self.manifest.files[at] = whole;
        }
        Ok(replaced)
    }

    async fn replacement(
        &self,
        archive: &Archive,
        content: &FileContent,
    ) -> Option<(&Backup, &StoredFile)> {
        // Shards refer to fences and regions that an older meta group lacks.
        if matches!(content, FileContent::Group(group) if group == META_GROUP) {
            return None;
        }
        let groups = self.manifest.groups();
        // With other shards, a shard has other topics.
        for older in self.older.iter().filter(|(_, of)| of.groups() == groups) {
            let file = older.1.files.iter().find(|file| file.content == *content);
            if let Some(file) = file
                && archive.verify_file(file).await.is_empty()
            {
                return Some((older, file));
            }
        }
        None
    }
}
