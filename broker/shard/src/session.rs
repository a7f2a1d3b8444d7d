//! Persistent sessions with this home shard: how they begin, change their connection, and end.
//!
//! Sessions that end with their connection and have no will are not stored here, because none of
//! their state has to survive.

mod check;
mod event_topics;
mod excerpt;
mod expiry;
mod log_readers;
mod losses;
mod orphans;
mod parking;
mod queue;
mod queue_view;
mod ref_block;
mod ref_queue;
mod refs;
mod replays;
mod rows;
mod subscriptions;
mod wills;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::ops::Bound;

pub use event_topics::event_topics;
pub use excerpt::AbsentSessions;
pub use log_readers::LogReaders;
use log_readers::ReaderIndex;
use meridian_proto::NodeId;
use orphans::Orphans;
use prost::Message as _;
use queue::bytes_of;
pub(crate) use queue::{ItemRevisions, QueueLimits};
pub use queue::{QueueSearch, packet_id_of};
pub use queue_view::QueueItem;
pub use ref_block::{EventRef, RefBlock};
pub use ref_queue::RefQueue;
use ref_queue::RefRows;
pub(crate) use rows::{SessionRow, classify};
use subscriptions::OwnRecords;

use crate::effect::{Effect, OpenedSession, Reply};
use crate::epoch::{ConnectionEpoch, MayTakeOver, SessionEpoch};
use crate::message::{MessageTotals, detach};
use crate::node_run::NodeRun;
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Session Expiry Interval of a session that never expires [MQTT-3.1.2.11.2].
const NEVER: u32 = u32::MAX;

/// One session.
#[derive(Debug, Clone)]
pub struct StoredSession {
    /// The durable record. It has only some of the subscriptions: see
    /// [`StoredSession::subscriptions`].
    pub record: log::Session,
    /// The copies of messages in the queue, by sequence number. A B-tree has room for eleven values
    /// at least, which would take 4 KB for one command without the boxes.
    pub queue: BTreeMap<u64, Box<log::QueueEntry>>,
    /// Bytes of these copies.
    pub queue_bytes: u64,
    /// The other messages in the queue.
    pub refs: RefQueue,
    /// Sequence number of the next message. Stored apart from the record, because it changes with
    /// every message.
    next_seq: u64,
    /// No unsent message expires before this time, in epoch milliseconds. Avoids a search of a full
    /// queue for each new message.
    none_expires_before_ms: i64,
    /// The subscriptions that are not in `record`. Most sessions have none.
    own_records: Option<Box<OwnRecords>>,
}

/// All sessions of the shard.
#[derive(Debug, Default)]
pub(crate) struct StoredSessions {
    /// Boxed, because the nodes of a B-tree are up to half empty.
    by_client: BTreeMap<String, Box<StoredSession>>,
    /// Due times of session expiries and will delays, with the client id.
    timers: BTreeSet<(i64, String)>,
    /// Wills that are not yet confirmed by the shard of their topic, by client id and connection.
    leaving: BTreeMap<(String, u64), log::Message>,
    /// Raised by each SUBSCRIBE, so that a handover based on an older state is detected.
    revision: u64,
    /// Clients whose subscriptions changed after revision `recent_from`, oldest first.
    recent: VecDeque<(u64, String)>,
    recent_from: u64,
    /// Number of connected sessions by the run of the node that serves them.
    connected: HashMap<NodeRun, usize>,
    /// Messages of shared subscriptions for sessions that ended without receiving them.
    returned: Vec<log::QueuedMessage>,
    /// Number and bytes of the messages in all queues.
    kept: MessageTotals,
    readers: ReaderIndex,
    orphans: Orphans,
    pub(crate) absent: AbsentSessions,
}

impl StoredSessions {
    pub(crate) fn restore(store: &dyn Reads, revision: u64) -> Self {
        let mut sessions = StoredSessions {
            revision,
            recent_from: revision,
            ..Default::default()
        };
        store.scan(keys::SESSION, &mut |_, value| {
            if let Ok(record) = log::Session::decode(value) {
                let session = StoredSession::new(record);
                if let Some(due) = session.due_ms() {
                    sessions
                        .timers
                        .insert((due, session.record.client_id.clone()));
                }
                sessions.count(run_of(&session.record));
                sessions
                    .by_client
                    .insert(session.record.client_id.clone(), session);
            }
        });
        store.scan(keys::SUBSCRIPTION, &mut |key, value| {
            if let (Some(client_id), Ok(subscription)) = (
                keys::first_of_two(keys::SUBSCRIPTION, key),
                log::Subscription::decode(value),
            ) && let Some(session) = sessions.by_client.get_mut(client_id)
            {
                let own_records = session.own_records.get_or_insert_default();
                own_records.put(subscription);
            }
        });
        sessions.restore_queues(store);
        store.scan(keys::WILL, &mut |key, value| {
            if let (Some((client_id, epoch)), Ok(message)) = (
                keys::split_numbered(keys::WILL, key),
                log::Message::decode(value),
            ) {
                sessions
                    .leaving
                    .insert((client_id.to_owned(), epoch), message);
            }
        });
        sessions
    }

    fn restore_queues(&mut self, store: &dyn Reads) {
        store.scan(keys::QUEUE, &mut |key, value| {
            if let (Some((client_id, seq)), Ok(entry)) = (
                keys::split_numbered(keys::QUEUE, key),
                log::QueueEntry::decode(value),
            ) && let Some(session) = self.by_client.get_mut(client_id)
            {
                session.queue_bytes += bytes_of(&entry);
                session.queue.insert(seq, Box::new(entry));
            }
        });
        store.scan(keys::QUEUE_REFS, &mut |key, row| {
            if let Some((client_id, key)) = keys::split_numbered(keys::QUEUE_REFS, key)
                && let Some(session) = self.by_client.get_mut(client_id)
            {
                session.refs.restore(key, row);
            }
        });
        self.orphans = Orphans::restore(store);
        self.readers = ReaderIndex::of(self.iter());
        let queues = self.iter().map(StoredSession::kept);
        self.kept = queues.fold(MessageTotals::default(), |all, one| all + one);
        store.scan(keys::NEXT_SEQ, &mut |key, value| {
            if let (Some(client_id), Ok(seq)) = (keys::name(keys::NEXT_SEQ, key), value.try_into())
                && let Some(session) = self.by_client.get_mut(client_id)
            {
                session.next_seq = u64::from_be_bytes(seq);
            }
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &StoredSession> {
        self.by_client.values().map(Box::as_ref)
    }

    pub(crate) fn after(&self, client_id: &str) -> impl Iterator<Item = &StoredSession> {
        let later = (Bound::Excluded(client_id), Bound::Unbounded);
        self.by_client
            .range::<str, _>(later)
            .map(|(_, session)| &**session)
    }

    /// Number and bytes of the messages in all queues.
    pub(crate) fn kept(&self) -> MessageTotals {
        self.kept + self.orphans.refs.totals()
    }

    pub(crate) fn get(&self, client_id: &str) -> Option<&StoredSession> {
        self.by_client.get(client_id).map(Box::as_ref)
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The runs of nodes that serve sessions of this shard.
    pub(crate) fn connected_runs(&self) -> impl Iterator<Item = NodeRun> {
        self.connected.keys().copied()
    }

    fn count(&mut self, run: Option<NodeRun>) {
        if let Some(run) = run {
            *self.connected.entry(run).or_default() += 1;
        }
    }

    fn uncount(&mut self, run: Option<NodeRun>) {
        if let Some(run) = run
            && let Some(count) = self.connected.get_mut(&run)
        {
            *count -= 1;
            if *count == 0 {
                self.connected.remove(&run);
            }
        }
    }

    /// Opens a session for a client that connected [MQTT-3.1.2-4] [MQTT-3.1.2-5].
    pub(crate) fn open(
        &mut self,
        open: &log::OpenSession,
        epochs: &mut u64,
        now_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if let Err(refusal) = self.take_over(open, now_ms, writes, effects) {
            return refusal;
        }
        let client_id = &open.client_id;
        let mut next_epoch = || {
            *epochs += 1;
            *epochs
        };
        let connection_epoch = ConnectionEpoch(next_epoch());
        let present = self.by_client.contains_key(client_id);
        let session = self.by_client.entry(client_id.clone()).or_insert_with(|| {
            StoredSession::new(log::Session {
                client_id: client_id.clone(),
                epoch: next_epoch(),
                ..Default::default()
            })
        });
        if let Some(due) = session.due_ms() {
            self.timers.remove(&(due, client_id.clone()));
        }
        let was_offline = present && !session.record.connected;
        let unsent_from = if was_offline {
            session.record.unsent_from
        } else {
            // This shard does not know which messages the old connection has sent.
            session.next_seq
        };
        session.connect(open, connection_epoch, present);
        self.readers.update(session);
        session.save(writes);
        effects.push(Effect::SessionOpened {
            client_id: client_id.clone(),
            connection_epoch,
        });
        let opened = OpenedSession {
            present,
            epoch: SessionEpoch(session.record.epoch),
            connection_epoch,
            unsent_from,
        };
        let run = run_of(&session.record);
        self.count(run);
        Reply::Opened(Box::new(opened))
    }

    /// Ends the earlier connection of the client, and its session if that does not go on. Returns
    /// the refusal if the client may not have the session, or not yet.
    fn take_over(
        &mut self,
        open: &log::OpenSession,
        now_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reply> {
        let client_id = &open.client_id;
        let Some(old) = self.by_client.get(client_id) else {
            return Ok(());
        };
        let expired = old.expires_ms().is_some_and(|expires| expires <= now_ms);
        let old = &old.record;
        if !expired && !old.owner.is_empty() && old.owner != open.owner {
            return Err(Reply::NotOwner);
        }
        let is_elsewhere = old.connected && old.node != open.node;
        let connection_epoch = ConnectionEpoch(old.connection_epoch);
        if is_elsewhere && !MayTakeOver::allows(open.heard, connection_epoch) {
            return Err(Reply::Unheard {
                node: NodeId(old.node),
                connection_epoch,
            });
        }
        // The takeover closes the old connection. That ends a session with expiry interval 0
        // [MQTT-3.1.2-23].
        let ends = open.clean_start || expired || old.connected && old.expiry_s == 0;
        let has_no_delay = |will: &log::Will| will.delay_s == 0;
        // The will delay ends with the session at the latest [MQTT-3.1.3-9].
        let fires = old.connected && (ends || old.will.as_deref().is_some_and(has_no_delay));
        self.uncount(run_of(old));
        if fires {
            self.fire_will(client_id, writes, effects);
        }
        if ends {
            self.end(client_id, expired, writes, effects);
        }
        Ok(())
    }

    /// Records the end of a connection. The caller then lets the session expire.
    pub(crate) fn close(
        &mut self,
        close: &log::CloseSession,
        now_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let client_id = &close.client_id;
        let Some(session) = self.by_client.get_mut(client_id) else {
            return Reply::Stale;
        };
        let record = &mut session.record;
        if record.connection_epoch != close.connection_epoch || !record.connected {
            return Reply::Stale;
        }
        let run = run_of(record);
        record.connected = false;
        record.unsent_from = close.unsent_from.unwrap_or(session.next_seq);
        session.none_expires_before_ms = i64::MIN;
        record.disconnected_ms = now_ms;
        record.expiry_s = close.expiry_s;
        match &record.will {
            // The will is due when the session ends, at the latest [MQTT-3.1.3-9].
            Some(will) if close.publish_will => {
                record.will_due_ms =
                    Some(now_ms + 1000 * i64::from(will.delay_s.min(close.expiry_s)));
            }
            _ => record.will = None,
        }
        self.readers.update(session);
        session.save(writes);
        if let Some(due) = session.due_ms() {
            self.timers.insert((due, client_id.clone()));
        }
        self.uncount(run);
        effects.push(Effect::SessionClosed {
            client_id: client_id.clone(),
            connection_epoch: ConnectionEpoch(close.connection_epoch),
        });
        Reply::Done
    }

    /// Ends a session without its wills, also while its client is connected.
    pub(crate) fn discard(
        &mut self,
        end: &log::EndSession,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let Some(session) = self.current(&end.client_id, end.session_epoch) else {
            return Reply::Stale;
        };
        session.record.will = None;
        let run = run_of(&session.record);
        // The will may have become due since the command was proposed.
        let due = log::WillPublished {
            client_id: end.client_id.clone(),
            connection_epoch: session.record.connection_epoch,
        };
        self.will_published(&due, writes);
        self.uncount(run);
        self.end(&end.client_id, false, writes, effects);
        Reply::Done
    }

    pub(crate) fn session_count(&self) -> usize {
        self.by_client.len()
    }

    fn current(&mut self, client_id: &str, epoch: u64) -> Option<&mut StoredSession> {
        self.by_client
            .get_mut(client_id)
            .map(Box::as_mut)
            .filter(|session| session.record.epoch == epoch)
    }

    /// Ends a session, and publishes a will that is still delayed [MQTT-3.1.2-8]. `expired`: the
    /// session expired while its client was offline.
    fn end(
        &mut self,
        client_id: &str,
        expired: bool,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(session) = self.by_client.get(client_id) else {
            return;
        };
        // Remove the timer before the will: the due time may depend on it.
        if let Some(due) = session.due_ms() {
            self.timers.remove(&(due, client_id.to_owned()));
        }
        if session.record.will_due_ms.is_some() {
            self.fire_will(client_id, writes, effects);
        }
        let Some(mut session) = self.by_client.remove(client_id) else {
            return;
        };
        self.kept.change(session.kept(), MessageTotals::default());
        self.readers.remove(client_id);
        self.orphans.take_from(&mut session, 0, |_| true, writes);
        (session.refs).clear(&mut RefRows::of(&session.record, writes));
        for seq in session.queue.keys() {
            writes.delete(&keys::numbered(keys::QUEUE, client_id, *seq));
        }
        session.delete_own_records(writes);
        writes.delete(&keys::named(keys::SESSION, client_id));
        writes.delete(&keys::named(keys::NEXT_SEQ, client_id));
        effects.push(Effect::SessionEnded {
            expired,
            client_id: client_id.to_owned(),
            epoch: SessionEpoch(session.record.epoch),
        });
        self.returned.extend(session.into_returned());
    }
}

impl StoredSession {
    fn new(mut record: log::Session) -> Box<Self> {
        record.subscriptions.shrink_to_fit();
        Box::new(StoredSession {
            record,
            queue: BTreeMap::new(),
            queue_bytes: 0,
            refs: RefQueue::default(),
            next_seq: 1,
            none_expires_before_ms: i64::MIN,
            own_records: None,
        })
    }

    /// Time at which the session expires, in epoch milliseconds; `None` while the client is
    /// connected.
    #[must_use]
    pub fn expires_ms(&self) -> Option<i64> {
        let record = &self.record;
        (!record.connected && record.expiry_s != NEVER)
            .then(|| record.disconnected_ms + 1000 * i64::from(record.expiry_s))
    }

    fn due_ms(&self) -> Option<i64> {
        if self.record.connected {
            return None;
        }
        [self.expires_ms(), self.record.will_due_ms]
            .into_iter()
            .flatten()
            .min()
    }

    /// Records the client's new connection. `present`: the session existed before.
    fn connect(&mut self, open: &log::OpenSession, epoch: ConnectionEpoch, present: bool) {
        let record = &mut self.record;
        record.connection_epoch = epoch.0;
        record.connected = true;
        record.expiry_s = open.expiry_s;
        if !open.owner.is_empty() {
            record.owner.clone_from(&open.owner);
        }
        record.will = open.will.clone().map(Box::new);
        if let Some(message) = record.will.as_mut().and_then(|will| will.message.as_mut()) {
            detach(message);
        }
        record.will_due_ms = None;
        record.away_revision = None;
        record.queued = present || open.expiry_s > 0;
        record.node = open.node;
        record.boot = open.boot;
    }

    fn save(&self, writes: &mut dyn Writes) {
        writes.put(
            &keys::named(keys::SESSION, &self.record.client_id),
            &self.record.encode_to_vec(),
        );
    }
}

/// The run of the node that serves the session; `None` while the client is offline.
fn run_of(record: &log::Session) -> Option<NodeRun> {
    record.connected.then_some(NodeRun {
        node: NodeId(record.node),
        boot: record.boot,
    })
}
