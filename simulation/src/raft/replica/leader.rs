//! A leader: sends its entries to the others, and commits those that a majority has on disk.

use super::{Replica, Role};
use crate::defect::Defect;
use crate::raft::log::Entry;
use crate::raft::message::Message;
use crate::raft::out::Out;
use crate::sim::Nanos;

/// Maximum of entries in one message.
const ENTRIES_MAX: usize = 64;

impl Replica {
    pub(super) fn lead(&mut self, out: &mut Out) {
        self.role = Role::Leader;
        self.leader = Some(self.node);
        out.won = Some(self.term);
        self.acked.clear();
        let next = self.log.last() + 1;
        self.next = self.peers.iter().map(|peer| (*peer, next)).collect();
        self.matched = self.peers.iter().map(|peer| (*peer, 0)).collect();
        self.first_own = self.log.push(Entry {
            term: self.term,
            command: None,
        });
        out.written = Some(self.first_own);
        self.send_all(out);
    }

    pub(super) fn send_all(&mut self, out: &mut Out) {
        self.sent_at = out.now;
        for peer in self.peers.clone() {
            self.send(peer, out);
        }
    }

    fn send(&mut self, peer: u64, out: &mut Out) {
        let next = self.next.get(&peer).copied().unwrap_or(1);
        let Some(term) = self.log.term(next - 1) else {
            let last = (self.applied, self.log.term(self.applied).unwrap_or(0));
            let mut store = self.store.0.lock().clone();
            if self.defect == Some(Defect::LosesQueues) {
                store.lose(b"q/");
            }
            let store = Box::new(store);
            let snapshot = Message::Snapshot {
                term: self.term,
                last,
                store,
                sent: out.now,
            };
            out.messages.push((peer, snapshot));
            self.next.insert(peer, self.applied + 1);
            return;
        };
        let entries = self.log.slice(next, ENTRIES_MAX);
        self.next.insert(peer, next + entries.len() as u64);
        let append = Message::Append {
            term: self.term,
            before: (next - 1, term),
            entries,
            committed: self.committed,
            sent: out.now,
        };
        out.messages.push((peer, append));
    }

    pub(super) fn acknowledged(
        &mut self,
        peer: u64,
        result: Result<u64, u64>,
        sent: Nanos,
        out: &mut Out,
    ) {
        let acked = self.acked.entry(peer).or_default();
        *acked = sent.max(*acked);
        match result {
            Ok(upto) => {
                let matched = self.matched.entry(peer).or_default();
                *matched = upto.max(*matched);
                let next = self.next.entry(peer).or_default();
                *next = (upto + 1).max(*next);
                let is_behind = *next <= self.log.last();
                self.advance(out);
                if is_behind {
                    self.send(peer, out);
                }
            }
            Err(hint) => {
                let matched = self.matched.get(&peer).copied().unwrap_or(0);
                if hint < matched {
                    out.reverted = Some(peer);
                }
                self.next.insert(peer, hint.max(matched) + 1);
                self.send(peer, out);
            }
        }
        self.serve_readers(out);
    }

    pub(super) fn advance(&mut self, out: &mut Out) {
        let matched = self.matched.values().copied();
        let mut held: Vec<u64> = matched.chain([self.log.durable()]).collect();
        held.sort_unstable_by(|a, b| b.cmp(a));
        let upto = match self.defect {
            Some(Defect::CommitsAlone) => self.log.durable(),
            _ => held[self.majority() - 1],
        };
        // Only entries of the leader's own term are committed by counting, and all earlier ones
        // with them (Raft §5.4.2).
        if upto <= self.committed || self.log.term(upto) != Some(self.term) {
            return;
        }
        for index in self.committed + 1..=upto {
            if let Some(entry) = self.log.get(index) {
                out.committed.push((index, entry.clone()));
            }
        }
        self.committed = upto;
        out.applies = true;
    }
}
