//! Chooses the backup that a restoration begins with.
//!
//! The newest backup may be that of a cluster that began empty after the loss of all disks. So the
//! choice is automatic only if the folder has one cluster that no other has replaced.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_shard::META_GROUP;

use crate::ancestry::{Backup, ClusterBackups};
use crate::archive::{Archive, Listed};
use crate::archive_error::BackupChoiceError;
use crate::gaps::best_of;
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
    /// See [`Manifest::complete_ms`].
    pub complete_ms: BTreeMap<String, i64>,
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
    // A node that was cut off may have sent older data than an earlier backup has.
    let is_outdated = |(_, of): &&Backup| {
        backups.iter().any(|(_, other)| {
            other.origin.cluster_id == of.origin.cluster_id
                && of.is_behind(other, META_GROUP)
                && other.taken_at < of.taken_at
        })
    };
    let outdated = Vec::from_iter(
        backups
            .iter()
            .filter(is_outdated)
            .map(|(name, _)| name.clone()),
    );
    backups.retain(|(name, _)| !outdated.contains(name));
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
        complete_ms: manifest.complete_ms(),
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

    /// Takes each shard with a gap from an older backup that has more of it. Returns a sentence
    /// about each.
    pub fn take_lacking_shards(&mut self) -> Vec<String> {
        let mut sentences = Vec::new();
        for group in self.manifest.gaps.clone().groups() {
            let (best, from_ms) = best_of(group, &self.manifest, &self.older);
            self.log_from_ms = self.log_from_ms.min(from_ms);
            if let Some((name, older)) = best.filter(|_| group != META_GROUP) {
                let taken_at = &older.taken_at;
                sentences.push(format!(
                    "Taking the data of {group} from {name}, of {taken_at}"
                ));
                self.manifest.take_group(group, older);
            }
        }
        sentences
    }

    /// The same for days. It comes last, because a shard of another backup lacks other days.
    pub fn take_lacking_days(&mut self) -> Vec<String> {
        self.manifest.take_lacking_days(&self.older)
    }

    /// Replaces each damaged shard or file by that of the newest older backup in which it is whole.
    /// Returns a sentence about each.
    ///
    /// # Errors
    /// A file has no replacement.
    pub async fn replace_damaged(
        &mut self,
        archive: &Archive,
    ) -> Result<Vec<String>, BackupChoiceError> {
        let mut replaced = Vec::new();
        let contents = self.manifest.files.iter().map(|file| file.content.clone());
        for content in Vec::from_iter(contents.filter(|of| !matches!(of, FileContent::Day(_)))) {
            let Some(damage) = damage_in(archive, &self.manifest, &content).await else {
                continue;
            };
            let Some((name, older)) = self.replacement(archive, &content).await.cloned() else {
                return Err(BackupChoiceError::NoReplacement { damage, content });
            };
            let taken_at = &older.taken_at;
            replaced.push(format!(
                "{damage}\nTaking {content} from {name}, of {taken_at}"
            ));
            self.log_from_ms = self.log_from_ms.min(older.begun_ms());
            if let Some(group) = content.group() {
                self.manifest.take_group(group, &older);
                self.complete_ms.insert(group.to_owned(), older.begun_ms());
            } else {
                self.manifest.files.retain(|file| file.content != content);
                self.manifest
                    .files
                    .extend(parts_of(&older, &content).cloned());
            }
        }
        Ok(replaced)
    }

    async fn replacement(&self, archive: &Archive, content: &FileContent) -> Option<&Backup> {
        // Shards refer to fences and regions that an older meta group lacks.
        if content.group() == Some(META_GROUP) {
            return None;
        }
        let groups = self.manifest.groups();
        // With other shards, a shard has other topics.
        for older in self.older.iter().filter(|(_, of)| of.groups() == groups) {
            let is_there = parts_of(&older.1, content).next().is_some();
            if is_there && damage_in(archive, &older.1, content).await.is_none() {
                return Some(older);
            }
        }
        None
    }
}

/// The file with this content, and the days that belong to it.
fn parts_of<'a>(
    manifest: &'a Manifest,
    content: &FileContent,
) -> impl Iterator<Item = &'a StoredFile> {
    manifest
        .files
        .iter()
        .filter(move |file| match content.group() {
            Some(group) => file.content.group() == Some(group),
            None => file.content == *content,
        })
}

/// The first damage in [`parts_of`].
async fn damage_in(
    archive: &Archive,
    manifest: &Manifest,
    content: &FileContent,
) -> Option<String> {
    for file in parts_of(manifest, content) {
        if let Some(damage) = archive.verify_file(file, None).await.into_iter().next() {
            return Some(damage);
        }
    }
    None
}
