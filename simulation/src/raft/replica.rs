//! One replica of a group: the rules of Raft, as changes of its state and messages to send.

mod election;
mod follower;
mod leader;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_raft::stand_in::{AnyMachine, AnyReply};
use meridian_raft::{GroupStatus, ProposeError};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::log::{Entry, Log};
use super::message::Message;
use super::out::{Out, Reader, Waiter};
use super::store::{Shared, Store};
use crate::defect::Defect;
use crate::sim::{Clock, MS, Nanos};

/// Heartbeat interval of a leader.
const HEARTBEAT: Nanos = 150 * MS;

/// The role of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It follows a leader, or waits for one.
    Follower,
    /// It asks for pre-votes.
    Canvasser,
    /// It asks for votes.
    Candidate,
    /// It leads its term.
    Leader,
}

struct Reading {
    index: u64,
    since: Nanos,
    reader: Reader,
}

pub(super) struct Replica {
    pub(super) node: u64,
    peers: Vec<u64>,
    // On disk.
    pub(super) term: u64,
    voted_for: Option<u64>,
    pub(super) log: Log,
    flushed: (Store, u64),
    // In memory.
    pub(super) is_up: bool,
    pub(super) life: u64,
    pub(super) role: Role,
    leader: Option<u64>,
    leader_message_at: Option<Nanos>,
    pub(super) campaigns_at: Nanos,
    votes: BTreeSet<u64>,
    /// Index up to which the log equals that of the current leader.
    verified: u64,
    next: BTreeMap<u64, u64>,
    matched: BTreeMap<u64, u64>,
    /// By peer: the time at which the last answered message was sent.
    acked: BTreeMap<u64, Nanos>,
    sent_at: Nanos,
    /// The first entry of this leader's term.
    first_own: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
    pub(super) store: Shared,
    pub(super) machine: Option<Box<dyn AnyMachine>>,
    pub(super) is_applying: bool,
    waiting: BTreeMap<u64, (u64, Waiter)>,
    reading: Vec<Reading>,
    leader_sender: watch::Sender<Option<NodeId>>,
    defect: Option<Defect>,
}

/// The objects that a crash ends. They must be dropped without a lock.
#[expect(dead_code, reason = "only dropped")]
pub(super) struct CrashedState {
    machine: Option<Box<dyn AnyMachine>>,
    waiting: BTreeMap<u64, (u64, Waiter)>,
    reading: Vec<Reading>,
    leader_sender: watch::Sender<Option<NodeId>>,
}

impl Replica {
    pub(super) fn new(
        node: u64,
        nodes: &[u64],
        initial_entries: Vec<Entry>,
        defect: Option<Defect>,
    ) -> Self {
        Replica {
            node,
            peers: nodes.iter().copied().filter(|peer| *peer != node).collect(),
            term: u64::from(!initial_entries.is_empty()),
            voted_for: None,
            log: Log::with_entries(initial_entries),
            flushed: (Store::default(), 0),
            is_up: false,
            life: 0,
            role: Role::Follower,
            leader: None,
            leader_message_at: None,
            campaigns_at: 0,
            votes: BTreeSet::new(),
            verified: 0,
            next: BTreeMap::new(),
            matched: BTreeMap::new(),
            acked: BTreeMap::new(),
            sent_at: 0,
            first_own: 0,
            committed: 0,
            applied: 0,
            store: Shared::default(),
            machine: None,
            is_applying: false,
            waiting: BTreeMap::new(),
            reading: Vec::new(),
            leader_sender: watch::channel(None).0,
            defect,
        }
    }

    /// Crashes the replica. A defective disk also loses up to `unflushed` entries that it had
    /// acknowledged.
    pub(super) fn crash(&mut self, unflushed: u64) -> CrashedState {
        self.log.crash(unflushed, self.flushed.1);
        self.store = Shared(Arc::new(Mutex::new(self.flushed.0.clone())));
        self.applied = self.flushed.1;
        self.committed = self.applied;
        self.is_up = false;
        self.role = Role::Follower;
        self.leader = None;
        self.leader_message_at = None;
        self.verified = 0;
        self.is_applying = false;
        CrashedState {
            machine: self.machine.take(),
            waiting: std::mem::take(&mut self.waiting),
            reading: std::mem::take(&mut self.reading),
            leader_sender: std::mem::replace(&mut self.leader_sender, watch::channel(None).0),
        }
    }

    /// Whether it leads a group without other members. Then its log is compared with no other.
    pub(super) fn leads_alone(&self) -> bool {
        self.peers.is_empty() && self.role == Role::Leader
    }

    fn majority(&self) -> usize {
        self.peers.len().div_ceil(2) + 1
    }

    /// The latest time at which a message was sent that a majority has answered. This node counts
    /// as one of them.
    fn quorum_acked(&self, now: Nanos) -> Option<Nanos> {
        let peers = self.peers.iter();
        let mut acked: Vec<Nanos> = peers
            .filter_map(|peer| self.acked.get(peer).copied())
            .chain([now])
            .collect();
        acked.sort_unstable_by(|a, b| b.cmp(a));
        acked.get(self.majority() - 1).copied()
    }

    pub(super) fn tick(&mut self, random_delay: Nanos, out: &mut Out) {
        match self.role {
            Role::Leader => {
                if out.since(self.sent_at) >= HEARTBEAT {
                    self.send_all(out);
                }
                self.serve_readers(out);
            }
            _ if out.now >= self.campaigns_at => self.campaign(random_delay, out),
            _ => {}
        }
    }

    pub(super) fn receive(
        &mut self,
        from: u64,
        message: Message,
        random_delay: Nanos,
        out: &mut Out,
    ) {
        match message {
            Message::Vote(ballot) => self.vote(from, &ballot, random_delay, out),
            Message::Voted {
                term,
                granted,
                canvass: true,
            } => self.canvassed(from, term, granted, out),
            Message::Voted { term, granted, .. } => self.voted(from, term, granted, out),
            Message::Append {
                term,
                before,
                entries,
                committed,
                sent,
            } => {
                if !self.accept_leader(from, term, random_delay, out) {
                    return self.answer(from, Err(0), sent, out);
                }
                let result = self.take(before, entries, committed, out);
                self.answer(from, result, sent, out);
            }
            Message::Snapshot {
                term,
                last,
                store,
                sent,
            } => {
                if !self.accept_leader(from, term, random_delay, out) {
                    return self.answer(from, Err(0), sent, out);
                }
                if last.0 > self.committed {
                    self.restore(last, *store, out);
                }
                self.verified = self.verified.max(self.committed.min(self.log.durable()));
                self.answer(from, Ok(self.verified.min(self.log.durable())), sent, out);
            }
            Message::Appended { term, result, sent } => {
                if term > self.term {
                    self.follow(term, out);
                } else if self.role == Role::Leader && term == self.term {
                    self.acknowledged(from, result, sent, out);
                }
            }
        }
    }

    /// Called when the log is on disk up to `index`.
    pub(super) fn flushed(&mut self, index: u64, out: &mut Out) {
        self.log.flushed(index);
        match (self.role, self.leader) {
            (Role::Leader, _) => self.advance(out),
            (Role::Follower, Some(leader)) => {
                let upto = self.verified.min(self.log.durable());
                // `sent` is 0, because this answer does not prove that the leader was heard
                // recently.
                self.answer(leader, Ok(upto), 0, out);
            }
            _ => {}
        }
    }

    pub(super) fn propose(&mut self, command: Bytes, waiter: Waiter, out: &mut Out) {
        if self.role != Role::Leader || !self.is_up {
            let leader = self.leader.map(NodeId);
            out.answers
                .push((waiter, Err(ProposeError::NotLeader { leader })));
            return;
        }
        let index = self.log.push(Entry {
            term: self.term,
            command: Some(command),
        });
        self.waiting.insert(index, (self.term, waiter));
        out.written = Some(index);
        self.send_all(out);
    }

    pub(super) fn read(&mut self, reader: Reader, out: &mut Out) {
        if self.role != Role::Leader || !self.is_up {
            let leader = self.leader.map(NodeId);
            out.read
                .push((reader, Err(ProposeError::NotLeader { leader })));
            return;
        }
        self.reading.push(Reading {
            index: self.committed.max(self.first_own),
            since: out.now,
            reader,
        });
        self.send_all(out);
    }

    /// Answers linearizable reads, once a majority still follows this leader and all acknowledged
    /// entries are applied.
    pub(super) fn serve_readers(&mut self, out: &mut Out) {
        if self.role != Role::Leader || self.reading.is_empty() {
            return;
        }
        let acked = self.quorum_acked(out.now);
        let applied = self.applied;
        let is_served = |reading: &mut Reading| {
            reading.index <= applied && acked.is_some_and(|acked| acked >= reading.since)
        };
        for reading in self.reading.extract_if(.., is_served) {
            out.read.push((reading.reader, Ok(())));
        }
    }

    pub(super) fn applied(
        &mut self,
        index: u64,
        term: u64,
        reply: Option<AnyReply>,
        out: &mut Out,
    ) {
        self.applied = index;
        if let Some((of, waiter)) = self.waiting.remove(&index) {
            let answer = reply.filter(|_| of == term).ok_or(ProposeError::Unknown);
            out.answers.push((waiter, answer));
        }
    }

    /// Flushes the state and the log. Purges all applied entries but the last `keep`.
    pub(super) fn flush_state(&mut self, keep: u64) {
        self.flushed = (self.store.0.lock().clone(), self.applied);
        self.log.flushed(self.applied);
        self.log.purge(self.applied.saturating_sub(keep));
    }

    pub(super) fn announce_leader(&self) {
        let leader = self.leader.map(NodeId);
        self.leader_sender
            .send_if_modified(|known| std::mem::replace(known, leader) != leader);
    }

    pub(super) fn watch(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader_sender.subscribe()
    }

    pub(super) fn status(&self, now: Nanos, clock: Clock) -> GroupStatus {
        let out = Out::new(now, clock);
        let leads = self.role == Role::Leader;
        let acked = self.quorum_acked(now).filter(|_| leads);
        let members = self.peers.iter().copied().chain([self.node]);
        let matched = self.matched.iter().filter(|_| leads);
        GroupStatus {
            leader: self.leader.map(NodeId),
            term: self.term,
            last_index: self.log.last(),
            committed_index: self.committed,
            applied_index: self.applied,
            purged_index: self.log.purged(),
            voters: members
                .map(|node| (NodeId(node), format!("node-{node}")))
                .collect(),
            learners: BTreeMap::new(),
            joint: false,
            refused_leader: None,
            quorum_acked: acked.map(|acked| std::time::Duration::from_nanos(out.since(acked))),
            matched: matched
                .map(|(peer, upto)| (NodeId(*peer), Some(*upto)))
                .collect(),
        }
    }
}
