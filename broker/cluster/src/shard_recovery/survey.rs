//! The replicas of a shard that are left, and the decisions that follow from them. Pure code.

use std::collections::BTreeMap;

use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::generation_of;

/// Events that a lost leader may have given to sinks and clients before any other node heard of
/// them. A leader reports the end of its log each second.
const UNREPORTED_EVENTS_MAX: u64 = 65_536;
/// The events that may have followed a backup if no node remembers the shard.
const FORGOTTEN_EVENTS_MAX: u64 = 10_000_000_000;

/// The answers of all nodes about one shard.
#[derive(Debug)]
pub struct ReplicaSurvey {
    /// The generation in the meta group.
    recorded: u64,
    offers: BTreeMap<NodeId, v1::ReplicaOffer>,
    /// The members that no node reaches.
    pub absent: Vec<NodeId>,
}

impl ReplicaSurvey {
    pub(super) fn after(recorded: u64) -> Self {
        ReplicaSurvey {
            recorded,
            offers: BTreeMap::new(),
            absent: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, node: NodeId, offer: Option<v1::ReplicaOffer>) {
        self.absent.extend(offer.is_none().then_some(node));
        self.offers.extend(offer.map(|offer| (node, offer)));
    }

    /// The replica with the newest log (Raft §5.4.1), and of these the one with the most history.
    #[must_use]
    pub fn best(&self) -> Option<(NodeId, &v1::OfferedReplica)> {
        let offers = self.offers.iter();
        let replicas = offers.filter_map(|(node, offer)| Some((*node, offer.replica.as_ref()?)));
        let usable = replicas.filter(|(_, replica)| !replica.misses_move);
        usable.max_by_key(|(node, replica)| {
            let days = std::cmp::Reverse(replica.lacking_days);
            let votes = replica.voters.contains(&node.0);
            (replica.last_term, replica.last_index, days, votes)
        })
    }

    /// Whether the shard has a leader, or can elect one.
    pub(super) fn has_majority(&self) -> bool {
        let can_elect = self.best().is_some_and(|(_, best)| {
            let answers = |voter: &&u64| self.offers.contains_key(&NodeId(**voter));
            let answering = best.voters.iter().filter(answers).count();
            // During a change, each of two sets of voters needs a majority.
            let needed = match best.joint {
                true => best.voters.len(),
                false => best.voters.len() / 2 + 1,
            };
            generation_of(best.last_term) >= self.recorded && answering >= needed
        });
        can_elect || self.offers.values().any(|offer| offer.has_leader)
    }

    /// The generation that a recovery would begin.
    pub(super) fn next_generation(&self) -> u64 {
        let heard = self.offers.values().map(|offer| generation_of(offer.term));
        heard.fold(self.recorded, u64::max) + 1
    }

    /// The highest end of the event log that any node has heard of.
    #[must_use]
    pub fn events_end(&self) -> u64 {
        let ends = self.offers.values().map(|offer| offer.events_end);
        ends.max().unwrap_or(0)
    }

    /// An offset behind all lost events. `backup_end`: the end of the event log in the backup, if
    /// the shard continues from there.
    pub(super) fn first_unused_offset(&self, backup_end: Option<u64>) -> u64 {
        let is_remembered = self.offers.values().any(|offer| offer.has_report);
        let margin = match backup_end {
            Some(_) if !is_remembered => FORGOTTEN_EVENTS_MAX,
            _ => UNREPORTED_EVENTS_MAX,
        };
        self.events_end().max(backup_end.unwrap_or(0)) + margin
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes 1 to 3 vote. Each log is a node, and the term and the index of its last entry.
    fn survey(recorded: u64, logs: &[(u64, u64, u64)]) -> ReplicaSurvey {
        let mut survey = ReplicaSurvey::after(recorded);
        for (node, last_term, last_index) in logs.iter().copied() {
            let replica = v1::OfferedReplica {
                last_term,
                last_index,
                voters: vec![1, 2, 3],
                ..Default::default()
            };
            let offer = v1::ReplicaOffer {
                replica: Some(replica),
                ..Default::default()
            };
            survey.add(NodeId(node), Some(offer));
        }
        survey
    }

    #[test]
    fn the_newest_log_is_the_best_one_although_another_one_is_longer() {
        let found = survey(0, &[(1, 2, 90), (4, 3, 50), (5, 3, 49)]);
        assert_eq!(found.best().unwrap().0, NodeId(4));
        assert!(!found.has_majority(), "learners do not count");
    }

    #[test]
    fn voters_that_an_interrupted_recovery_has_retired_are_no_majority() {
        let logs = [(1, 2, 90), (2, 2, 90)];
        assert!(survey(0, &logs).has_majority());
        assert!(!survey(1, &logs).has_majority());
        assert_eq!(survey(1, &logs).next_generation(), 2);
    }

    #[test]
    fn offsets_leave_a_wide_gap_only_behind_a_backup_of_a_shard_that_no_node_remembers() {
        let mut found = survey(0, &[]);
        assert_eq!(found.first_unused_offset(Some(7)), 7 + FORGOTTEN_EVENTS_MAX);
        let offer = v1::ReplicaOffer {
            events_end: 9,
            has_report: true,
            ..Default::default()
        };
        found.add(NodeId(4), Some(offer));
        assert_eq!(
            found.first_unused_offset(Some(7)),
            9 + UNREPORTED_EVENTS_MAX
        );
    }
}
