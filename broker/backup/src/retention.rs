//! Deletes old backups, and the chunks and the objects of the log that no backup needs.
//!
//! A new backup may be in progress meanwhile, also on another machine. It uses the chunks of the
//! backup that was the newest one when it began, and those that an interrupted backup wrote shortly
//! before. So that backup stays for [`UNUSED_AGE_MIN`] after a newer one, and chunks stay for as
//! long after they were written. No lock is needed then, which a killed process would leave behind.

use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_base::runtime::try_join_all;
use meridian_raft::in_place;

use crate::ancestry::Backup;
use crate::archive::{Archive, Deletion, LOG, Listed};
use crate::archive_error::ArchiveError;
use crate::creation::BACKUP_TIMEOUT;
use crate::log::MARGIN_MS;
use crate::manifest::{Chunk, Manifest};

/// See the module. Half of it is for clocks that differ.
const UNUSED_AGE_MIN: Duration = Duration::from_secs(2 * BACKUP_TIMEOUT.as_secs());
/// The shortest time for which backups can be kept. The copy of the log stays for so long, too.
pub const KEEP_AGE_MIN: Duration = Duration::from_secs(3 * 86_400);
/// Objects of the log that are deleted at the same time.
const DELETIONS_MAX: usize = 8;

/// The backups to delete.
#[derive(Debug, Clone, Copy)]
pub struct RetentionRules<'a> {
    /// Those that are older than this, and that their cluster has replaced.
    pub keep: Duration,
    /// Instead, all backups of the cluster with this identity.
    pub cluster: Option<&'a str>,
}

/// Why old backups were not deleted.
#[derive(Debug, thiserror::Error)]
pub enum PruneError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(
        "{}\nNo old data are deleted until this backup can be read, or its folder is deleted.",
        unreadable.join("\n")
    )]
    Unreadable { unreadable: Vec<String> },
}

/// Result of [`prune`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    /// The names of the deleted backups.
    pub backups: Vec<String>,
    /// The size of the deleted chunks and objects of the log.
    pub bytes: u64,
    /// The words of the server, if it has kept an object. The next run tries again.
    pub refusal: Option<String>,
}

impl Pruned {
    /// Counts the deletion of an object with `bytes`. Returns whether it was deleted.
    fn count(&mut self, deletion: Deletion, bytes: u64) -> bool {
        match deletion {
            Deletion::Done => {
                self.bytes += bytes;
                true
            }
            Deletion::Refused(refusal) => {
                self.refusal.get_or_insert(refusal);
                false
            }
        }
    }
}

/// Whether `backup` may be deleted at `now_s`, epoch seconds. It stays until its cluster, or one
/// that continues its data, has a newer one among `all` that does not need it to fill a gap.
fn is_expired(backup: &Manifest, all: &[Backup], now_s: u64, keep: Duration) -> bool {
    let is_older = |manifest: &Manifest, age: Duration| {
        let taken_s = manifest.taken_s();
        taken_s.is_ok_and(|taken_s| now_s.saturating_sub(taken_s) > age.as_secs())
    };
    let replaces = |later: &Manifest| {
        later.origin.continues(&backup.origin.cluster_id)
            && later.taken_at > backup.taken_at
            // The moments before `later` can be restored only from an earlier backup.
            && is_older(later, KEEP_AGE_MIN.max(UNUSED_AGE_MIN))
            && !later.needs(backup)
    };
    is_older(backup, keep.max(KEEP_AGE_MIN)) && all.iter().any(|(_, later)| replaces(later))
}

/// The time from which the copy of a cluster's log is needed, epoch milliseconds: each moment
/// within [`KEEP_AGE_MIN`] can be restored from one of the `staying` backups.
fn log_needed_ms(cluster_id: &str, staying: &[&Manifest], now_s: u64) -> i64 {
    let ago_ms = |age: Duration| {
        let then_s = now_s.saturating_sub(age.as_secs());
        i64::try_from(then_s * 1000).unwrap_or(i64::MAX)
    };
    let own = staying
        .iter()
        .filter(|of| of.origin.cluster_id == cluster_id);
    let begun_ms = own.clone().map(|manifest| manifest.begun_ms());
    // A group with a gap needs entries from before its backup.
    let before = own
        .filter(|manifest| manifest.gaps.groups().next().is_none())
        .map(|manifest| manifest.begun_ms())
        .filter(|ms| *ms <= ago_ms(KEEP_AGE_MIN))
        .max();
    let first_ms = before.or(begun_ms.min());
    first_ms.map_or(ago_ms(UNUSED_AGE_MIN), |first_ms| first_ms - MARGIN_MS)
}

/// Deletes backups by `rules`, then the chunks and the objects of the log that no backup needs.
///
/// # Errors
/// The storage fails, or a manifest cannot be read: its chunks are not known then, so nothing is
/// deleted.
pub async fn prune(
    archive: &Archive,
    now: SystemTime,
    rules: RetentionRules<'_>,
) -> Result<Pruned, PruneError> {
    let Listed {
        backups,
        unreadable,
    } = archive.list().await?;
    if !unreadable.is_empty() {
        return Err(PruneError::Unreadable { unreadable });
    }
    let now_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut pruned = Pruned::default();
    let mut staying = Vec::new();
    let mut needed = HashSet::new();
    for (name, manifest) in &backups {
        let is_due = match rules.cluster {
            Some(id) => manifest.origin.cluster_id == id,
            None => is_expired(manifest, &backups, now_s, rules.keep),
        };
        if is_due && pruned.count(archive.delete(name).await?, 0) {
            pruned.backups.push(name.clone());
        } else {
            in_place(|| needed.extend(manifest.chunks().map(Chunk::object)));
            staying.push(manifest);
        }
    }
    let settled_s =
        i64::try_from(now_s.saturating_sub(UNUSED_AGE_MIN.as_secs())).unwrap_or(i64::MAX);
    for chunk in archive.stored_chunks().await? {
        if chunk.written_s < settled_s && !needed.contains(&chunk.name) {
            pruned.count(archive.delete_chunk(&chunk).await?, chunk.bytes);
        }
    }
    let logs = archive.folder.within(LOG);
    for cluster_id in archive.repeat(|| logs.folders()).await? {
        let needed_ms = log_needed_ms(&cluster_id, &staying, now_s);
        prune_log(archive, &cluster_id, needed_ms, &mut pruned).await?;
    }
    archive.delete_unfinished(settled_s).await?;
    Ok(pruned)
}

/// Deletes the objects that a cluster has sent before `needed_ms`.
async fn prune_log(
    archive: &Archive,
    cluster_id: &str,
    needed_ms: i64,
    pruned: &mut Pruned,
) -> Result<(), ArchiveError> {
    let folder = &archive.log_folder(cluster_id);
    let mut objects = archive.log_objects(cluster_id).await?;
    objects.retain(|object| object.sent_ms < needed_ms);
    for some in objects.chunks(DELETIONS_MAX) {
        let mut deletions = Vec::new();
        for object in some {
            deletions.push(archive.remove(move || folder.delete(&object.stored.name)));
        }
        let mut are_deleted = true;
        for (deletion, object) in try_join_all(deletions).await?.into_iter().zip(some) {
            are_deleted &= pruned.count(deletion, object.stored.bytes);
        }
        // The newer ones are locked for longer.
        if !are_deleted {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ancestry::tests::backup;
    use crate::gaps::tests::of_hel;

    const DAY: u64 = 86_400;

    /// The names of the backups that have expired on day 100.
    fn expired(all: &[Backup]) -> Vec<&str> {
        let keep = Duration::from_secs(30 * DAY);
        let expired = all
            .iter()
            .filter(|(_, of)| is_expired(of, all, 100 * DAY, keep));
        expired.map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn only_old_backups_with_a_settled_successor_expire() {
        let cases: [(&[u64], &[&str]); 8] = [
            (&[60, 69, 71, 99], &["a-60", "a-69"]),
            // The last good backup stays, however old it is.
            (&[10], &[]),
            (&[10, 20], &["a-10"]),
            // A backup that begins now may still use the last one but one.
            (&[20, 99], &[]),
            // Each moment of the last three days can be restored.
            (&[20, 97, 99], &[]),
            (&[20, 96, 99], &["a-20"]),
            // A clock was wrong.
            (&[20, 900], &[]),
            (&[], &[]),
        ];
        for (days, expected) in cases {
            let all: Vec<Backup> = days.iter().map(|day| backup("a", *day, &[])).collect();
            assert_eq!(expired(&all), expected, "{days:?}");
        }
    }

    #[test]
    fn the_last_backup_of_a_cluster_is_replaced_only_by_one_that_continues_its_data() {
        let mut all = vec![backup("a", 10, &[]), backup("a", 20, &[])];
        all.extend([backup("empty", 21, &[]), backup("empty", 90, &[])]);
        assert_eq!(expired(&all), ["a-10", "empty-21"]);
        all.push(backup("restored", 91, &["a"]));
        assert_eq!(expired(&all), ["a-10", "a-20", "empty-21"]);
    }

    #[test]
    fn the_last_backup_with_a_shard_stays_until_a_later_one_has_that_shard() {
        let mut all = vec![of_hel(10, Some(1)), of_hel(20, Some(2))];
        all.extend([of_hel(30, None), of_hel(90, None)]);
        assert_eq!(expired(&all), ["a-10", "a-30"]);
        all.push(of_hel(91, Some(3)));
        assert_eq!(expired(&all), ["a-10", "a-20", "a-30"]);
    }

    #[test]
    fn the_last_backup_at_which_a_shard_had_a_leader_stays() {
        let mut all = vec![
            of_hel(5, Some(50)),
            of_hel(10, Some(100)),
            of_hel(90, Some(150)),
        ];
        all[2].1.gaps.leaderless.insert("hel".to_owned());
        assert_eq!(expired(&all), ["a-5"]);
    }

    #[test]
    fn the_log_stays_from_the_last_backup_that_is_three_days_old() {
        let cases: [(&[u64], u64); 4] = [
            (&[90, 96, 98, 99], 96),
            (&[98, 99], 98),
            // The schedule has failed since.
            (&[40, 50], 50),
            (&[], 98),
        ];
        for (days, first_day) in cases {
            let mut all: Vec<Backup> = days.iter().map(|day| backup("a", *day, &[])).collect();
            all.push(backup("other", 97, &[]));
            let staying: Vec<&Manifest> = all.iter().map(|(_, manifest)| manifest).collect();
            let early_ms =
                (first_day * DAY * 1000) as i64 - log_needed_ms("a", &staying, 100 * DAY);
            assert!((0..=MARGIN_MS).contains(&early_ms), "{days:?}");
        }
    }
}
