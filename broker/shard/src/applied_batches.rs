//! The commands of each node that have been applied, so that a batch that was sent twice is applied
//! once.
//!
//! A node numbers its commands for a shard without gaps. It resends a batch to the current leader
//! until it sees the batch applied. Commands that were applied before are skipped. A batch that
//! overtook an earlier one on another connection would leave a gap: it is not applied, and its node
//! sends it again after the earlier one.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::log;
use crate::node_run::NodeRun;

/// The number of the next command of each node.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct AppliedBatches(BTreeMap<u64, log::Origin>);

impl AppliedBatches {
    pub(crate) fn restore(origins: impl IntoIterator<Item = (u64, log::Origin)>) -> Self {
        AppliedBatches(origins.into_iter().collect())
    }

    /// Returns the positions of the commands in `entry` that are to be applied, and counts them as
    /// applied.
    pub(crate) fn admit(&mut self, entry: &log::Entry) -> Range<usize> {
        let all = 0..entry.commands.len();
        if entry.node == 0 {
            return all;
        }
        let known = self.0.entry(entry.node).or_default();
        if entry.boot > known.boot {
            *known = log::Origin {
                boot: entry.boot,
                next: 1,
                ..*known
            };
        }
        if known.may_skip && entry.boot == known.boot && entry.first >= known.next {
            (known.next, known.may_skip) = (entry.first, false);
        }
        if entry.boot < known.boot || entry.first > known.next {
            return 0..0;
        }
        let skip = usize::try_from(known.next - entry.first).unwrap_or(usize::MAX);
        if skip >= all.end {
            return 0..0;
        }
        known.next = entry.first + all.end as u64;
        skip..all.end
    }

    /// Number of the next command from this run of a node.
    pub(crate) fn next(&self, run: NodeRun) -> u64 {
        self.0
            .get(&run.node.0)
            .filter(|origin| origin.boot == run.boot)
            .map_or(1, |origin| origin.next)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (u64, log::Origin)> {
        self.0.iter().map(|(node, origin)| (*node, *origin))
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::NodeId;

    use super::*;

    fn run(boot: u64) -> NodeRun {
        NodeRun {
            node: NodeId(7),
            boot,
        }
    }

    fn entry(boot: u64, first: u64, count: usize) -> log::Entry {
        log::Entry {
            commands: vec![log::Command::default(); count],
            node: 7,
            boot,
            first,
            ..Default::default()
        }
    }

    #[test]
    fn a_batch_that_comes_again_is_applied_once() {
        let mut applied = AppliedBatches::default();
        assert_eq!(applied.admit(&entry(1, 1, 3)), 0..3);
        assert_eq!(applied.admit(&entry(1, 1, 3)), 0..0);
        assert_eq!(applied.admit(&entry(1, 2, 4)), 2..4, "2 and 3 were there");
        assert_eq!(applied.next(run(1)), 6);
    }

    #[test]
    fn a_batch_that_overtook_another_waits_for_it() {
        let mut applied = AppliedBatches::default();
        assert_eq!(applied.admit(&entry(1, 4, 2)), 0..0);
        assert_eq!(applied.admit(&entry(1, 1, 3)), 0..3);
        assert_eq!(applied.admit(&entry(1, 4, 2)), 0..2);
    }

    #[test]
    fn a_new_run_of_the_node_begins_at_one_and_ends_the_old_one() {
        let mut applied = AppliedBatches::default();
        assert_eq!(applied.admit(&entry(1, 1, 3)), 0..3);
        assert_eq!(applied.admit(&entry(2, 1, 1)), 0..1);
        assert_eq!(applied.admit(&entry(1, 4, 1)), 0..0, "of the run before");
        assert_eq!(applied.next(run(2)), 2);
    }
}
