//! Orphans: references of shared subscriptions whose member has left, or has given them back.
//!
//! `queue ─► **orphans** ─► the leader of their source ─► other queues`. Only a node that reads the
//! events knows their devices, and so their next members.

use super::ref_block::EventRef;
use super::ref_queue::{RefQueue, RefRows};
use super::{ItemRevisions, QueueLimits, StoredSession, StoredSessions};
use crate::effect::{Effect, Reply};
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// The orphans of one home shard.
#[derive(Debug, Default)]
pub(super) struct Orphans {
    pub(super) refs: RefQueue,
    /// Numbers are never used again, so a late [`log::Reassign`] removes no other orphans.
    pub(super) next_seq: u64,
    has_grown: bool,
}

impl Orphans {
    pub(super) fn restore(store: &dyn Reads) -> Self {
        let mut orphans = Orphans::default();
        store.scan(keys::ORPHANS, &mut |key, row| {
            if let Some((_, key)) = keys::split_numbered(keys::ORPHANS, key) {
                orphans.refs.restore(key, row);
            }
        });
        store.scan(keys::NEXT_ORPHAN, &mut |_, value| {
            orphans.next_seq = value.try_into().map_or(0, u64::from_be_bytes);
        });
        orphans
    }

    /// Adds those of `events` that belong to a shared subscription.
    pub(super) fn add(&mut self, events: Vec<(u64, EventRef)>, writes: &mut dyn Writes) {
        let (before, events) = (self.next_seq, events.into_iter().map(|(_, event)| event));
        let shared = events.filter(|event| !event.kind.group.is_empty());
        (self.refs).append(shared, &mut self.next_seq, &mut rows(writes));
        if self.next_seq > before {
            writes.put(keys::NEXT_ORPHAN, &self.next_seq.to_be_bytes());
            self.has_grown = true;
        }
    }

    /// Takes the references of the groups that a session has left, from sequence number `first` on.
    pub(super) fn take_from(
        &mut self,
        session: &mut StoredSession,
        first: u64,
        has_left: impl Fn(&String) -> bool,
        writes: &mut dyn Writes,
    ) {
        let is_taken = |kind: &log::RefKind| !kind.group.is_empty() && has_left(&kind.group);
        self.take_kinds(session, first, is_taken, writes);
    }

    fn take_kinds(
        &mut self,
        session: &mut StoredSession,
        first: u64,
        is_taken: impl Fn(&log::RefKind) -> bool,
        writes: &mut dyn Writes,
    ) {
        let mut rows = RefRows::of(&session.record, writes);
        session
            .refs
            .take_kinds(first..u64::MAX, is_taken, &mut rows, |_, events, rows| {
                self.add(events, rows.writes)
            });
    }

    fn recall(
        &mut self,
        session: &mut StoredSession,
        recall: &log::Recall,
        writes: &mut dyn Writes,
    ) {
        let is_meant = |kind: &log::RefKind| {
            kind.division == recall.division
                && kind.source == recall.source
                && kind.group == recall.group
                && !kind.group.is_empty()
        };
        let keeps_sent = session.record.connected && !recall.is_overdue;
        let first = if keeps_sent {
            session.sendable_below()
        } else {
            0
        };
        session
            .refs
            .recall(is_meant, &mut RefRows::of(&session.record, writes));
        self.take_kinds(session, first, is_meant, writes);
    }
}

fn rows(writes: &mut dyn Writes) -> RefRows<'_> {
    RefRows {
        prefix: keys::ORPHANS,
        owner: "",
        writes,
    }
}

impl StoredSessions {
    pub(crate) fn orphans(&self) -> &RefQueue {
        &self.orphans.refs
    }

    /// Whether orphans were added since the last call.
    pub(crate) fn take_orphan_news(&mut self) -> bool {
        std::mem::take(&mut self.orphans.has_grown)
    }

    pub(crate) fn reassign(
        &mut self,
        reassign: log::Reassign,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let limits = QueueLimits {
            offline_max: reassign.offline_max,
            ..limits
        };
        let revisions = ItemRevisions::both(reassign.revision);
        for item in reassign.items {
            self.enqueue(item, revisions, limits, writes, effects);
        }
        for recall in &reassign.recalls {
            self.change_queue(
                &recall.client_id,
                recall.session_epoch,
                |session, orphans| {
                    orphans.recall(session, recall, writes);
                    session.wake_connection(effects);
                },
            );
        }
        self.orphans.refs.take(&reassign.done, &mut rows(writes));
        Reply::Done
    }

    pub(crate) fn member_away(
        &mut self,
        away: log::MemberAway,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let (client_id, revision) = (away.client_id, self.revision + 1);
        let record = self.get(&client_id).map(|session| &session.record);
        let Some(epoch) = record
            .filter(|record| !record.connected && record.connection_epoch == away.connection_epoch)
            .map(|record| record.epoch)
        else {
            return Reply::Stale;
        };
        self.change_queue(&client_id, epoch, |session, orphans| {
            session.record.away_revision = Some(revision);
            session.save(writes);
            orphans.take_from(session, 0, |group| *group == away.group, writes);
        });
        self.revise(&client_id);
        let ended = Vec::new();
        effects.push(Effect::SessionChanged { client_id, ended });
        Reply::Done
    }
}
