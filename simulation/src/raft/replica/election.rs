//! Elections: when a replica campaigns, and which candidate it votes for.

use std::collections::BTreeSet;

use super::{Replica, Role};
use crate::raft::message::{Ballot, Message};
use crate::raft::out::Out;
use crate::sim::{MS, Nanos};

/// Time after a leader's last message in which a node votes for no other node.
const LEASE: Nanos = 900 * MS;
/// Minimum time until a follower campaigns: the lease plus the shortest random wait.
pub(super) const CAMPAIGN_MIN: Nanos = 1400 * MS;

impl Replica {
    /// Whether a lease is in force, during which this node votes for no other node.
    fn is_leased(&self, out: &Out) -> bool {
        let confirmed_at = match self.role {
            Role::Leader => self.quorum_acked(out.now),
            _ => self.leader.and(self.leader_message_at),
        };
        confirmed_at.is_some_and(|confirmed_at| out.since(confirmed_at) < LEASE)
    }

    /// Begins a campaign, with a request for pre-votes.
    pub(super) fn campaign(&mut self, random_delay: Nanos, out: &mut Out) {
        self.role = Role::Canvasser;
        self.leader = None;
        self.votes = BTreeSet::from([self.node]);
        self.campaigns_at = out.after(500 * MS + random_delay);
        self.ask_for_votes(self.term + 1, true, out);
        if self.peers.is_empty() {
            self.term += 1;
            self.voted_for = Some(self.node);
            self.lead(out);
        }
    }

    fn ask_for_votes(&self, term: u64, canvass: bool, out: &mut Out) {
        let last = self.log.last_id();
        for peer in &self.peers {
            let ballot = Ballot {
                term,
                last,
                canvass,
            };
            out.messages.push((*peer, Message::Vote(ballot)));
        }
    }

    /// Handles the answer to a request for a pre-vote.
    pub(super) fn canvassed(&mut self, from: u64, term: u64, granted: bool, out: &mut Out) {
        if self.role == Role::Canvasser && granted && term == self.term + 1 {
            self.votes.insert(from);
            if self.votes.len() >= self.majority() {
                self.role = Role::Candidate;
                self.term += 1;
                self.voted_for = Some(self.node);
                self.verified = 0;
                self.votes = BTreeSet::from([self.node]);
                self.ask_for_votes(self.term, false, out);
            }
        }
    }

    /// Handles the answer to a request for a vote.
    pub(super) fn voted(&mut self, from: u64, term: u64, granted: bool, out: &mut Out) {
        if term > self.term {
            self.follow(term, out);
        } else if self.role == Role::Candidate && granted && term == self.term {
            self.votes.insert(from);
            if self.votes.len() >= self.majority() {
                self.lead(out);
            }
        }
    }

    /// Votes for `from`, or refuses.
    pub(super) fn vote(&mut self, from: u64, ballot: &Ballot, random_delay: Nanos, out: &mut Out) {
        let Ballot {
            term,
            last,
            canvass,
        } = *ballot;
        let own = self.log.last_id();
        let is_up_to_date = (last.1, last.0) >= (own.1, own.0);
        let may = !self.is_leased(out) && is_up_to_date;
        let granted = if canvass {
            may && term > self.term
        } else {
            if !self.is_leased(out) && term > self.term {
                self.follow(term, out);
            }
            let is_free = self.voted_for.is_none_or(|voted_for| voted_for == from);
            let granted = may && term == self.term && is_free;
            if granted {
                self.voted_for = Some(from);
                self.campaigns_at = out.after(CAMPAIGN_MIN + random_delay);
            }
            granted
        };
        let term = if canvass { term } else { self.term };
        let voted = Message::Voted {
            term,
            granted,
            canvass,
        };
        out.messages.push((from, voted));
    }
}
