//! The first election after a start waits for the voter with the newest log.
//!
//! `start ─► **last entries of the other voters** ─► elections`. Raft assumes that disks forget
//! nothing. If most voters run on older copies of their disks, they could elect one of themselves,
//! although another voter still has all acknowledged entries. So after its start, a voter takes
//! part in elections only when it knows the newest log, and votes for no older one. A leader that
//! is already there ends the wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::network::RPCOption;
use openraft::network::v2::RaftNetworkV2 as _;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;

use crate::codec::{Id, Types};
use crate::replica::network::MemberClient;
use crate::runtime::{self, Instant};
use crate::transport::Transport;

/// A voter that has not been heard counts as down after this time.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(4);
/// A voter that was heard counts as down after this silence. Connected nodes send something every
/// second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a voter that is up. It may still open the group, or be unable to lead.
const VOTER_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of a question to a voter.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause before a voter is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the end of the wait is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The wait of this node for the first election of one group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FirstElection {
    transport: Transport,
    /// `None` after the wait.
    waiting: Arc<Mutex<Option<ElectionWait>>>,
}

struct ElectionWait {
    since: Instant,
    /// The last entry of this node.
    own: Option<Id>,
    others: BTreeSet<u64>,
    /// The last entry of each other voter that has told it.
    last_logs: BTreeMap<u64, Option<Id>>,
}

impl ElectionWait {
    /// Whether each other voter has told its last entry, or is down.
    fn has_all_answers(&self, waited: Duration, is_up: impl Fn(u64) -> bool) -> bool {
        let is_known = |node| {
            self.last_logs.contains_key(node) || waited > FIRST_CONTACT_TIMEOUT && !is_up(*node)
        };
        self.others.iter().all(is_known)
    }

    /// The newest last entry of the other voters that are up.
    fn newest(&self, is_up: impl Fn(u64) -> bool) -> Option<Id> {
        let of_running = self.last_logs.iter().filter(|(node, _)| is_up(**node));
        of_running.filter_map(|(_, last)| *last).max()
    }
}

impl FirstElection {
    /// Begins the wait for `others`, the other voters. There is none without other voters.
    pub(crate) fn new(transport: Transport, own: Option<Id>, others: BTreeSet<u64>) -> Self {
        let waiting = (!others.is_empty()).then(|| ElectionWait {
            since: Instant::now(),
            own,
            others,
            last_logs: BTreeMap::new(),
        });
        FirstElection {
            transport,
            waiting: Arc::new(Mutex::new(waiting)),
        }
    }

    /// Whether this node may vote for a candidate with the last entry `last`.
    pub(crate) fn permits(&self, last: Option<Id>) -> bool {
        let waiting = self.waiting.lock();
        waiting.as_ref().is_none_or(|waiting| {
            let is_up = |node| self.transport.has_received_from(node, SILENCE_TIMEOUT);
            waiting.has_all_answers(waiting.since.elapsed(), is_up) && last >= waiting.newest(is_up)
        })
    }

    /// Notes the last entry of another voter, from its answer or from its own question.
    pub(crate) fn record_answer(&self, node: u64, last: Option<Id>) {
        if let Some(waiting) = &mut *self.waiting.lock()
            && waiting.others.contains(&node)
        {
            waiting.last_logs.insert(node, last);
        }
    }

    /// Ends the wait.
    pub(crate) fn end(&self) {
        *self.waiting.lock() = None;
    }

    /// Asks the other voters, as `question` from a candidate, until the wait is over.
    pub(crate) async fn wait(
        &self,
        group: &str,
        members: Vec<MemberClient>,
        question: &VoteRequest<Types>,
    ) {
        let requests = members.into_iter().map(|member| self.ask(member, question));
        let is_over = async {
            while !self.is_over(group) {
                runtime::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = is_over => {}
            _ = futures::future::join_all(requests) => {}
        }
        self.end();
    }

    async fn ask(&self, mut member: MemberClient, question: &VoteRequest<Types>) {
        loop {
            // Without an answer, the voter is down, or has not opened the group yet.
            let option = RPCOption::new(ANSWER_TIMEOUT);
            if let Ok(answer) = member.pre_vote(question.clone(), option).await {
                self.record_answer(member.target(), answer.last_log_id);
            } else if member.is_forked() {
                // This node would refuse that voter as its leader, however new its log is.
                self.record_answer(member.target(), None);
            }
            runtime::sleep(ASK_INTERVAL).await;
        }
    }

    fn is_over(&self, group: &str) -> bool {
        let waiting = self.waiting.lock();
        let Some(waiting) = &*waiting else {
            return true;
        };
        let waited = waiting.since.elapsed();
        let is_up = |node| self.transport.has_received_from(node, SILENCE_TIMEOUT);
        if waiting.has_all_answers(waited, is_up) && waiting.own >= waiting.newest(is_up) {
            return true;
        }
        if waited > VOTER_TIMEOUT {
            tracing::warn!(
                group,
                "No voter with the newest log was elected in time: this node takes part in elections without it"
            );
        }
        waited > VOTER_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::raft::v1;

    use super::*;
    use crate::codec;

    fn entry(index: u64) -> Option<Id> {
        let (term, node) = (1, 1);
        Some(codec::id_from_disk(&v1::LogId { term, node, index }))
    }

    #[test]
    fn a_voter_votes_for_the_newest_log_of_those_that_are_up() {
        let mut waiting = ElectionWait {
            since: Instant::now(),
            own: entry(5),
            others: BTreeSet::from([2, 3]),
            last_logs: BTreeMap::from([(2, entry(5))]),
        };
        let soon = Duration::from_secs(1);
        assert!(
            !waiting.has_all_answers(soon, |_| true),
            "node 3 may be newer"
        );
        assert!(!waiting.has_all_answers(soon, |node| node == 2));
        assert!(waiting.has_all_answers(FIRST_CONTACT_TIMEOUT * 2, |node| node == 2));
        assert!(!waiting.has_all_answers(FIRST_CONTACT_TIMEOUT * 2, |_| true));
        waiting.last_logs.insert(3, entry(9));
        assert!(waiting.has_all_answers(soon, |_| true));
        assert_eq!(waiting.newest(|_| true), entry(9));
        assert_eq!(waiting.newest(|node| node == 2), entry(5));
    }
}
