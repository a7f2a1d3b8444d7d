//! Notices a shard whose entries no node sends: its leader has no `[backup]` in its configuration,
//! or it has never had a leader. No node of that shard can report it, so the leader of the meta
//! group does.
//!
//! This is a step of the sender, and no `Duty`: it compares values that the sender has already, and
//! changes nothing in the cluster. So no majority has to confirm the lead.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_shard::META_GROUP;

use super::object::ConsistentPoint;
use crate::entry_id::LastEntries;
use crate::records::{LastBackup, LogCopyProgress};

/// Rounds of the senders after which an entry must be noted as sent.
const ROUNDS_MAX: u32 = 24;
/// The same time at least.
const WAIT_TIMEOUT_MIN: Duration = Duration::from_secs(60);
/// Code of the problem.
const STALLED: &str = "backup_log_stalled";

/// See the module.
pub(super) struct Watch {
    wait: Duration,
    /// Entries of shards that were applied at this time, and are not noted as sent.
    awaited: Option<(Instant, LastEntries)>,
    /// The new shards that have no entry yet, and since when. No moment is found meanwhile.
    unopened: BTreeMap<String, Instant>,
}

impl Watch {
    /// `every` is the time from one round of a sender to the next one.
    pub(super) fn new(every: Duration) -> Self {
        Watch {
            wait: WAIT_TIMEOUT_MIN.max(every * ROUNDS_MAX),
            awaited: None,
            unopened: BTreeMap::new(),
        }
    }

    /// Reports the shards that are late. `now` is the last moment of this node.
    pub(super) fn check(
        &mut self,
        node: &Node,
        (backup, noted): (&LastBackup, &LogCopyProgress),
        now: Option<&ConsistentPoint>,
    ) {
        let leads = node.cluster.meta.group().is_leader();
        let now = now.filter(|_| leads);
        let is_known = |name: &String| {
            let has_entry = now.is_some_and(|now| now.last_entries.contains_key(name));
            has_entry || noted.uncopied.contains_key(name) || backup.missing.contains(name)
        };
        let meta = node.cluster.meta.lock();
        let names = meta.regions().map(|region| &region.name);
        let unopened = Vec::from_iter(names.filter(|name| leads && !is_known(name)).cloned());
        drop(meta);
        let mut late = self.late(noted, now, runtime::now());
        late.extend(self.long_unopened(unopened, runtime::now()));
        if late.is_empty() {
            node.cluster.problems.resolve(STALLED, "");
            return;
        }
        let reason = format!(
            "the log of {} is not being sent to the backups, so a restoration would lack the newer \
             data of all shards",
            late.join(", ")
        );
        let next_step = "start the voters of the shard, and give all nodes the same release and \
                         the same [backup]; `meridian backup schedule` on the leader of the shard \
                         shows its error";
        (node.cluster.problems).report(STALLED, "", reason, next_step.to_owned());
    }

    /// Returns those of the shards `unopened` that have been so for too long.
    fn long_unopened(&mut self, unopened: Vec<String>, at: Instant) -> Vec<String> {
        self.unopened.retain(|name, _| unopened.contains(name));
        let is_late = |name: &String| {
            let since = *self.unopened.entry(name.clone()).or_insert(at);
            at - since > self.wait
        };
        unopened.into_iter().filter(is_late).collect()
    }

    fn late(
        &mut self,
        noted: &LogCopyProgress,
        now: Option<&ConsistentPoint>,
        at: Instant,
    ) -> Vec<String> {
        let Some(now) = now else {
            self.awaited = None;
            return Vec::new();
        };
        let begin = || (at, now.last_entries.clone());
        let (since, mut entries) = self.awaited.take().unwrap_or_else(begin);
        entries.retain(|group, last| {
            let is_shard = group != META_GROUP && now.last_entries.contains_key(group);
            is_shard && noted.first_uncopied(group) <= last.index
        });
        let is_late = at - since > self.wait;
        let late = entries.keys().filter(|_| is_late).cloned().collect();
        self.awaited = (!entries.is_empty()).then_some((since, entries));
        late
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::history::tests::id;

    #[test]
    fn a_shard_is_late_until_its_entries_are_noted_as_sent() {
        let groups = [META_GROUP, "hel", "osl"].map(|group| (group.to_owned(), id(1, 9)));
        let now = ConsistentPoint {
            at_ms: 0,
            confirmed: None,
            last_entries: groups.into(),
        };
        let (mut watch, begun) = (Watch::new(Duration::from_secs(5)), runtime::now());
        let mut noted = LogCopyProgress::default();
        let mut late = |noted: &LogCopyProgress, seconds| {
            watch.late(noted, Some(&now), begun + Duration::from_secs(seconds))
        };
        assert!(late(&noted, 0).is_empty() && late(&noted, 100).is_empty());
        noted.uncopied.insert("hel".to_owned(), 10);
        assert_eq!(late(&noted, 121), ["osl"]);
        noted.uncopied.insert("osl".to_owned(), 10);
        assert!(late(&noted, 122).is_empty());
    }

    #[test]
    fn a_new_shard_is_late_until_it_has_an_entry() {
        let (mut watch, begun) = (Watch::new(Duration::from_secs(5)), runtime::now());
        let mut late = |unopened: &[&str], seconds| {
            let unopened = unopened.iter().map(|name| (*name).to_owned()).collect();
            watch.long_unopened(unopened, begun + Duration::from_secs(seconds))
        };
        assert!(late(&["hel"], 0).is_empty() && late(&["hel", "osl"], 100).is_empty());
        assert_eq!(late(&["hel", "osl"], 121), ["hel"]);
        assert!(late(&[], 122).is_empty() && late(&["hel"], 123).is_empty());
    }
}
