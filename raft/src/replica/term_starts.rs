//! Which leader wrote each applied entry of a group.
//!
//! `apply ─► **term starts** ─► check of each leader`. Every leader has all applied entries (Raft
//! §5.4), and two logs are equal up to an index at which both have an entry of the same leader
//! (§5.3). So a leader without an applied entry runs on an older copy of its disk, and so do its
//! voters. The log cannot show this: it is purged, and a snapshot replaces it.

use std::io;

use meridian_proto::raft::v1;
use openraft::impls::leader_id_adv::LeaderId;

use crate::codec::{self, Id};
use crate::database::Family;
use crate::database::keys::term_starts_key;
use crate::storage::Storage;

/// Maximum of leaders in the list. The oldest ones are forgotten.
const LEADERS_MAX: usize = 1000;
/// Maximum of leaders in a message to another node.
const SENT_LEADERS_MAX: usize = 64;

/// Two replicas of a group that have both applied entries that the other one lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fork {
    /// The number of entries that only this node has.
    pub own: u64,
    /// The number of entries that only the other node has.
    pub other: u64,
}

/// The first applied entry of each leader, and the last applied entry.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct TermStarts {
    starts: Vec<Id>,
    applied: Option<Id>,
}

impl TermStarts {
    /// Reads the list of `group`, whose last applied entry is `applied`.
    pub(crate) fn read(storage: &Storage, group: &str, applied: Option<Id>) -> io::Result<Self> {
        let column = storage.inner.column(Family::State);
        let row = storage.inner.db.get_cf(&column, term_starts_key(group));
        let row = row.map_err(io::Error::other)?;
        Ok(Self::from_bytes(&row.unwrap_or_default(), applied))
    }

    /// Decodes a list that was stored with the state after entry `applied`.
    pub(crate) fn from_bytes(bytes: &[u8], applied: Option<Id>) -> Self {
        let (rows, _) = bytes.as_chunks::<8>();
        let numbers: Vec<u64> = rows.iter().map(|row| u64::from_be_bytes(*row)).collect();
        let (rows, _) = numbers.as_chunks::<3>();
        let start = |[term, node, index]: &[u64; 3]| {
            codec::id_from_disk(&v1::LogId {
                term: *term,
                node: *node,
                index: *index,
            })
        };
        let mut starts: Vec<Id> = rows.iter().map(start).collect();
        // Release 0.1 does not continue the list. Nothing is known of the entries before
        // the last one then.
        if starts.last().map(leader_of) != applied.as_ref().map(leader_of) {
            starts = applied.into_iter().collect();
        }
        TermStarts { starts, applied }
    }

    /// Encodes the list. The last applied entry is stored separately.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let starts = self.starts.iter().map(codec::id_to_disk);
        let numbers = starts.flat_map(|start| [start.term, start.node, start.index]);
        numbers.flat_map(u64::to_be_bytes).collect()
    }

    /// The latest leaders, for another node.
    pub(crate) fn to_wire(&self) -> v1::History {
        let latest = &self.starts[self.starts.len().saturating_sub(SENT_LEADERS_MAX)..];
        v1::History {
            starts: latest.iter().map(codec::id_to_disk).collect(),
            applied: self.applied.as_ref().map(codec::id_to_disk),
        }
    }

    pub(crate) fn from_wire(history: &v1::History) -> Self {
        let starts = history.starts.iter().rev().take(LEADERS_MAX).rev();
        TermStarts {
            starts: starts.map(codec::id_from_disk).collect(),
            applied: history.applied.as_ref().map(codec::id_from_disk),
        }
    }

    /// Adds the next applied entry. Returns whether the list has changed.
    pub(crate) fn add(&mut self, id: Id) -> bool {
        self.applied = Some(id);
        if self.starts.last().map(leader_of) == Some(leader_of(&id)) {
            return false;
        }
        if self.starts.len() == LEADERS_MAX {
            self.starts.remove(0);
        }
        self.starts.push(id);
        true
    }

    /// The applied entries from `index` on, as far as their leaders are known.
    pub(crate) fn spans_from(&self, index: u64) -> Vec<v1::section_gap::Span> {
        let ends = self.starts.iter().skip(1).map(|next| next.index() - 1);
        let ends = ends.chain(self.applied.map(|last| last.index()));
        let spans = self.starts.iter().map(codec::id_to_disk).zip(ends);
        let spans = spans.map(|(start, last_index)| v1::section_gap::Span {
            term: start.term,
            node: start.node,
            first_index: start.index.max(index),
            last_index,
        });
        spans.filter(|span| span.last_index >= index).collect()
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Option<Id> {
        self.applied
    }

    /// Whether a log with the committed or sent entry `other` cannot have all applied entries.
    pub(crate) fn contradict(&self, other: &Id) -> bool {
        let Some(applied) = &self.applied else {
            return false;
        };
        // Later entries are of the same leader or of later ones.
        if other.index() > applied.index() {
            return leader_of(other) < leader_of(applied);
        }
        let later = (self.starts).partition_point(|start| start.index() <= other.index());
        let start = later.checked_sub(1).map(|at| &self.starts[at]);
        start.is_some_and(|start| leader_of(start) != leader_of(other))
    }

    /// Compares the applied entries with those of another replica. `None` if one replica has all
    /// entries of the other one. If they parted before both lists begin, the numbers are too low.
    pub(crate) fn fork(&self, other: &TermStarts) -> Option<Fork> {
        let (own_last, other_last) = (self.applied?, other.applied?);
        let known_from = self.starts.first()?.index();
        let known_from = known_from.max(other.starts.first()?.index());
        let shared = self.starts.iter().enumerate().filter_map(|(own_at, own)| {
            let mut starts = other.starts.iter();
            let other_at = starts.position(|start| leader_of(start) == leader_of(own))?;
            Some((own_at, other_at))
        });
        let mut is_forked = self.contradict(&other_last) || other.contradict(&own_last);
        let mut last_common = known_from.saturating_sub(1);
        for (own_at, other_at) in shared {
            // Both sides may have elected the same node in the same term, at different entries. The
            // first entry of a list need not be the first one of its leader.
            if own_at > 0 && other_at > 0 && self.starts[own_at] != other.starts[other_at] {
                is_forked = true;
                break;
            }
            last_common = self.end_of(own_at).min(other.end_of(other_at));
        }
        is_forked.then(|| Fork {
            own: own_last.index().saturating_sub(last_common).max(1),
            other: other_last.index().saturating_sub(last_common).max(1),
        })
    }

    /// The index of the last applied entry of the leader at place `at` of the list.
    fn end_of(&self, at: usize) -> u64 {
        match self.starts.get(at + 1) {
            Some(next) => next.index().saturating_sub(1),
            None => self.applied.map_or(0, |applied| applied.index()),
        }
    }
}

fn leader_of(entry: &Id) -> LeaderId<u64, u64> {
    *entry.committed_leader_id()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, node: u64, index: u64) -> Id {
        codec::id_from_disk(&v1::LogId { term, node, index })
    }

    /// Entries 1 to 9 of node 1, 10 to 19 of node 2, and 20 to 25 of node 1 again.
    fn history() -> TermStarts {
        let mut history = TermStarts::default();
        let leader = |index| match index {
            ..10 => (1, 1),
            10..20 => (3, 2),
            _ => (4, 1),
        };
        for index in 1..=25 {
            let (term, node) = leader(index);
            let is_new = history.add(entry(term, node, index));
            assert_eq!(is_new, matches!(index, 1 | 10 | 20), "{index}");
        }
        history
    }

    #[test]
    fn a_log_is_older_if_it_lacks_an_applied_entry() {
        let history = history();
        for same in [(1, 1, 5), (3, 2, 10), (3, 2, 19), (4, 1, 25)] {
            assert!(!history.contradict(&entry(same.0, same.1, same.2)));
        }
        for later in [(4, 1, 26), (7, 3, 26), (7, 3, 900)] {
            assert!(!history.contradict(&entry(later.0, later.1, later.2)));
        }
        // Nodes that had less have elected a leader, in the terms before and after.
        for other in [(2, 3, 8), (5, 3, 10), (5, 3, 25), (3, 2, 20), (3, 2, 26)] {
            assert!(history.contradict(&entry(other.0, other.1, other.2)));
        }
        assert!(!TermStarts::default().contradict(&entry(1, 1, 1)));
    }

    /// The history with these first entries of leaders, up to the entry with the index `last`.
    fn of(starts: &[(u64, u64, u64)], last: u64) -> TermStarts {
        let mut history = TermStarts::default();
        for (term, node, index) in starts {
            history.add(entry(*term, *node, *index));
            history.applied = Some(entry(*term, *node, last));
        }
        TermStarts::from_wire(&history.to_wire())
    }

    #[test]
    fn a_fork_counts_the_entries_behind_the_last_common_one() {
        let table = [
            (of(&[], 0), None),
            (of(&[(1, 1, 1), (3, 2, 10)], 12), None),
            (
                of(&[(1, 1, 1), (3, 2, 10), (4, 1, 20), (5, 3, 30)], 40),
                None,
            ),
            // Lists that begin in the middle of a term, or behind the other one.
            (of(&[(3, 2, 15), (4, 1, 20)], 90), None),
            (of(&[(9, 2, 70)], 90), None),
            (of(&[(1, 1, 1), (2, 3, 6)], 8), Some((20, 3))),
            (of(&[(1, 1, 1), (3, 2, 10), (7, 3, 16)], 99), Some((10, 84))),
            // The same node was elected in the same term on both sides.
            (of(&[(1, 1, 1), (3, 2, 10), (4, 1, 13)], 23), Some((13, 11))),
        ];
        for (other, expected) in table {
            let counts = |fork: Fork| (fork.own, fork.other);
            assert_eq!(history().fork(&other).map(counts), expected, "{other:?}");
            let mirrored = expected.map(|(own, other)| (other, own));
            assert_eq!(other.fork(&history()).map(counts), mirrored, "{other:?}");
        }
    }

    #[test]
    fn a_stored_list_counts_if_it_was_continued() {
        let history = history();
        let stored = history.to_bytes();
        assert_eq!(TermStarts::from_bytes(&stored, history.applied()), history);
        // Release 0.1 has applied entries of another leader since.
        let later = Some(entry(9, 3, 60));
        let known = TermStarts::from_bytes(&stored, later);
        assert_eq!(known, TermStarts::from_bytes(&[], later));
        assert!(!known.contradict(&entry(8, 2, 59)), "it may have been so");
        assert!(known.contradict(&entry(8, 2, 60)));
    }

    #[test]
    fn the_oldest_leaders_are_forgotten() {
        let mut history = TermStarts::default();
        for term in 1..=LEADERS_MAX as u64 + 1 {
            history.add(entry(term, 1, term * 10));
        }
        assert_eq!(history.starts.len(), LEADERS_MAX);
        assert!(!history.contradict(&entry(5, 5, 15)), "not known any more");
        assert!(history.contradict(&entry(5, 5, 25)));
    }
}
