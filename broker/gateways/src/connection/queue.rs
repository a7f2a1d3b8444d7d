//! The client's replicated queue: the messages for the client, and its acknowledgements.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::{RoutedMessage, qos};
use meridian_core::session::{SessionHandle, SharedDelivery};
use meridian_core::shards::{Proposal, Waiter};
use meridian_core::spans;
use meridian_mqtt::packet::{PacketId, QoS};
use meridian_mqtt::session::{Dropped, LOOSE_HANDLES, Resume, Session};
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{
    ConnectionEpoch, OpenedSession, ShardState, log, message_bytes, packet_id_of,
};

use super::groups::SharedMessages;
use super::link::AcceptedClient;
use super::scope::{SessionScope, count_dropped, count_withheld};
use super::submission::ShardSubmission;

/// Entries that the session holds at a time; the rest stays in the queue.
pub(super) const TAKEN_MAX: usize = 128;
/// Entries that may have been sent and are still in the queue. Acknowledged ones are, until the log
/// has removed them, which takes long without a leader. After the loss of this node, nothing says
/// how many were sent, and the next connection sends as many again with DUP.
const SENT_MAX: usize = 1024;

/// Entries of the queue for a connection.
struct NextEntries {
    entries: Vec<(u64, log::QueuedMessage)>,
    /// Whether [`SENT_MAX`] keeps further entries back.
    is_held: bool,
}

/// How far a connection has come in the queue of its session.
#[derive(Default)]
pub(super) struct QueueProgress {
    /// The last entry of the replicated queue that went to the session.
    high: u64,
    /// The last entry that an earlier connection may have sent.
    resumed_upto: u64,
    /// Entries of the queue that the session has.
    pub(super) taken: usize,
    /// There may be more in the queue.
    pub(super) more: bool,
    /// Nothing more is taken until the log has some of the client's acknowledgements.
    held: bool,
    /// Acknowledgements of the client that are still to be reported to its home shard.
    acknowledged: Option<Box<AcknowledgedEntries>>,
}

/// Entries of the replicated queue.
#[derive(Debug, Default)]
struct AcknowledgedEntries {
    /// Entries that are finished and leave the queue.
    settled: Vec<u64>,
    /// QoS 2 entries that the client has received. Their flows go on once the log has recorded it.
    received: Vec<(u64, PacketId)>,
}

impl QueueProgress {
    /// Returns the queue entries that the client may have received on an earlier connection. They
    /// are sent again as redeliveries.
    pub(super) fn resume(
        &mut self,
        scope: &SessionScope<'_>,
        shared: &mut SharedMessages,
        opened: OpenedSession,
    ) -> Vec<Resume> {
        let link = scope.link;
        let sent = sent_before(&opened, link.handle.sent_upto());
        let now_ms = scope.broker.dispatch.clocks.message_ms();
        let mut resume = Vec::new();
        for (seq, entry) in opened.queue.into_iter().take(sent) {
            let packet_id = PacketId(packet_id_of(seq));
            let queued = entry.queued.as_ref();
            let message = queued
                .and_then(|queued| queued.message.as_ref())
                .and_then(RoutedMessage::from_message);
            let withheld = message
                .as_ref()
                .is_some_and(|message| !scope.context.rights.may_receive(&message.topic));
            self.high = seq;
            if withheld {
                if let Some(queued) = queued.filter(|queued| qos(queued.qos) == QoS::AtLeastOnce) {
                    self.withhold(shared, seq, queued);
                    continue;
                }
                // The client may know of this QoS 2 flow. PUBREL ends it without revealing the
                // message.
                count_withheld();
            }
            self.taken += 1;
            resume.push(match (queued, message) {
                (Some(queued), Some(message)) if !withheld => Resume::Publish(message.delivery(
                    qos(queued.qos),
                    queued.retain,
                    queued.subscription_ids.clone(),
                    now_ms,
                    seq.try_into().ok(),
                )),
                _ => Resume::Released {
                    packet_id,
                    handle: seq,
                },
            });
        }
        link.handle.set_sent_upto(self.high);
        self.resumed_upto = self.high;
        resume
    }

    /// Takes up to `room` entries that follow the last one that the session got, as
    /// [`take_entries`] does. Notes whether there may be more.
    fn next_entries(
        &mut self,
        broker: &Broker,
        link: &AcceptedClient,
        room: usize,
    ) -> Option<Vec<(u64, log::QueuedMessage)>> {
        let connection = link.logged?.connection_epoch;
        let NextEntries { entries, is_held } = {
            let state = broker.shards.get(link.home).state.lock();
            take_entries(&state, &link.handle, connection, self.high, room)?
        };
        self.more = entries.len() == room || is_held;
        if is_held {
            // The next command reports when the log has the acknowledgements, even if there is none
            // left to send.
            self.held = true;
            self.acknowledged.get_or_insert_default();
        }
        Some(entries)
    }

    /// Takes as many entries from the queue as the session has room for. Returns whether it took
    /// any.
    pub(super) fn pull(
        &mut self,
        scope: &mut SessionScope<'_>,
        shared: &mut SharedMessages,
    ) -> bool {
        let link = scope.link;
        if !self.more || self.held || self.taken >= TAKEN_MAX {
            return false;
        }
        let room = TAKEN_MAX - self.taken;
        let Some(entries) = self.next_entries(scope.broker, link, room) else {
            return false;
        };
        let now_ms = scope.broker.dispatch.clocks.message_ms();
        let now = runtime::now();
        for (seq, queued) in &entries {
            self.high = *seq;
            self.taken += 1;
            let message = queued
                .message
                .as_ref()
                .and_then(RoutedMessage::from_message);
            // The client may have lost the right to a message that an earlier subscription brought.
            // It may also have left the shared subscription that chose it.
            let is_withheld = message
                .as_ref()
                .is_some_and(|message| !scope.context.rights.may_receive(&message.topic));
            let groups: Vec<TopicFilter> = (queued.groups.iter())
                .filter_map(|group| group.parse().ok())
                .collect();
            if is_withheld || link.has_left(&groups) {
                self.withhold(shared, *seq, queued);
                self.taken -= 1;
                continue;
            }
            let delivered = message.map(|message| {
                spans::end(spans::begin(), spans::DELIVER, &message);
                let delivery = message.delivery(
                    qos(queued.qos),
                    queued.retain,
                    queued.subscription_ids.clone(),
                    now_ms,
                    (*seq).try_into().ok(),
                );
                scope.session.deliver(delivery, now)
            });
            match delivered {
                Some(Ok(())) => {}
                // The entry stays in the queue. It is taken again later, or by the next connection.
                Some(Err(Dropped::Full | Dropped::Closed)) => {
                    self.high = seq - 1;
                    self.taken -= 1;
                    self.more = true;
                    return false;
                }
                // It will never be sent to this client.
                Some(Err(Dropped::Expired | Dropped::TooLarge)) | None => {
                    if let Some(Err(dropped)) = delivered {
                        count_dropped(dropped, &scope.broker.counters);
                    }
                    self.remove(*seq);
                    self.taken -= 1;
                }
            }
        }
        !entries.is_empty()
    }

    /// Withholds entry `seq`, which the client may no longer have. The shared subscriptions that
    /// chose the client choose another member.
    fn withhold(&mut self, shared: &mut SharedMessages, seq: u64, queued: &log::QueuedMessage) {
        if let Some(shared_delivery) = SharedDelivery::from_queued(queued) {
            shared.withhold(seq, shared_delivery);
        } else {
            count_withheld();
            self.remove(seq);
        }
    }

    /// Has the log remove entry `seq`, which the session does not have.
    pub(super) fn remove(&mut self, seq: u64) {
        self.acknowledged.get_or_insert_default().settled.push(seq);
    }

    /// The client has acknowledged the delivery with this handle.
    pub(super) fn settled(&mut self, shared: &mut SharedMessages, handle: u64) {
        if handle >= LOOSE_HANDLES {
            shared.acknowledged(handle);
        } else if handle > 0 {
            self.remove(handle);
            self.taken = self.taken.saturating_sub(1);
        }
    }

    /// Moves message `seq` of the queue behind all others. It is sent again from there, with
    /// another packet identifier.
    pub(super) fn owe_again(
        &mut self,
        broker: &Broker,
        link: &AcceptedClient,
        seq: u64,
    ) -> Option<ShardSubmission> {
        let queued = {
            let state = broker.shards.get(link.home).state.lock();
            let (session, limits) = (state.session(&link.client_id)?, state.settings());
            let queued = session.queue.get(&seq)?.queued.clone()?;
            let bytes = queued.message.as_ref().map_or(0, message_bytes);
            let has_room = session.queue_bytes + bytes <= limits.queue_bytes_max
                && (session.queue.len() as u64) < limits.queue_messages_max;
            // Without room, the message would be lost. It stays where it is, and the next
            // connection sends it again.
            has_room.then_some(queued)?
        };
        let command = link.add_to_session(Vec::new(), vec![queued])?;
        tracing::debug!(
            client = %link.client_id,
            "Client acknowledged many later messages, but not this one: redelivering it"
        );
        // The log settles the entry after the command below.
        self.remove(seq);
        self.taken = self.taken.saturating_sub(1);
        let proposal = Proposal {
            command,
            connection: None,
            waiter: Waiter::None,
        };
        Some(ShardSubmission::Command(link.home, Box::new(proposal)))
    }

    /// The client has received the QoS 2 entry `seq`.
    pub(super) fn received(&mut self, seq: u64, id: PacketId) {
        let acknowledged = self.acknowledged.get_or_insert_default();
        acknowledged.received.push((seq, id));
    }

    /// Returns the client's acknowledgements, for its home shard. PUBREL is sent when they are
    /// applied.
    pub(super) fn settle(&mut self, link: &AcceptedClient) -> Option<ShardSubmission> {
        self.acknowledged.as_ref()?;
        let session_epoch = link.logged?.epoch.0;
        let AcknowledgedEntries { settled, received } = *self.acknowledged.take()?;
        let (received, ids): (Vec<u64>, Vec<PacketId>) = received.into_iter().unzip();
        let command = log::command::Body::Settle(log::Settle {
            client_id: link.client_id.as_str().to_owned(),
            session_epoch,
            settled,
            received,
        });
        let waiter = if ids.is_empty() && !self.held {
            Waiter::None
        } else {
            Waiter::Receiver {
                session: Arc::clone(&link.handle),
                connection: link.connection,
                ids,
            }
        };
        Some(ShardSubmission::Command(
            link.home,
            Box::new(Proposal {
                command,
                // Positions in the queue are never reused, so a late copy does no harm.
                connection: None,
                waiter,
            }),
        ))
    }

    /// The log has the acknowledgements of the last [`QueueProgress::settle`].
    pub(super) fn committed(&mut self) {
        self.held = false;
    }

    /// Returns the queue position from which on the client was certainly sent nothing.
    pub(super) fn unsent_from(&self, session: &Session) -> u64 {
        let unsent: BTreeSet<u64> = session.unsent().collect();
        // An earlier connection may have sent the entries before these.
        let mut taken = (self.resumed_upto + 1..=self.high).rev();
        let last_sent = taken.find(|seq| !unsent.contains(seq));
        last_sent.unwrap_or(self.resumed_upto) + 1
    }
}

/// Takes up to `room` entries after entry `after` for a connection of the session. Returns `None`
/// if the home shard does not know the session, or has given it to another connection: that one
/// takes newer entries for new, and would send them again without DUP.
fn take_entries(
    state: &ShardState,
    handle: &SessionHandle,
    connection: ConnectionEpoch,
    after: u64,
    room: usize,
) -> Option<NextEntries> {
    let session = state.session(&handle.client_id)?;
    if !session.is_connected_by(connection) {
        return None;
    }
    let is_long = session.queue.len() > SENT_MAX;
    let sent = if is_long {
        sent_at_most(&session.queue, after, room)
    } else {
        0
    };
    let sendable = SENT_MAX - sent;
    let following = session.queue.range(after + 1..).take(sendable);
    // The client has received the messages of the other entries.
    let entries = following.filter_map(|(seq, entry)| Some((*seq, entry.queued.clone()?)));
    let entries: Vec<_> = entries.take(room).collect();
    let is_held =
        entries.len() < room && is_long && session.queue.range(after + 1..).nth(sendable).is_some();
    // Noted while the state is locked: as soon as it is not, the session may be given to the next
    // connection, which must know of these entries.
    if let Some((last, _)) = entries.last() {
        handle.note_taken(*last);
    }
    Some(NextEntries { entries, is_held })
}

/// Returns how many entries there are up to entry `after`, but at most [`SENT_MAX`]. Counts them
/// only if the limit may be near, because this function is called for every few messages.
fn sent_at_most(queue: &BTreeMap<u64, log::QueueEntry>, after: u64, room: usize) -> usize {
    let first = queue.first_key_value().map_or(after, |(seq, _)| *seq);
    let span = usize::try_from((after + 1).saturating_sub(first)).unwrap_or(usize::MAX);
    if span.saturating_add(room) <= SENT_MAX {
        return span;
    }
    queue.range(..=after).take(SENT_MAX).count()
}

/// Returns how many entries of the queue, beginning with the oldest one, earlier connections may
/// have sent. `taken_upto` is the last entry that they took, if this node knows it.
fn sent_before(opened: &OpenedSession, taken_upto: Option<u64>) -> usize {
    let may_be_sent = |(at, (seq, entry)): (usize, &(u64, log::QueueEntry))| {
        let was_taken = match taken_upto {
            Some(taken_upto) => *seq <= taken_upto,
            // How many messages the client takes at once now says nothing about earlier
            // connections.
            None => at < SENT_MAX,
        };
        entry.released || was_taken && *seq < opened.unsent_from
    };
    // Entries are sent in their order: those before one that was sent were sent, too.
    let last = opened.queue.iter().enumerate().rposition(may_be_sent);
    last.map_or(0, |last| last + 1)
}

#[cfg(test)]
mod tests {
    use meridian_shard::log::command::Body;
    use meridian_shard::{FenceCatalog, MemoryStore, Reply, SessionEpoch};

    use super::*;

    fn apply(state: &mut ShardState, body: Body) -> Reply {
        let command = log::Command {
            body: Some(body),
            connection: None,
        };
        let entry = log::Entry {
            commands: vec![command],
            ..Default::default()
        };
        let applied = state.apply(entry, &mut MemoryStore::default(), &mut Vec::new());
        applied.replies.into_iter().next().expect("a reply")
    }

    /// Connects client `c`.
    fn open(state: &mut ShardState) -> OpenedSession {
        let open = log::OpenSession {
            client_id: "c".to_owned(),
            expiry_s: 10,
            ..Default::default()
        };
        let Reply::Opened(opened) = apply(state, Body::OpenSession(open)) else {
            panic!("the session was not opened");
        };
        *opened
    }

    /// A shard with a connected client, whose queue has `count` messages.
    fn with_queue(count: usize) -> (ShardState, OpenedSession) {
        let nothing = MemoryStore::default();
        let mut state = ShardState::restore("s", FenceCatalog::default(), &nothing);
        let settings = log::Settings {
            queue_messages_max: 65_000,
            ..*state.settings()
        };
        apply(&mut state, Body::Settings(settings));
        let opened = open(&mut state);
        let message = log::QueuedMessage {
            qos: 2,
            ..Default::default()
        };
        let enqueue = log::Subscribe {
            client_id: "c".to_owned(),
            session_epoch: opened.epoch.0,
            subscriptions: Vec::new(),
            retained: vec![message; count],
        };
        assert_eq!(apply(&mut state, Body::Subscribe(enqueue)), Reply::Done);
        (state, opened)
    }

    /// A connection writes its last messages to the client although the session has a new one.
    #[test]
    fn entries_may_be_sent_from_the_moment_when_a_connection_takes_them() {
        let (mut state, opened) = with_queue(4);
        let receive = log::Settle {
            client_id: "c".to_owned(),
            session_epoch: opened.epoch.0,
            settled: Vec::new(),
            received: vec![2],
        };
        assert_eq!(apply(&mut state, Body::Settle(receive)), Reply::Done);

        let handle = SessionHandle::new("c", None);
        let take = |connection: u64, after: u64| {
            let connection = ConnectionEpoch(connection);
            let next = take_entries(&state, &handle, connection, after, 2)?;
            let entries = next.entries.iter();
            Some(entries.map(|(seq, _)| *seq).collect::<Vec<u64>>())
        };
        let connection = opened.connection_epoch.0;
        assert_eq!(take(connection, 0), Some(vec![1, 3]));
        assert_eq!(handle.sent_upto(), Some(3));
        assert_eq!(take(connection + 1, 3), None);
        assert_eq!(handle.sent_upto(), Some(3));
    }

    /// Without a leader, the log does not get the acknowledgements of a client that goes on.
    #[test]
    fn a_client_is_sent_no_more_than_its_next_connection_sends_again() {
        let (mut state, opened) = with_queue(2 * SENT_MAX);
        let handle = SessionHandle::new("c", None);
        let mut sent = 0;
        loop {
            let connection = opened.connection_epoch;
            let next = take_entries(&state, &handle, connection, sent, TAKEN_MAX);
            let next = next.expect("the client is connected");
            sent = next.entries.last().map_or(sent, |(seq, _)| *seq);
            if next.is_held {
                break;
            }
        }
        assert_eq!(sent, SENT_MAX as u64);
        // The node is lost. The next one does not know how many messages were sent.
        let next = open(&mut state);
        assert_eq!(sent_before(&next, None), SENT_MAX);
        let settle = log::Settle {
            client_id: "c".to_owned(),
            session_epoch: next.epoch.0,
            settled: (1..=10).collect(),
            received: Vec::new(),
        };
        assert_eq!(apply(&mut state, Body::Settle(settle)), Reply::Done);
        let next = take_entries(&state, &handle, next.connection_epoch, sent, TAKEN_MAX);
        let next = next.expect("the client is connected");
        assert_eq!((next.entries.len(), next.is_held), (10, true));
    }

    #[test]
    fn entries_were_sent_before_if_they_were_taken_or_a_later_one_has_arrived() {
        let opened = |released: Option<u64>, unsent_from: u64| {
            let entry = |seq| {
                let entry = log::QueueEntry {
                    queued: None,
                    released: released == Some(seq),
                };
                (seq, entry)
            };
            OpenedSession {
                present: true,
                epoch: SessionEpoch(1),
                connection_epoch: ConnectionEpoch(2),
                queue: (1..=2000).map(entry).collect(),
                unsent_from,
            }
        };
        for (taken_upto, released, unsent_from, sent) in [
            (Some(0), None, 2001, 0),
            (Some(5), None, 2001, 5),
            (Some(5), None, 4, 3),
            (None, None, 2001, SENT_MAX),
            (None, None, 4, 3),
            (None, Some(1500), 2001, 1500),
        ] {
            let opened = opened(released, unsent_from);
            assert_eq!(
                sent_before(&opened, taken_upto),
                sent,
                "{taken_upto:?} {released:?} {unsent_from}"
            );
        }
    }
}
