//! References enter the queues of sessions, and leave them.
//!
//! `handover ─► **refs** ─► settled, orphaned, copied or lost`. References and copies share the
//! sequence numbers of their queue.

use std::collections::BTreeMap;

use super::orphans::Orphans;
use super::ref_block::{EventRef, RefBlock};
use super::ref_queue::{PARKED_FROM, RefRows};
use super::{ItemRevisions, QueueLimits, StoredSession, StoredSessions};
use crate::effect::{DropReason, Effect, Reply};
use crate::store::Writes;
use crate::{keys, log};

impl<'a> RefRows<'a> {
    pub(super) fn of(session: &'a log::Session, writes: &'a mut dyn Writes) -> Self {
        RefRows {
            prefix: keys::QUEUE_REFS,
            owner: &session.client_id,
            writes,
        }
    }
}

impl StoredSessions {
    /// Changes the queue or the replays of a session, unless it has ended.
    pub(super) fn change_queue<T>(
        &mut self,
        client_id: &str,
        epoch: u64,
        change: impl FnOnce(&mut StoredSession, &mut Orphans) -> T,
    ) -> Option<T> {
        let session = self.by_client.get_mut(client_id);
        let session = session.filter(|session| session.record.epoch == epoch)?;
        let kept = session.kept();
        let result = change(session, &mut self.orphans);
        self.kept.change(kept, session.kept());
        self.readers.update(session);
        if session.queue.is_empty() {
            // An emptied B-tree keeps its root, and most queues stay empty.
            session.queue = BTreeMap::new();
        }
        Some(result)
    }

    /// Whether `command` parks references for a connection that no longer has the session. The
    /// next one may have sent them.
    pub(crate) fn is_late_park(&self, command: &log::Command) -> bool {
        let (Some(log::command::Body::Settle(settle)), Some(from)) =
            (&command.body, &command.connection)
        else {
            return false;
        };
        let has_other = |it: &StoredSession| it.record.connection_epoch != from.connection_epoch;
        !settle.parked.is_empty() && self.get(&settle.client_id).is_some_and(has_other)
    }

    /// Adds the references of `item`.
    pub(super) fn enqueue_refs(
        &mut self,
        item: log::EnqueueItem,
        revisions: ItemRevisions,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(mut refs) = item.refs else { return };
        let session = self.current(&item.client_id, item.session_epoch);
        if (session.as_ref()).is_some_and(|it| revisions.matched < it.record.unsubscribed_revision)
        {
            for kind in &mut refs.kinds {
                kind.needs_match = kind.group.is_empty();
            }
        }
        let is_own = |(_, event): &(u64, EventRef)| {
            (session.as_ref())
                .is_some_and(|session| session.takes(&event.kind.group, revisions.chosen))
        };
        let (own, others): (Vec<_>, _) = RefBlock::from_log(refs).iter_from(0).partition(is_own);
        self.orphans.add(others, writes);
        self.change_queue(&item.client_id, item.session_epoch, |session, _| {
            let mut own = own;
            let lost = own.split_off(own.len().min(session.room_for_refs(limits)));
            session.park_later(&mut own, writes);
            session.append_refs(own, writes, effects);
            session.lose_refs(&lost, DropReason::QueueFull, writes, effects);
        });
    }

    pub(crate) fn expire_refs(
        &mut self,
        mut expire: log::ExpireRefs,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let change = |session: &mut StoredSession, _: &mut Orphans| {
            // The shard is back, and a copy needs a sequence number that a connection reaches.
            session.unpark(&expire.source, writes, effects);
            // The connection may have returned these already, and would never send their copies.
            let last = expire.copies.keys().copied().max().unwrap_or(0);
            let recalled = session.refs.recalled_upto(last);
            let seqs: Vec<u64> = expire
                .copies
                .keys()
                .copied()
                .filter(|seq| *seq < PARKED_FROM && !recalled.contains(seq))
                .collect();
            for (seq, event) in session.take_refs(&seqs, writes) {
                let copy = expire.copies.remove(&seq).unwrap_or_default();
                let is_wanted = |message: &log::Message| {
                    !event.kind.needs_match || session.subscribes_to(&message.topic)
                };
                if copy.message.as_ref().is_some_and(is_wanted) {
                    session.put_copy(seq, copy, writes);
                }
            }
            while let Some(lost) = session.refs.take_below(
                &expire.source,
                expire.lost_below,
                &mut RefRows::of(&session.record, writes),
            ) {
                session.lose_refs(&lost, DropReason::TooFarBehind, writes, effects);
            }
            Reply::Done
        };
        (self.change_queue(&expire.client_id, expire.session_epoch, change)).unwrap_or(Reply::Stale)
    }
}

impl StoredSession {
    /// Whether the session still takes a message for which `group` has chosen it at `revision`.
    fn takes(&self, group: &str, revision: Option<u64>) -> bool {
        let may_have_left_since = self.record.away_revision > revision;
        group.is_empty() || self.has_subscription(group) && !may_have_left_since
    }

    fn room_for_refs(&self, limits: QueueLimits) -> usize {
        // Copies have the same limit for themselves, so large ones cost no event.
        if self.refs.totals().bytes >= limits.bytes_max {
            return 0;
        }
        let max = limits.offline_max.filter(|_| !self.record.connected);
        let room = max.map(|max| max.saturating_sub(self.queue_len()));
        (room.and_then(|room| room.try_into().ok())).unwrap_or(usize::MAX)
    }

    /// Adds references with new sequence numbers.
    pub(super) fn append_refs(
        &mut self,
        events: Vec<(u64, EventRef)>,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if events.is_empty() {
            return;
        }
        if !std::mem::replace(&mut self.record.has_had_refs, true) {
            self.save(writes);
        }
        let events = events.into_iter().map(|(_, event)| event);
        let mut rows = RefRows::of(&self.record, writes);
        self.refs.append(events, &mut self.next_seq, &mut rows);
        self.save_next_seq(writes);
        self.wake_connection(effects);
    }

    pub(super) fn take_refs(
        &mut self,
        seqs: &[u64],
        writes: &mut dyn Writes,
    ) -> Vec<(u64, EventRef)> {
        self.refs.take(seqs, &mut RefRows::of(&self.record, writes))
    }

    pub(super) fn settle_refs(
        &mut self,
        settle: &log::Settle,
        orphans: &mut Orphans,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if self.refs.is_empty() {
            return;
        }
        orphans.add(self.take_refs(&settle.returned, writes), writes);
        let lost = self.take_refs(&settle.lost, writes);
        self.lose_refs(&lost, DropReason::TooFarBehind, writes, effects);
        let again = self.take_refs(&settle.again, writes);
        self.append_refs(again, writes, effects);
        self.take_refs(&settle.settled, writes);
        for (source, first) in &settle.parked {
            self.park(source, *first, writes, effects);
        }
        for source in &settle.unparked {
            self.unpark(source, writes, effects);
        }
    }
}
