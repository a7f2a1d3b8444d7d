//! The sessions of an excerpt, which follow the rows that a replica writes.
//!
//! `excerpt streams ─► another node ─► **excerpt** ─► effects`. No command is applied to them, so
//! they have no timers.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_proto::cluster::v1::{ExcerptRow, SessionHeading, excerpt_row::Content};
use prost::Message as _;

use super::queue::bytes_of;
use super::rows::{SessionRow, classify};
use super::{StoredSession, StoredSessions, run_of};
use crate::effect::Effect;
use crate::epoch::{ConnectionEpoch, SessionEpoch};
use crate::log;
use crate::message::MessageTotals;

/// The sessions of which an excerpt has only the headings.
#[derive(Debug, Default)]
pub struct AbsentSessions {
    by_client: BTreeMap<Box<str>, SessionHeading>,
    offline: usize,
    persistent: usize,
    persistent_of: BTreeMap<String, usize>,
}

impl AbsentSessions {
    /// The headings by client id, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &SessionHeading)> {
        self.by_client.iter().map(|(id, heading)| (&**id, heading))
    }

    /// The same for the client ids that come after `client_id`.
    pub fn after(&self, client_id: &str) -> impl Iterator<Item = (&str, &SessionHeading)> {
        let later = (Bound::Excluded(client_id), Bound::Unbounded);
        let headings = self.by_client.range::<str, _>(later);
        headings.map(|(id, heading)| (&**id, heading))
    }

    /// The number of sessions whose client is connected to no node.
    #[must_use]
    pub fn offline(&self) -> usize {
        self.offline
    }

    /// The number of all persistent sessions, and of those of `owner`.
    #[must_use]
    pub fn persistent(&self, owner: &str) -> (usize, usize) {
        (
            self.persistent,
            self.persistent_of.get(owner).copied().unwrap_or(0),
        )
    }

    pub(crate) fn get(&self, client_id: &str) -> Option<&SessionHeading> {
        self.by_client.get(client_id)
    }

    fn insert(&mut self, client_id: &str, heading: SessionHeading) {
        self.offline += usize::from(heading.node.is_none());
        if heading.is_persistent {
            self.persistent += 1;
            *self.persistent_of.entry(heading.owner.clone()).or_default() += 1;
        }
        self.by_client.insert(client_id.into(), heading);
    }

    fn remove(&mut self, client_id: &str) {
        let Some(old) = self.by_client.remove(client_id) else {
            return;
        };
        self.offline -= usize::from(old.node.is_none());
        if old.is_persistent
            && let Some(count) = self.persistent_of.get_mut(&old.owner)
        {
            self.persistent -= 1;
            *count -= 1;
            if *count == 0 {
                self.persistent_of.remove(&old.owner);
            }
        }
    }
}

impl StoredSessions {
    /// The sessions that `rows` describe.
    pub(crate) fn of_rows(rows: Vec<ExcerptRow>, revision: u64) -> Self {
        let mut sessions = StoredSessions {
            revision,
            recent_from: revision,
            ..Default::default()
        };
        sessions.follow_rows(rows, revision);
        sessions
    }

    /// Makes the changes that lead to `revision`, and returns their effects.
    pub(crate) fn follow_rows(&mut self, rows: Vec<ExcerptRow>, revision: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        for row in rows {
            self.follow_row(row, &mut effects);
        }
        effects.dedup();
        let mut revised = BTreeMap::new();
        for effect in &effects {
            if let Effect::SessionChanged { client_id, .. } = effect
                && let Some(session) = self.get(client_id)
            {
                let newer = session.subscriptions_of(self.revision + 1..=u64::MAX);
                revised.extend(newer.map(|subscription| (subscription.revision, client_id)));
            }
        }
        // Only the revisions of these sessions are among the recent ones.
        for (revision, client_id) in revised {
            self.revision = revision - 1;
            self.revise(client_id);
        }
        self.revision = revision;
        effects
    }

    fn follow_row(&mut self, row: ExcerptRow, effects: &mut Vec<Effect>) {
        let Some((client_id, kind)) = classify(&row.key) else {
            return;
        };
        // A slice is decoded by copying, so no message keeps its whole page in memory.
        let value = match &row.content {
            Some(Content::Value(value)) => Some(&value[..]),
            Some(Content::Heading(_)) | None => None,
        };
        match kind {
            SessionRow::Record => {
                self.absent.remove(client_id);
                match value.and_then(|value| log::Session::decode(value).ok()) {
                    Some(record) => self.follow_record(record, effects),
                    None => self.leave(client_id, effects),
                }
                if let Some(Content::Heading(heading)) = row.content {
                    self.absent.insert(client_id, heading);
                }
            }
            SessionRow::Orphans(key) => {
                self.orphans.refs.replace_row(key, value);
                effects.push(Effect::Orphaned);
            }
            SessionRow::Will(epoch) => {
                let key = (client_id.to_owned(), epoch);
                match value.and_then(|value| log::Message::decode(value).ok()) {
                    Some(will) => self.leaving.insert(key, will),
                    None => self.leaving.remove(&key),
                };
            }
            _ => {
                if let Some(epoch) = self.get(client_id).map(|session| session.record.epoch) {
                    self.change_queue(client_id, epoch, |session, _| {
                        session.follow_row(kind, value, effects);
                    });
                }
            }
        }
    }

    fn follow_record(&mut self, record: log::Session, effects: &mut Vec<Effect>) {
        let client_id = record.client_id.clone();
        let session = self.by_client.entry(client_id.clone());
        let old = &session
            .or_insert_with(|| StoredSession::new(log::Session::default()))
            .record;
        let connection_epoch = ConnectionEpoch(record.connection_epoch);
        if old.connection_epoch != record.connection_epoch {
            let client_id = client_id.clone();
            effects.push(Effect::SessionOpened {
                client_id,
                connection_epoch,
            });
        }
        if old.connected && !record.connected {
            let client_id = client_id.clone();
            effects.push(Effect::SessionClosed {
                client_id,
                connection_epoch,
            });
        }
        let (epoch, run) = (old.epoch, run_of(old));
        self.uncount(run);
        self.count(run_of(&record));
        self.change_queue(&client_id, epoch, |session, _| {
            session.record = record;
            session.none_expires_before_ms = i64::MIN;
            // The record has the losses of which the client must be told.
            if !session.record.lost.is_empty() {
                session.wake_connection(effects);
            }
        });
        effects.push(Effect::SessionChanged {
            client_id,
            ended: Vec::new(),
        });
    }

    fn leave(&mut self, client_id: &str, effects: &mut Vec<Effect>) {
        if let Some((client_id, session)) = self.by_client.remove_entry(client_id) {
            self.uncount(run_of(&session.record));
            self.kept.change(session.kept(), MessageTotals::default());
            self.readers.remove(&client_id);
            let epoch = SessionEpoch(session.record.epoch);
            effects.push(Effect::SessionLeft { client_id, epoch });
        }
    }
}

impl StoredSession {
    fn follow_row(
        &mut self,
        kind: SessionRow<'_>,
        value: Option<&[u8]>,
        effects: &mut Vec<Effect>,
    ) {
        match kind {
            SessionRow::Subscription(filter) => {
                let (own_records, mut ended) =
                    (self.own_records.get_or_insert_default(), Vec::new());
                match value.and_then(|value| log::Subscription::decode(value).ok()) {
                    Some(subscription) => own_records.put(subscription),
                    None => ended.extend(own_records.remove(filter).then(|| filter.to_owned())),
                }
                let client_id = self.record.client_id.clone();
                effects.push(Effect::SessionChanged { client_id, ended });
            }
            SessionRow::Copy(seq) => {
                self.queue_bytes -= self.queue.remove(&seq).as_deref().map_or(0, bytes_of);
                if let Some(entry) = value.and_then(|value| log::QueueEntry::decode(value).ok()) {
                    self.queue_bytes += bytes_of(&entry);
                    self.queue.insert(seq, Box::new(entry));
                    self.none_expires_before_ms = i64::MIN;
                }
            }
            SessionRow::Refs(key) => {
                self.refs.replace_row(key, value);
                self.wake_connection(effects);
            }
            SessionRow::NextSeq => {
                if let Some(seq) = value.and_then(|value| value.try_into().ok()) {
                    self.next_seq = u64::from_be_bytes(seq);
                    self.wake_connection(effects);
                }
            }
            SessionRow::Record | SessionRow::Orphans(_) | SessionRow::Will(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_follow_the_headings_that_come_and_go() {
        let mut absent = AbsentSessions::default();
        for (id, node, is_persistent) in
            [("a", None, true), ("b", Some(1), true), ("c", None, false)]
        {
            let heading = SessionHeading {
                node,
                is_persistent,
                ..Default::default()
            };
            absent.insert(id, heading);
        }
        assert_eq!((absent.offline(), absent.persistent("")), (2, (2, 2)));
        assert!(absent.after("a").map(|(id, _)| id).eq(["b", "c"]));
        for id in ["b", "c", "unknown"] {
            absent.remove(id);
        }
        assert_eq!((absent.offline(), absent.persistent("")), (1, (1, 1)));
    }
}
