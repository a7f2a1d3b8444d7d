//! A follower: accepts the entries and snapshots of its leader.

use meridian_raft::ProposeError;

use super::election::CAMPAIGN_MIN;
use super::{Replica, Role};
use crate::raft::log::Entry;
use crate::raft::message::Message;
use crate::raft::out::Out;
use crate::raft::store::Store;
use crate::sim::Nanos;

impl Replica {
    pub(super) fn follow(&mut self, term: u64, out: &mut Out) {
        if term > self.term {
            self.term = term;
            self.voted_for = None;
            self.verified = 0;
        }
        if self.role != Role::Follower || self.leader.is_some() {
            self.leader = None;
        }
        self.role = Role::Follower;
        for reading in self.reading.drain(..) {
            let error = ProposeError::NotLeader { leader: None };
            out.read.push((reading.reader, Err(error)));
        }
    }

    /// Replaces state and log by the leader's state after the entry `last`.
    pub(super) fn restore(&mut self, last: (u64, u64), store: Store, out: &mut Out) {
        *self.store.0.lock() = store.clone();
        self.flushed = (store, last.0);
        self.log.replace(last.0, last.1);
        self.committed = last.0;
        self.applied = last.0;
        out.restores = true;
        let behind = self.waiting.split_off(&(last.0 + 1));
        for (_, (_, waiter)) in std::mem::replace(&mut self.waiting, behind) {
            out.answers.push((waiter, Err(ProposeError::Unknown)));
        }
    }

    /// Accepts a message of a leader, unless its term is old. Returns whether it was accepted.
    pub(super) fn accept_leader(
        &mut self,
        from: u64,
        term: u64,
        random_delay: Nanos,
        out: &mut Out,
    ) -> bool {
        if term < self.term {
            return false;
        }
        if term > self.term || self.role != Role::Follower {
            self.follow(term, out);
        }
        self.leader = Some(from);
        self.leader_message_at = Some(out.now);
        self.campaigns_at = out.after(CAMPAIGN_MIN + random_delay);
        true
    }

    pub(super) fn answer(&self, to: u64, result: Result<u64, u64>, sent: Nanos, out: &mut Out) {
        let term = self.term;
        out.messages
            .push((to, Message::Appended { term, result, sent }));
    }

    pub(super) fn take(
        &mut self,
        before: (u64, u64),
        entries: Vec<Entry>,
        committed: u64,
        out: &mut Out,
    ) -> Result<u64, u64> {
        let is_known = before.0 <= self.log.purged() || self.log.term(before.0) == Some(before.1);
        if !is_known {
            return Err(self.log.last().min(before.0 - 1));
        }
        let last = before.0 + entries.len() as u64;
        let mut is_new = false;
        for (index, entry) in (before.0 + 1..).zip(entries) {
            if index <= self.log.purged() || self.log.term(index) == Some(entry.term) {
                continue;
            }
            if index <= self.log.last() {
                assert!(
                    index > self.committed || self.defect.is_some(),
                    "the model of Raft: what is committed is not cut back"
                );
                self.log.truncate(index);
                for (_, (_, waiter)) in self.waiting.split_off(&index) {
                    out.answers.push((waiter, Err(ProposeError::Unknown)));
                }
            }
            self.log.push(entry);
            is_new = true;
        }
        self.verified = self.verified.max(last);
        let committed = committed.min(last);
        if committed > self.committed {
            self.committed = committed;
            out.applies = true;
        }
        if is_new || self.log.durable() < last {
            out.written = Some(last);
        }
        Ok(self.verified.min(self.log.durable()))
    }
}
