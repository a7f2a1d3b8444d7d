//! The queues of sessions: messages that wait for a client, or for its acknowledgement.
//!
//! `handover ─► **queue** ─► connection ─► settle`. A message in the queue belongs to the session
//! until the client has acknowledged it.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::ops::Bound;

use prost::Message as _;

use super::{StoredSession, StoredSessions};
use crate::effect::{DropReason, Effect, Reply};
use crate::epoch::ConnectionEpoch;
use crate::message::{MessageTotals, detach, expires_ms, message_bytes};
use crate::store::Writes;
use crate::{keys, log};

/// Queue limit of a session that ends with its connection: the number of packet identifiers. Only
/// shared subscriptions put messages into such a queue. Messages beyond the limit are dropped.
const LIVE_QUEUE_MAX: u64 = 65_535;

/// The packet identifier of message `seq` in a queue. It never changes.
///
/// It follows from the sequence number. So a message that is sent again after the loss of a node
/// has the identifier that the client knows, without a log entry for it. No two messages that
/// [may be sent](StoredSession::sendable_below) share an identifier.
#[must_use]
pub fn packet_id_of(seq: u64) -> NonZeroU16 {
    let id = (seq - 1) % u64::from(u16::MAX) + 1;
    u16::try_from(id)
        .ok()
        .and_then(NonZeroU16::new)
        .expect("1…65,535 by the modulus")
}

/// Limits of a session's queue, and the time for the expiry of its messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueLimits {
    pub(crate) messages_max: u64,
    pub(crate) bytes_max: u64,
    /// See [`log::Enqueue::offline_max`].
    pub(crate) offline_max: Option<u64>,
    /// The log's time, epoch milliseconds.
    pub(crate) now_ms: i64,
}

/// The revisions of the subscriptions on which the items of a command are based.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ItemRevisions {
    pub(crate) matched: u64,
    /// That at which members of shared subscriptions were chosen. The handover does not know it,
    /// because an earlier leader may have chosen them.
    pub(crate) chosen: Option<u64>,
}

impl ItemRevisions {
    pub(super) fn both(revision: u64) -> Self {
        ItemRevisions {
            matched: revision,
            chosen: Some(revision),
        }
    }
}

/// Result of a search in the queues of some sessions.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct QueueSearch {
    /// Client id of the last session that was searched.
    pub upto: String,
    /// Keys of the devices with messages in the queues.
    pub devices: BTreeSet<String>,
}

impl StoredSessions {
    /// See [`StoredSession::expired`].
    pub(crate) fn expired_of(&mut self, client_id: &str, now_ms: i64) -> Vec<u64> {
        let session = self.by_client.get_mut(client_id);
        session.map_or_else(Vec::new, |session| session.expired(now_ms))
    }

    /// Takes the messages that go back to their shared subscriptions.
    pub(crate) fn take_returned(&mut self) -> Vec<log::QueuedMessage> {
        std::mem::take(&mut self.returned)
    }

    pub(crate) fn enqueue(
        &mut self,
        item: log::EnqueueItem,
        revisions: ItemRevisions,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if item.refs.is_some() && item.queued.is_none() {
            return self.enqueue_refs(item, revisions, limits, writes, effects);
        }
        let Some(queued) = item.queued else {
            if let Some(session) = self.current(&item.client_id, item.session_epoch) {
                session.lose(item.loss, DropReason::QueueFull, writes, effects);
            }
            return;
        };
        let mut queued = Some(queued);
        self.change_queue(&item.client_id, item.session_epoch, |session, _| {
            let wanted =
                (queued.take()).filter(|it| !session.has_unsubscribed(it, revisions.matched));
            if let Some(wanted) = wanted {
                session.enqueue(wanted, item.loss, limits, writes, effects);
            }
        });
        // The session has ended since it was chosen.
        (self.returned).extend(queued.filter(|queued| !queued.groups.is_empty()));
    }

    pub(crate) fn settle(
        &mut self,
        settle: &log::Settle,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let (client_id, epoch) = (&settle.client_id, settle.session_epoch);
        let settled = self.change_queue(client_id, epoch, |session, orphans| {
            session.forget_losses(&settle.told, writes);
            session.settle_refs(settle, orphans, writes, effects);
            session.settle_copies(settle, writes);
        });
        settled.map_or(Reply::Stale, |()| Reply::Done)
    }

    /// See [`crate::ShardState::search_queues`].
    pub(crate) fn search(
        &self,
        after: &str,
        visits_max: usize,
        device_of: impl Fn(&log::Message) -> Option<String>,
    ) -> Option<QueueSearch> {
        let mut search = QueueSearch::default();
        let mut visits = 0;
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        for (client_id, session) in self.by_client.range::<str, _>(behind) {
            let messages = session.queue.values().filter_map(|it| message_of(it));
            search.devices.extend(messages.filter_map(&device_of));
            search.upto.clone_from(client_id);
            visits += 1 + session.queue.len();
            if visits >= visits_max {
                break;
            }
        }
        (visits > 0).then_some(search)
    }

    /// Erases the messages for which `is_selected` returns true from the queues of the sessions
    /// after client id `after`, up to `upto`.
    pub(crate) fn erase(
        &mut self,
        (after, upto): (&str, &str),
        is_selected: impl Fn(&log::Message) -> bool,
        writes: &mut dyn Writes,
    ) {
        if after >= upto {
            return;
        }
        let clients = (Bound::Excluded(after), Bound::Included(upto));
        for (_, session) in self.by_client.range_mut::<str, _>(clients) {
            let before = session.kept();
            session.erase(&is_selected, writes);
            self.kept.change(before, session.kept());
            self.readers.update(session);
        }
    }
}

impl StoredSession {
    /// Number and bytes of the messages in the queue. A QoS 2 message that the client has received
    /// counts with 0 bytes.
    pub(super) fn kept(&self) -> MessageTotals {
        let copies = MessageTotals {
            messages: self.queue.len() as u64,
            bytes: self.queue_bytes,
        };
        copies + self.refs.totals()
    }

    fn settle_copies(&mut self, settle: &log::Settle, writes: &mut dyn Writes) {
        let client_id = &settle.client_id;
        for seq in &settle.received {
            if let Some(entry) = self.queue.get_mut(seq) {
                self.queue_bytes -= bytes_of(entry);
                // Only the packet identifier is still needed [MQTT-4.3.3-8].
                **entry = log::QueueEntry {
                    queued: None,
                    released: true,
                };
                writes.put(
                    &keys::numbered(keys::QUEUE, client_id, *seq),
                    &entry.encode_to_vec(),
                );
            }
        }
        for seq in &settle.settled {
            if let Some(entry) = self.queue.remove(seq) {
                self.queue_bytes -= bytes_of(&entry);
                writes.delete(&keys::numbered(keys::QUEUE, client_id, *seq));
            }
        }
    }

    pub(super) fn enqueue(
        &mut self,
        queued: log::QueuedMessage,
        loss: Option<log::LostEvents>,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let bytes = queued.message.as_ref().map_or(0, message_bytes);
        if !self.has_room(bytes, limits) {
            self.drop_expired(limits.now_ms, writes, effects);
        }
        if !self.has_room(bytes, limits) {
            let reason = DropReason::QueueFull;
            return match loss {
                Some(loss) => self.lose([loss], reason, writes, effects),
                None => effects.push(Effect::Dropped { reason }),
            };
        }
        self.put_copy(self.next_seq, queued, writes);
        self.next_seq += 1;
        self.save_next_seq(writes);
        self.wake_connection(effects);
    }

    pub(super) fn save_next_seq(&self, writes: &mut dyn Writes) {
        let key = keys::named(keys::NEXT_SEQ, &self.record.client_id);
        writes.put(&key, &self.next_seq.to_be_bytes());
    }

    pub(super) fn put_copy(
        &mut self,
        seq: u64,
        mut queued: log::QueuedMessage,
        writes: &mut dyn Writes,
    ) {
        if let Some(message) = &mut queued.message {
            detach(message);
        }
        let entry = log::QueueEntry {
            queued: Some(queued),
            released: false,
        };
        self.queue_bytes += bytes_of(&entry);
        let message = entry.queued.as_ref().and_then(|q| q.message.as_ref());
        if let Some(expires) = message.and_then(expires_ms) {
            self.none_expires_before_ms = expires.min(self.none_expires_before_ms);
        }
        writes.put(
            &keys::numbered(keys::QUEUE, &self.record.client_id, seq),
            &entry.encode_to_vec(),
        );
        self.queue.insert(seq, Box::new(entry));
    }

    /// Lets the client's connection look at the queue.
    pub(super) fn wake_connection(&self, effects: &mut Vec<Effect>) {
        let own = &self.record.client_id;
        let is_told =
            matches!(effects.last(), Some(Effect::Queued { client_id }) if client_id == own);
        if self.record.connected && !is_told {
            let client_id = own.clone();
            effects.push(Effect::Queued { client_id });
        }
    }

    /// The messages that go back to the shared subscriptions that had chosen this session. A QoS 2
    /// message that may have been sent to this client must not go to another one [MQTT-4.8.2-5].
    pub(super) fn into_returned(self) -> impl Iterator<Item = log::QueuedMessage> {
        let unsent_from = self.unsent_from();
        let queue = self.queue.into_iter();
        queue.filter_map(move |(seq, entry)| {
            let may_go = |queued: &log::QueuedMessage| {
                !queued.groups.is_empty() && (queued.qos < 2 || seq >= unsent_from)
            };
            entry.queued.filter(may_go)
        })
    }

    fn has_room(&self, bytes: u64, limits: QueueLimits) -> bool {
        let is_span_full = self.queue.first_key_value().is_some_and(|(oldest, _)| {
            // Packet identifiers repeat after 65,535 messages, and the oldest message still uses
            // its own.
            self.next_seq - oldest >= u64::from(u16::MAX)
        });
        let messages_max = if self.record.queued {
            limits.messages_max
        } else {
            LIVE_QUEUE_MAX
        };
        (self.queue.len() as u64) < messages_max
            && self.queue_bytes + bytes <= limits.bytes_max
            && (!is_span_full || self.record.has_had_refs)
    }

    /// Drops messages that expired before they were sent to any connection [MQTT-3.3.2-5]. Messages
    /// that the client may have received stay, so that their delivery can be completed.
    fn drop_expired(&mut self, now_ms: i64, writes: &mut dyn Writes, effects: &mut Vec<Effect>) {
        if self.record.connected || now_ms < self.none_expires_before_ms {
            return;
        }
        let (expired, alive): (Vec<_>, Vec<_>) =
            self.expiring().partition(|(_, expires)| *expires <= now_ms);
        let next = alive.iter().map(|(_, expires)| *expires).min();
        self.none_expires_before_ms = next.unwrap_or(i64::MAX);
        for (seq, _) in expired {
            if let Some(entry) = self.queue.remove(&seq) {
                self.queue_bytes -= bytes_of(&entry);
                writes.delete(&keys::numbered(keys::QUEUE, &self.record.client_id, seq));
                effects.push(Effect::Dropped {
                    reason: DropReason::Expired,
                });
            }
        }
    }

    /// Sequence numbers of the messages that expired before they were sent to any connection.
    /// Changes no replicated state.
    fn expired(&mut self, now_ms: i64) -> Vec<u64> {
        if self.record.connected || now_ms < self.none_expires_before_ms {
            return Vec::new();
        }
        let expiring: Vec<(u64, i64)> = self.expiring().collect();
        let first = expiring.iter().map(|(_, expires)| *expires).min();
        self.none_expires_before_ms = first.unwrap_or(i64::MAX);
        let expired = expiring.into_iter().filter(|(_, at)| *at <= now_ms);
        expired.map(|(seq, _)| seq).collect()
    }

    /// The unsent messages that have an expiry time: sequence number, and time in epoch
    /// milliseconds.
    fn expiring(&self) -> impl Iterator<Item = (u64, i64)> {
        let unsent = self.queue.range(self.record.unsent_from..);
        unsent.filter_map(|(seq, entry)| {
            let message = entry.queued.as_ref()?.message.as_ref()?;
            Some((*seq, expires_ms(message)?))
        })
    }

    fn erase(&mut self, is_selected: impl Fn(&log::Message) -> bool, writes: &mut dyn Writes) {
        let unsent_from = self.unsent_from();
        let found = self.queue.iter().filter_map(|(seq, entry)| {
            let is_selected = message_of(entry).is_some_and(&is_selected);
            is_selected.then_some(*seq)
        });
        for seq in found.collect::<Vec<u64>>() {
            let Some(entry) = self.queue.remove(&seq) else {
                continue;
            };
            self.queue_bytes -= bytes_of(&entry);
            let key = keys::numbered(keys::QUEUE, &self.record.client_id, seq);
            let qos = entry.queued.map_or(0, |queued| queued.qos);
            if qos < 2 || seq >= unsent_from {
                writes.delete(&key);
                continue;
            }
            // The client may have the message, and then keeps the packet identifier until PUBREL
            // comes. The next connection sends PUBREL instead of the message.
            let entry = log::QueueEntry {
                queued: Some(log::QueuedMessage {
                    qos,
                    ..Default::default()
                }),
                released: false,
            };
            writes.put(&key, &entry.encode_to_vec());
            self.queue.insert(seq, Box::new(entry));
        }
    }

    /// Whether the client is connected, by this connection. Only then may it take from the queue.
    #[must_use]
    pub fn is_connected_by(&self, connection: ConnectionEpoch) -> bool {
        self.record.connected && self.record.connection_epoch == connection.0
    }

    /// Messages from this sequence number on were certainly never sent.
    fn unsent_from(&self) -> u64 {
        if self.record.connected {
            u64::MAX
        } else {
            self.record.unsent_from
        }
    }
}

fn message_of(entry: &log::QueueEntry) -> Option<&log::Message> {
    entry.queued.as_ref()?.message.as_ref()
}

pub(super) fn bytes_of(entry: &log::QueueEntry) -> u64 {
    message_of(entry).map_or(0, message_bytes)
}
