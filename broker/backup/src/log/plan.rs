//! Finds out how far the copy of the log continues a backup.
//!
//! `objects ─► **plan** ─► replay`. All objects are read before an entry is applied: an applied
//! entry cannot be taken back if a later object of another node turns out to be missing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use futures::{StreamExt as _, stream};

use super::history::{Added, History};
use super::object::{ConsistentPoint, EntryRange, Head, LogObject, MARGIN_MS};
use crate::archive::Archive;
use crate::archive_error::ArchiveError;
use crate::entry_id::{EntryId, LastEntries};

/// Objects that are read at the same time.
pub(super) const READ_AHEAD: usize = 8;
/// Maximum of moments that wait for entries. The oldest ones are forgotten.
const WAITING_MAX: usize = 1000;

/// The entries that continue a backup.
#[derive(Debug, Default)]
pub struct Plan {
    /// The objects with them, oldest first.
    pub(super) objects: Vec<LogObject>,
    pub(super) histories: BTreeMap<String, History>,
    /// The last entry to apply, for each group that has any.
    pub(super) ends: BTreeMap<String, u64>,
    pub(super) data_version: u32,
    /// The time of the last change that the entries have, epoch milliseconds; `None` without any.
    pub reached_ms: Option<i64>,
    /// The objects that cannot be read, in words.
    pub damaged: Vec<String>,
    until_ms: Option<i64>,
    /// The latest confirmed time of the reached moments, by the groups that it does not cover.
    confirmed_ms: BTreeMap<BTreeSet<String>, i64>,
    /// See [`Plan::not_waiting_for`].
    lost: BTreeSet<String>,
    /// See [`Plan::only_for`].
    only: Option<String>,
    /// The parts that follow no known entry.
    waiting_parts: Vec<EntryRange>,
    /// The moments of which entries are missing.
    waiting_moments: VecDeque<ConsistentPoint>,
}

impl Plan {
    /// Reads the objects that a cluster has sent since `from_ms`.
    ///
    /// # Errors
    /// The storage fails.
    pub async fn read(
        self,
        archive: &Archive,
        cluster_id: &str,
        from_ms: i64,
    ) -> Result<Plan, ArchiveError> {
        let (until_ms, mut plan) = (self.until_ms, self);
        let mut objects = archive.log_objects(cluster_id).await?;
        objects
            .retain(|object| object.sent_ms >= from_ms - MARGIN_MS && archive.has_key_of(object));
        let reads = (objects.iter()).map(|of| async move { (of, archive.read_log(of).await) });
        let mut reads = stream::iter(reads).buffered(READ_AHEAD);
        while let Some((object, read)) = reads.next().await {
            match read? {
                Ok(read) => {
                    plan.add(read.head);
                    plan.objects.push(object.clone());
                }
                Err(damage) => plan.damaged.push(damage.to_string()),
            }
            let is_late = until_ms.is_some_and(|until_ms| object.sent_ms - MARGIN_MS > until_ms);
            if is_late && plan.waiting_moments.is_empty() {
                break;
            }
        }
        Ok(plan)
    }

    /// An empty plan. `backup` has the last entries of the backup. No entry is planned that was
    /// applied after `until_ms`.
    pub fn new(backup: &LastEntries, until_ms: Option<i64>) -> Self {
        let history = |(group, last): (&String, &_)| (group.clone(), History::after(*last));
        Plan {
            histories: backup.iter().map(history).collect(),
            until_ms,
            ..Plan::default()
        }
    }

    /// Lets the other groups go on without the entries of `lost` shards, which no node could send.
    #[must_use]
    pub fn not_waiting_for(mut self, lost: &BTreeSet<String>) -> Self {
        self.lost.clone_from(lost);
        self
    }

    /// Ignores all other groups.
    pub(crate) fn only_for(mut self, group: &str) -> Self {
        self.only = Some(group.to_owned());
        self
    }

    /// The time before which the backup and the plan have all acknowledged changes. `backup` has
    /// that time for each of its groups, without the plan. `None` if it has no such group.
    pub fn complete_ms(&self, backup: &BTreeMap<String, i64>) -> Option<i64> {
        let oldest_ms = backup.values().min()?;
        let added = self.histories.iter().filter(|(_, of)| of.first == 0);
        let added = added.filter(|(group, _)| !self.lost.contains(*group));
        let groups = backup
            .iter()
            .chain(added.map(|(group, _)| (group, oldest_ms)));
        let times = groups.map(|(group, backup_ms)| {
            let covering = (self.confirmed_ms.iter()).filter(|(except, _)| !except.contains(group));
            covering.map(|(_, ms)| *ms).fold(*backup_ms, i64::max)
        });
        times.min()
    }

    /// The groups that get entries.
    pub fn groups(&self) -> Vec<String> {
        self.ends.keys().cloned().collect()
    }

    /// The groups whose missing entries keep the plan from reaching later ones. The last seconds
    /// before the loss of a cluster do not count: its nodes send at different times.
    pub fn gaps(&self) -> BTreeSet<&str> {
        let newest = self.waiting_moments.back();
        let waits_since_ms = self.waiting_moments.front().map(|oldest| oldest.at_ms);
        let since_ms = self.reached_ms.or(waits_since_ms).unwrap_or_default();
        let stalled = newest.filter(|newest| newest.at_ms - since_ms > MARGIN_MS);
        let stalled = stalled.into_iter().flat_map(|moment| self.missing(moment));
        let broken = self.waiting_parts.iter().map(|part| part.group.as_str());
        let is_short = self.until_ms.is_none() || self.reached_ms.is_none() || newest.is_some();
        stalled
            .chain(broken.filter(|group| is_short && !self.lost.contains(*group)))
            .collect()
    }

    fn add(&mut self, mut head: Head) {
        if let Some(only) = &self.only {
            head.parts.retain(|part| part.group == *only);
            for moment in &mut head.moments {
                moment.last_entries.retain(|group, _| group == only);
            }
        }
        self.data_version = self.data_version.max(head.data_version);
        for part in head.parts {
            self.add_part(part);
        }
        let until_ms = self.until_ms.unwrap_or(i64::MAX);
        let moments = head.moments.into_iter();
        (self.waiting_moments).extend(moments.filter(|moment| moment.at_ms <= until_ms));
        for moment in std::mem::take(&mut self.waiting_moments) {
            if self.missing(&moment).next().is_none() {
                self.reach(moment);
            } else {
                self.waiting_moments.push_back(moment);
            }
        }
        // Such a moment waits for the last entries of a removed shard, which no node sends.
        let outdated_ms = self.reached_ms.map(|reached_ms| reached_ms - MARGIN_MS);
        (self.waiting_moments).retain(|moment| Some(moment.at_ms) > outdated_ms);
        let surplus = self.waiting_moments.len().saturating_sub(WAITING_MAX);
        self.waiting_moments.drain(..surplus);
    }

    fn add_part(&mut self, part: EntryRange) {
        let group = part.group.clone();
        let history = self.histories.entry(group.clone()).or_default();
        let mut added = history.add(&part);
        if added == Added::NotYet {
            self.waiting_parts.push(part);
            return;
        }
        // Parts that have overtaken this one may follow it.
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            self.waiting_parts.retain(|waiting| {
                let result = (waiting.group == group).then(|| history.add(waiting));
                let result = result.filter(|result| *result != Added::NotYet);
                has_grown |= result.is_some();
                if result == Some(Added::Replacing) {
                    added = Added::Replacing;
                }
                result.is_none()
            });
        }
        if added == Added::Replacing {
            // The moments so far may have replaced entries.
            self.ends.clear();
            self.confirmed_ms.clear();
            self.reached_ms = None;
        }
    }

    fn has(&self, group: &str, entry: EntryId) -> bool {
        self.histories
            .get(group)
            .is_some_and(|history| history.has(entry))
    }

    /// The groups of which the copy lacks entries for `moment`.
    fn missing<'a>(&'a self, moment: &'a ConsistentPoint) -> impl Iterator<Item = &'a str> {
        let lacking = moment
            .last_entries
            .iter()
            .filter(|(group, last)| !self.has(group, **last) && !self.lost.contains(*group));
        lacking.map(|(group, _)| group.as_str())
    }

    /// Adds a moment of which all entries are there. The later entry of two moments in each group
    /// fits, too: each entry that it depends on is in one of them.
    fn reach(&mut self, moment: ConsistentPoint) {
        if let Some(confirmed) = moment.confirmed {
            let latest_ms = self.confirmed_ms.entry(confirmed.except).or_default();
            *latest_ms = confirmed.before_ms.max(*latest_ms);
        }
        for (group, last) in moment.last_entries {
            let first = self.histories.get(&group).map_or(0, |of| of.first);
            let end = self.ends.get(&group).copied();
            if last.index >= first && Some(last.index) > end && self.has(&group, last) {
                self.ends.insert(group, last.index);
                self.reached_ms = self.reached_ms.max(Some(moment.at_ms));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::history::tests::{id, part};
    use crate::log::object::ConfirmedTime;

    fn entries(last: &[(&str, u64)]) -> LastEntries {
        let last = last.iter();
        last.map(|(group, index)| ((*group).to_owned(), id(1, *index)))
            .collect()
    }

    /// An object with entries of one group, and one moment at `at_s`.
    fn object(group: &str, range: (u64, u64), at_s: i64, last: &[(&str, u64)]) -> Head {
        Head {
            cluster_id: "a".to_owned(),
            data_version: 6,
            moments: vec![ConsistentPoint {
                at_ms: at_s * 1000,
                last_entries: entries(last),
                confirmed: None,
            }],
            parts: vec![part(group, range, &[(1, range.0.saturating_sub(1))])],
        }
    }

    fn after_backup(until_s: Option<i64>) -> Plan {
        let backup = entries(&[("hel", 10), ("osl", 10)]);
        Plan::new(&backup, until_s.map(|until_s| until_s * 1000))
    }

    fn ends(plan: &Plan) -> Vec<(&str, u64)> {
        let ends = plan.ends.iter();
        ends.map(|(group, end)| (group.as_str(), *end)).collect()
    }

    #[test]
    fn no_shard_gets_ahead_of_the_entries_that_another_one_had_then() {
        let mut plan = after_backup(None);
        plan.add(object("hel", (11, 20), 1, &[("hel", 20), ("osl", 15)]));
        assert_eq!((ends(&plan), plan.reached_ms), (vec![], None));
        plan.add(object("osl", (11, 18), 2, &[("hel", 25), ("osl", 18)]));
        assert_eq!(ends(&plan), [("hel", 20), ("osl", 15)]);
        assert!(plan.gaps().is_empty());
        // The replica of this node was behind.
        plan.add(object("hel", (21, 26), 3, &[("hel", 26), ("osl", 17)]));
        assert_eq!(ends(&plan), [("hel", 26), ("osl", 18)]);
        assert_eq!(plan.reached_ms, Some(3000));
    }

    #[test]
    fn the_data_are_complete_only_as_far_as_all_leaders_have_confirmed() {
        let backup = [("hel".to_owned(), 500), ("osl".to_owned(), 500)].into();
        let mut plan = after_backup(None);
        plan.add(object("hel", (11, 11), 1, &[("hel", 11)]));
        assert_eq!(plan.complete_ms(&backup), Some(500));
        for (before_ms, except, expected_ms) in [
            (1500, None, 1500),
            (2500, Some("osl"), 1500),
            (3500, Some("hel"), 2500),
        ] {
            let mut head = object("hel", (12, 12), 4, &[("hel", 12)]);
            let except = except.map(str::to_owned).into_iter().collect();
            head.moments[0].confirmed = Some(ConfirmedTime { before_ms, except });
            plan.add(head);
            assert_eq!(plan.complete_ms(&backup), Some(expected_ms));
        }
    }

    #[test]
    fn a_lost_or_ignored_shard_does_not_hold_up_the_other_ones() {
        let lost = after_backup(None).not_waiting_for(&["osl".to_owned()].into());
        for mut plan in [lost, after_backup(None).only_for("hel")] {
            plan.add(object("hel", (11, 20), 1, &[("hel", 20), ("osl", 15)]));
            assert_eq!(ends(&plan), [("hel", 20)]);
        }
    }

    #[test]
    fn a_gap_ends_the_plan_until_a_late_object_closes_it() {
        let mut plan = after_backup(None);
        plan.add(object("hel", (31, 40), 3, &[("hel", 40)]));
        plan.add(object("hel", (21, 30), 2, &[("hel", 30)]));
        assert_eq!(
            (ends(&plan), Vec::from_iter(plan.gaps())),
            (vec![], vec!["hel"])
        );
        plan.add(object("hel", (11, 20), 1, &[("hel", 20)]));
        assert_eq!(ends(&plan), [("hel", 40)]);
        assert!(plan.gaps().is_empty());
    }

    #[test]
    fn a_shard_whose_leader_sends_nothing_is_named() {
        let mut plan = after_backup(None);
        plan.add(object("hel", (11, 20), 1, &[("hel", 20), ("osl", 10)]));
        plan.add(object("hel", (21, 30), 100, &[("hel", 30), ("osl", 11)]));
        assert_eq!(ends(&plan), [("hel", 20)]);
        assert_eq!(Vec::from_iter(plan.gaps()), ["osl"]);
    }

    #[test]
    fn a_new_shard_begins_with_its_first_entry_and_later_moments_are_left_out() {
        let mut plan = after_backup(Some(5));
        plan.add(object("tku", (0, 4), 5, &[("hel", 10), ("tku", 4)]));
        plan.add(object("tku", (5, 9), 6, &[("hel", 10), ("tku", 9)]));
        assert_eq!(
            (ends(&plan), plan.reached_ms),
            (vec![("tku", 4)], Some(5000))
        );
    }
}
