//! The entries of one group that follow a backup without a gap.
//!
//! A cluster whose disks were all set back keeps its identity, and writes other entries under
//! indexes that the copy has already. As in Raft (§5.3), a part counts only if it follows a known
//! entry, and its entries replace those of another leader.

use super::object::EntryRange;
use crate::entry_id::EntryId;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The first entry that the backup lacks.
    pub(super) first: u64,
    /// The first entry that the copy lacks.
    next: u64,
    /// The last entry of the backup, and the first entry of each later leader.
    leaders: Vec<EntryId>,
}

/// The result of [`History::add`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Added {
    /// The history has the entries now.
    Yes,
    /// The same, but they have replaced other entries.
    Replacing,
    /// Entries before them are missing.
    NotYet,
}

/// The leader of the entry `index`, by the first entry of each leader.
fn leader_at(leaders: &[EntryId], index: u64) -> Option<(u64, u64)> {
    let later = leaders.partition_point(|start| start.index <= index);
    Some(leaders.get(later.checked_sub(1)?)?.leader)
}

impl History {
    /// That of a group whose state in the backup ends with `last`.
    pub(super) fn after(last: EntryId) -> Self {
        History {
            first: last.index + 1,
            next: last.index + 1,
            leaders: vec![last],
        }
    }

    /// Whether the backup or the copy has the entry `id`, and all before it.
    pub(super) fn has(&self, id: EntryId) -> bool {
        id.index < self.first
            || id.index < self.next && leader_at(&self.leaders, id.index) == Some(id.leader)
    }

    pub(super) fn add(&mut self, part: &EntryRange) -> Added {
        let from = part.first.max(self.first);
        if part.last < from {
            return Added::Yes;
        }
        let differs = |index| leader_at(&self.leaders, index) != leader_at(&part.leaders, index);
        if from > self.next || from.checked_sub(1).is_some_and(differs) {
            return Added::NotYet;
        }
        // Two logs that differ at one entry differ at all later ones.
        let replaces = from < self.next && differs(part.last.min(self.next - 1));
        if replaces || part.last >= self.next {
            self.leaders.retain(|start| start.index < from);
            let later = part.leaders.iter().filter(|start| start.index >= from);
            self.leaders.extend(later);
            self.next = part.last + 1;
        }
        match replaces {
            true => Added::Replacing,
            false => Added::Yes,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::log) fn id(term: u64, index: u64) -> EntryId {
        let leader = (term, 1);
        EntryId { index, leader }
    }

    /// `leaders` has terms and indexes.
    pub(in crate::log) fn part(
        group: &str,
        (first, last): (u64, u64),
        leaders: &[(u64, u64)],
    ) -> EntryRange {
        let leaders = leaders.iter().map(|(term, index)| id(*term, *index));
        EntryRange {
            group: group.to_owned(),
            first,
            last,
            leaders: leaders.collect(),
        }
    }

    #[test]
    fn a_part_counts_if_it_follows_a_known_entry() {
        let mut history = History::after(id(1, 10));
        let mut add = |range, leaders: &[(u64, u64)]| history.add(&part("hel", range, leaders));
        assert_eq!(add((3, 8), &[(1, 2)]), Added::Yes);
        assert_eq!(add((12, 20), &[(1, 11)]), Added::NotYet);
        assert_eq!(add((9, 15), &[(1, 8)]), Added::Yes);
        // The next leader sends some entries again.
        assert_eq!(add((13, 30), &[(1, 12), (2, 21)]), Added::Yes);
        assert_eq!(add((16, 20), &[(1, 15)]), Added::Yes);
        assert_eq!(add((31, 40), &[(3, 30)]), Added::NotYet);
        assert!(history.has(id(1, 20)) && history.has(id(2, 30)));
        assert!(!history.has(id(1, 21)) && !history.has(id(2, 31)));
    }

    #[test]
    fn entries_after_disks_were_set_back_replace_the_earlier_ones() {
        let mut history = History::default();
        assert_eq!(history.add(&part("hel", (0, 30), &[(1, 0)])), Added::Yes);
        let again = part("hel", (11, 20), &[(1, 10), (2, 15)]);
        assert_eq!(history.add(&again), Added::Replacing);
        assert!(history.has(id(1, 14)) && history.has(id(2, 20)));
        assert!(!history.has(id(1, 15)) && !history.has(id(1, 30)));
    }
}
