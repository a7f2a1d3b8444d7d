//! Fills the gaps of a backup from older backups.
//!
//! `manifests ─► **gaps** ─► restoration`. The retention keeps the backups that are needed here.

use std::io;

use meridian_raft::{Restoration, StoreMoment};
use meridian_shard::history::day_of_section;

use crate::ancestry::Backup;
use crate::manifest::Manifest;

impl Manifest {
    /// Whether an `older` backup has data that this one could not get. The last backup at which a
    /// group had a leader is needed, too: the copy of the log since then may have more entries.
    pub(crate) fn needs(&self, older: &Manifest) -> bool {
        let had_leader = |group: &str| {
            older.groups().contains(group) && older.gaps.groups().all(|of| of != group)
        };
        (self.gaps.groups()).any(|group| self.is_behind(older, group) || had_leader(group))
            || (self.gaps.days.iter()).any(|day| older.file_of_day(day).is_some())
    }

    /// Replaces the state and the days of a group by those of another backup.
    pub(crate) fn take_group(&mut self, group: &str, from: &Manifest) {
        self.files
            .retain(|file| file.content.group() != Some(group));
        self.files.extend(from.files_of(group).cloned());
        self.gaps.days.retain(|day| day.shard != group);
        let lacking = from.gaps.days.iter().filter(|day| day.shard == group);
        self.gaps.days.extend(lacking.cloned());
    }

    /// Takes each lacking day from the first of the `older` backups that has it. Returns a sentence
    /// about each such day.
    pub(crate) fn take_lacking_days(&mut self, older: &[Backup]) -> Vec<String> {
        let mut sentences = Vec::new();
        for day in &self.gaps.days {
            let found = (older.iter()).find_map(|(name, of)| Some((name, of.file_of_day(day)?)));
            self.files.extend(found.map(|(_, file)| file.clone()));
            sentences.push(match found {
                Some((name, _)) => format!("Taking {day} from {name}, without its later changes"),
                None => format!("No backup has {day}"),
            });
        }
        sentences
    }

    /// Gives other versions to the days that were restored without their true rows. Otherwise a
    /// replica or a backup with the true rows would count as equal.
    ///
    /// # Errors
    /// The store cannot be read or written.
    pub fn mark_lacking_days(&self, restoration: &Restoration) -> io::Result<()> {
        for day in &self.gaps.days {
            let groups = std::slice::from_ref(&day.shard);
            for section in StoreMoment::now(restoration.storage(), groups)?.sections(&day.shard)? {
                if day_of_section(&section.prefix) == Some(day.day) {
                    restoration.amend(&day.shard, |_, writes| {
                        writes.put_section(&section.prefix, !section.version, section.bytes);
                    })?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the one of the `older` backups, which are sorted from new to old, that has the most
/// entries of `group`, if it has more than `newest`. Also returns the time from which the group
/// needs the copy of the log: that of the last backup at which the group had a leader.
pub(crate) fn best_of<'a>(
    group: &str,
    newest: &Manifest,
    older: &'a [Backup],
) -> (Option<&'a Backup>, i64) {
    let (mut best, mut last): (Option<&Backup>, _) = (None, newest);
    for backup in older {
        if last.gaps.groups().all(|of| of != group) {
            break;
        }
        last = &backup.1;
        if best.map_or(newest, |(_, best)| best).is_behind(last, group) {
            best = Some(backup);
        }
    }
    (best, last.begun_ms())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::ancestry::tests::backup;
    use crate::entry_id::EntryId;
    use crate::manifest::StoredFile;
    use crate::stream::{FileContent, ShardDay, Summary};

    fn file(content: FileContent) -> StoredFile {
        let chunks = Vec::new();
        StoredFile { content, chunks }
    }

    /// A backup of a day that has the shard `hel` up to an entry, or lacks it.
    pub(crate) fn of_hel(day: u64, index: Option<u64>) -> Backup {
        let (name, mut manifest) = backup("a", day, &[]);
        let (hel, leader) = ("hel".to_owned(), (1, 1));
        let last = index.map(|index| (hel.clone(), EntryId { index, leader }));
        manifest.summary = Some(Summary {
            devices: 0,
            begun_ms: manifest.begun_ms(),
            ended_ms: manifest.ended_ms(),
            last_entries: last.into_iter().collect(),
        });
        match index {
            Some(_) => manifest.files.push(file(FileContent::Group(hel))),
            None => _ = manifest.gaps.missing.insert(hel),
        }
        (name, manifest)
    }

    #[test]
    fn a_replica_without_a_leader_counts_only_if_it_has_more_than_the_older_backup() {
        for (index, expected) in [(4, "a-2"), (6, "a-3")] {
            let mut older = [
                of_hel(3, Some(index)),
                of_hel(2, Some(5)),
                of_hel(1, Some(1)),
            ];
            older[0].1.gaps.leaderless.insert("hel".to_owned());
            let (best, from_ms) = best_of("hel", &of_hel(4, None).1, &older);
            assert_eq!(
                (&*best.unwrap().0, from_ms),
                (expected, older[1].1.begun_ms())
            );
            assert!(older[0].1.needs(&older[1].1));
        }
    }

    #[test]
    fn a_lacking_day_is_taken_from_an_older_backup_or_named() {
        let day = |day, version| ShardDay {
            shard: "hel".to_owned(),
            day,
            version,
        };
        let (mut older, (_, mut newest)) = (of_hel(8, Some(1)), of_hel(9, Some(2)));
        older.1.files.push(file(FileContent::Day(day(0, 1))));
        newest.gaps.days = vec![day(0, 2), day(1, 2)];
        assert!(newest.needs(&older.1));
        let sentences = newest.take_lacking_days(&[older]);
        assert_eq!(newest.files[1..], [file(FileContent::Day(day(0, 1)))]);
        assert_eq!(
            sentences[1],
            "No backup has the history of hel on 1970-01-02"
        );
    }
}
