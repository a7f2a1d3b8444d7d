//! The client's replicated queue: the messages for the client, and its acknowledgements.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_mqtt::packet::PacketId;
use meridian_mqtt::session::{Dropped, LOOSE_HANDLES};
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{ConnectionEpoch, OpenedSession, ShardState, log, message_bytes};

use super::publish::Submission;
use super::{Acknowledged, Connection, Link, Stream, count_dropped};
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::{Outgoing, ShardIndex, qos};
use meridian_core::session::SessionHandle;
use meridian_core::shards::{Proposal, Waiter};
use meridian_core::spans;

/// Entries that the session holds at a time; the rest stays in the queue.
const TAKEN_MAX: usize = 128;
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

impl Link {
    /// Takes up to `room` entries that follow the last one that the session got, as
    /// [`take_entries`] does. Notes whether there may be more.
    fn next_entries(
        &mut self,
        broker: &Broker,
        room: usize,
    ) -> Option<Vec<(u64, log::QueuedMessage)>> {
        let connection = self.logged?.connection_epoch;
        let NextEntries { entries, is_held } = {
            let state = broker.shards.get(self.home).state.lock();
            take_entries(&state, &self.handle, connection, self.queue_high, room)?
        };
        self.queue_more = entries.len() == room || is_held;
        if is_held {
            // The next command reports when the log has the acknowledgements, even if there is none
            // left to send.
            self.queue_held = true;
            self.acknowledged.get_or_insert_default();
        }
        Some(entries)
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
pub(super) fn sent_before(opened: &OpenedSession, taken_upto: Option<u64>) -> usize {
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

impl<S: Stream> Connection<S> {
    /// Takes as many entries from the queue as the session has room for. Returns whether it took
    /// any.
    pub(super) fn pull_queue(&mut self) -> bool {
        let Some(link) = &mut self.link else {
            return false;
        };
        if !link.queue_more || link.queue_held || link.queue_taken >= TAKEN_MAX {
            return false;
        }
        let room = TAKEN_MAX - link.queue_taken;
        let Some(entries) = link.next_entries(&self.broker, room) else {
            return false;
        };
        let now_ms = self.broker.dispatch.clocks.message_ms();
        let now = runtime::now();
        for (seq, queued) in &entries {
            link.queue_high = *seq;
            link.queue_taken += 1;
            let message = queued.message.as_ref().and_then(Outgoing::from_message);
            // The client may have lost the right to a message that an earlier subscription brought.
            // It may also have left the shared subscription that chose it.
            let is_withheld = message
                .as_ref()
                .is_some_and(|message| !self.context.rights.may_receive(&message.topic));
            let groups: Vec<TopicFilter> = (queued.groups.iter())
                .filter_map(|group| group.parse().ok())
                .collect();
            if is_withheld || link.has_left(&groups) {
                link.withhold(*seq, queued);
                link.queue_taken -= 1;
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
                self.session.deliver(delivery, now)
            });
            match delivered {
                Some(Ok(())) => {}
                // The entry stays in the queue. It is taken again later, or by the next connection.
                Some(Err(Dropped::Full | Dropped::Closed)) => {
                    link.queue_high = seq - 1;
                    link.queue_taken -= 1;
                    link.queue_more = true;
                    return false;
                }
                // It will never be sent to this client.
                Some(Err(Dropped::Expired | Dropped::TooLarge)) | None => {
                    if let Some(Err(dropped)) = delivered {
                        count_dropped(dropped, &self.broker.counters);
                    }
                    link.acknowledged.get_or_insert_default().settled.push(*seq);
                    link.queue_taken -= 1;
                }
            }
        }
        !entries.is_empty()
    }

    pub(super) fn settled(&mut self, seq: u64) {
        let Some(link) = &mut self.link else { return };
        if seq >= LOOSE_HANDLES {
            if let Some(shared) = &mut link.shared {
                shared.taken.remove(&seq);
            }
        } else if seq > 0 {
            let acknowledged = link.acknowledged.get_or_insert_default();
            acknowledged.settled.push(seq);
            link.queue_taken = link.queue_taken.saturating_sub(1);
        }
    }

    /// Moves message `seq` of the queue behind all others. It is sent again from there, with
    /// another packet identifier.
    pub(super) fn owe_again(&mut self, seq: u64) -> Option<Submission> {
        let link = self.link.as_ref()?;
        let (home, session_epoch) = (link.home, link.logged?.epoch.0);
        let client_id = link.client_id.as_str().to_owned();
        let queued = {
            let state = self.broker.shards.get(home).state.lock();
            let (session, limits) = (state.session(&client_id)?, state.settings());
            let queued = session.queue.get(&seq)?.queued.clone()?;
            let bytes = queued.message.as_ref().map_or(0, message_bytes);
            let has_room = session.queue_bytes + bytes <= limits.queue_bytes_max
                && (session.queue.len() as u64) < limits.queue_messages_max;
            // Without room, the message would be lost. It stays where it is, and the next
            // connection sends it again.
            has_room.then_some(queued)?
        };
        tracing::debug!(
            client = client_id,
            "Client acknowledged many later messages, but not this one: redelivering it"
        );
        // The log settles the entry after the command below.
        self.settled(seq);
        let command = log::command::Body::Subscribe(log::Subscribe {
            client_id,
            session_epoch,
            subscriptions: Vec::new(),
            retained: vec![queued],
        });
        Some(Submission::Command(
            home,
            Box::new(Proposal {
                command,
                connection: None,
                waiter: Waiter::None,
            }),
        ))
    }

    pub(super) fn received(&mut self, seq: u64, id: PacketId) {
        if let Some(link) = &mut self.link {
            let acknowledged = link.acknowledged.get_or_insert_default();
            acknowledged.received.push((seq, id));
        }
    }

    /// Returns the client's acknowledgements, for its home shard. PUBREL is sent when they are
    /// applied.
    pub(super) fn settle(&mut self) -> Option<(ShardIndex, Box<Proposal>)> {
        let link = self.link.as_mut()?;
        link.acknowledged.as_ref()?;
        let session_epoch = link.logged?.epoch.0;
        let Acknowledged { settled, received } = *link.acknowledged.take()?;
        let (received, ids): (Vec<u64>, Vec<PacketId>) = received.into_iter().unzip();
        let command = log::command::Body::Settle(log::Settle {
            client_id: link.client_id.as_str().to_owned(),
            session_epoch,
            settled,
            received,
        });
        let waiter = if ids.is_empty() && !link.queue_held {
            Waiter::None
        } else {
            Waiter::Receiver {
                session: Arc::clone(&link.handle),
                connection: link.connection,
                ids,
            }
        };
        Some((
            link.home,
            Box::new(Proposal {
                command,
                // Positions in the queue are never reused, so a late copy does no harm.
                connection: None,
                waiter,
            }),
        ))
    }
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
