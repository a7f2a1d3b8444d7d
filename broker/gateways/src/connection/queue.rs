//! The client's replicated queue: the messages for the client, and its acknowledgements.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::{RoutedMessage, qos};
use meridian_core::session::{SessionHandle, SharedDelivery};
use meridian_core::shards::{Proposal, Waiter};
use meridian_core::spans;
use meridian_mqtt::packet::{PacketId, QoS};
use meridian_mqtt::session::{Delivery, Dropped, LOOSE_HANDLES, Resume, Session};
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{
    ConnectionEpoch, EventRef, QueueItem, ShardState, StoredSession, log, message_bytes,
    packet_id_of,
};

use super::commands::withhold_outdated;
use super::groups::SharedMessages;
use super::link::AcceptedClient;
use super::loss_notice::{LossNotice, NOTICE_HANDLE};
use super::parked::ParkedShards;
use super::queued_events::{EventLookup, QueuedEvents};
use super::retained_order::RetainedOrder;
use super::scope::{SessionScope, count_dropped, count_withheld};
use super::settlement::Settlement;
use super::submission::ShardSubmission;

/// Entries that the session gets at a time, and their size. It gets the next ones when it has sent
/// these, so a client that does not read costs little memory.
const PAGE_MAX: usize = 128;
const PAGE_BYTES_MAX: usize = 256 << 10;

/// Entries of the queue for a connection.
struct NextEntries {
    entries: Vec<(u64, QueueItem)>,
    /// Whether [`StoredSession::sendable_below`] keeps further entries back.
    is_held: bool,
    lost: Vec<log::LostEvents>,
}

/// The packet that an entry of the queue leads to.
enum PreparedEntry {
    New(Delivery),
    Resumed(Resume),
    /// None: the client does not get the message.
    Skipped,
    /// None yet: the event has to be read first.
    Unread,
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
    pub(super) settlement: Settlement,
    pub(super) retained_order: RetainedOrder,
    events: QueuedEvents,
    notice: LossNotice,
    parked: ParkedShards,
    /// The last reference that the log was asked to park, or 0.
    parked_at: u64,
    /// Whether the connection has looked for recalled and parked references since it was woken.
    has_looked: bool,
}

/// A quarter of a queue. With a page of this size, half of it is left for new messages.
fn page_bytes_max(home: &ShardState) -> u64 {
    home.settings().queue_bytes_max / 4
}

/// The size at which a page of retained or past messages for a session is closed. Above 0.
pub(super) fn page_limit(broker: &Broker, link: &AcceptedClient) -> usize {
    let home = broker.shards.get(link.home).home_state();
    let bytes = home.map_or(u64::MAX, |home| page_bytes_max(&home));
    usize::try_from(bytes).unwrap_or(usize::MAX).max(1)
}

impl QueueProgress {
    /// Returns the queue entries that the client may have received on an earlier connection, up to
    /// the first reference. [`QueueProgress::pull`] sends the others again, when it has their
    /// events. The entries from `unsent_from` on were certainly never sent.
    pub(super) fn resume(
        &mut self,
        scope: &mut SessionScope<'_>,
        shared: &mut SharedMessages,
        unsent_from: u64,
    ) -> Vec<Resume> {
        let link = scope.link;
        let copies: Vec<(u64, QueueItem)> = {
            let Some(state) = scope.broker.shards.get(link.home).home_state() else {
                return Vec::new();
            };
            let own = |it: &&StoredSession| {
                link.logged
                    .is_some_and(|at| it.is_connected_by(at.connection_epoch))
            };
            let Some(session) = state.session(&link.client_id).filter(own) else {
                return Vec::new();
            };
            self.resumed_upto = last_sent(session, link.handle.sent_upto(), unsent_from);
            link.handle.set_sent_upto(self.resumed_upto);
            let sent = session
                .items_from(0)
                .take_while(|(seq, _)| *seq <= self.resumed_upto);
            let mut sent = sent.peekable();
            let is_copy = |(_, item): &(u64, QueueItem)| matches!(item, QueueItem::Copy(_));
            let copies: Vec<_> = std::iter::from_fn(|| sent.next_if(is_copy)).collect();
            self.high = sent.peek().map_or(self.resumed_upto, |(seq, _)| seq - 1);
            copies
        };
        scope
            .session
            .resume(Vec::new(), self.is_resuming(), runtime::now());
        let now_ms = scope.broker.dispatch.clocks.message_ms();
        let mut resume = Vec::new();
        for (seq, item) in copies {
            if let PreparedEntry::Resumed(flow) = self.prepare(scope, shared, seq, &item, now_ms) {
                self.taken += 1;
                resume.push(flow);
            }
        }
        resume
    }

    /// Whether the session has got all entries of the queue.
    pub(super) fn is_drained(&self) -> bool {
        !self.more && !self.settlement.is_held
    }

    /// Whether the queue has room for a page of retained or past messages, which it would otherwise
    /// drop. Such messages wait while it has [`page_bytes_max`].
    pub(super) fn has_room_for_page(&self, scope: &SessionScope<'_>) -> bool {
        // Acknowledged entries are removed before new ones are added.
        if self.taken == 0 {
            return true;
        }
        let state = scope.broker.shards.get(scope.link.home).home_state();
        state.is_none_or(|state| {
            let session = state.session(&scope.link.client_id);
            session.is_none_or(|it| it.queue_bytes < page_bytes_max(&state))
        })
    }

    fn is_resuming(&self) -> bool {
        self.high < self.resumed_upto
    }

    /// The queue has changed, or a read for it has ended.
    pub(super) fn wake(&mut self) {
        (self.more, self.has_looked) = (true, false);
    }

    /// Gives back the recalled references that wait in the session, and asks for parked ones.
    /// Returns whether there is something to act on.
    fn move_refs(&mut self, scope: &mut SessionScope<'_>) -> bool {
        let (broker, link) = (scope.broker, scope.link);
        let (recalled, unparked) = {
            let state = broker.shards.get(link.home).home_state();
            let Some(session) = state.as_ref().and_then(|it| it.session(&link.client_id)) else {
                return false;
            };
            (
                session.refs.recalled_upto(self.high),
                self.parked.poll(scope, &session.refs),
            )
        };
        let has_unparked = !unparked.is_empty();
        if has_unparked {
            self.settlement.next().unparked.extend(unparked);
            self.events = QueuedEvents::default();
        }
        let stays = |delivery: &Delivery| {
            let is_recalled = recalled.contains(&delivery.handle);
            if is_recalled {
                self.settlement.next().returned.push(delivery.handle);
            }
            !is_recalled
        };
        !recalled.is_empty() && scope.session.withdraw(stays) > 0 || has_unparked
    }

    /// Gives the session the next entries of the queue, if it has sent the earlier ones. Returns
    /// whether there is something to act on.
    pub(super) fn pull(
        &mut self,
        scope: &mut SessionScope<'_>,
        shared: &mut SharedMessages,
    ) -> bool {
        let link = scope.link;
        if self.more && !std::mem::replace(&mut self.has_looked, true) && self.move_refs(scope) {
            return true;
        }
        if !self.more || self.taken > 0 && scope.session.waiting().0 > 0 {
            return false;
        }
        let now = runtime::now();
        if self.settlement.parks() || !self.events.poll(now) {
            return false;
        }
        let next = link.logged.and_then(|logged| {
            let state = scope.broker.shards.get(link.home).home_state()?;
            take_entries(&state, &link.handle, logged.connection_epoch, self.high)
        });
        let Some(NextEntries {
            entries,
            is_held,
            lost,
        }) = next
        else {
            // A session without a queue may be woken, too. Its replays and its retained messages
            // must not wait for entries that never come.
            self.more = link.handle.is_persistent();
            return false;
        };
        self.more = entries.len() == PAGE_MAX;
        self.settlement.hold(is_held);
        if self.lacks_report(&entries) {
            // The next connection sends the messages again, and a late report cannot park them.
            scope.disconnect_unavailable();
            return true;
        }
        let (before, was_resuming) = (self.high, self.is_resuming());
        // The identifier of a notice must not be that of a flow which is still to be resumed.
        let notice = (!was_resuming)
            .then(|| self.notice.send(scope, lost))
            .flatten();
        if notice == Some(QoS::AtMostOnce) {
            self.settled(shared, NOTICE_HANDLE);
        }
        self.hand_to_session(scope, shared, &entries);
        if !self.more && !is_held {
            self.high = self.high.max(self.resumed_upto);
            self.events = QueuedEvents::default();
        }
        if was_resuming && !self.is_resuming() {
            scope.session.resume(Vec::new(), false, now);
            self.more = true;
        }
        self.high > before || notice.is_some() || self.settlement.parks()
    }

    /// Whether the next `entries` show that the log has not applied an awaited report.
    fn lacks_report(&self, entries: &[(u64, QueueItem)]) -> bool {
        match entries.first() {
            Some((seq, item)) => *seq == self.parked_at && matches!(item, QueueItem::Ref(_)),
            None => self.taken == 0 && self.settlement.is_held_in_vain(),
        }
    }

    fn hand_to_session(
        &mut self,
        scope: &mut SessionScope<'_>,
        shared: &mut SharedMessages,
        entries: &[(u64, QueueItem)],
    ) {
        let (now, now_ms) = (runtime::now(), scope.broker.dispatch.clocks.message_ms());
        let mut bytes = 0;
        for (seq, item) in entries {
            match self.prepare(scope, shared, *seq, item, now_ms) {
                PreparedEntry::New(delivery) => {
                    bytes += delivery.bytes();
                    match scope.session.deliver(delivery, now) {
                        Ok(()) => self.taken += 1,
                        // The entry is taken again later, or by the next connection.
                        Err(Dropped::Full | Dropped::Closed) => break,
                        Err(dropped @ (Dropped::Expired | Dropped::TooLarge)) => {
                            count_dropped(dropped, &scope.broker.counters);
                            self.remove(*seq);
                        }
                    }
                }
                PreparedEntry::Resumed(flow) => {
                    if let Resume::Publish(delivery) = &flow {
                        bytes += delivery.bytes();
                    }
                    self.taken += 1;
                    scope.session.resume(vec![flow], true, now);
                }
                PreparedEntry::Skipped => {}
                PreparedEntry::Unread => {
                    self.events.read(scope.broker, scope.link, *seq);
                    break;
                }
            }
            self.high = *seq;
            if bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        self.more |= entries.last().is_some_and(|(last, _)| *last > self.high);
    }

    /// Decides about one entry. The client may have lost the right to a message that an earlier
    /// subscription brought. It may also have left the shared subscription that chose it.
    fn prepare(
        &mut self,
        scope: &SessionScope<'_>,
        shared: &mut SharedMessages,
        seq: u64,
        item: &QueueItem,
        now_ms: i64,
    ) -> PreparedEntry {
        let is_resumed = seq <= self.resumed_upto;
        let (message, qos, retain, ids) = match item {
            QueueItem::Ref(wanted) => {
                let (message, kind) = match self.follow(scope, seq, wanted) {
                    ControlFlow::Continue(message) => (message, &wanted.kind),
                    ControlFlow::Break(instead) => return instead,
                };
                (
                    message,
                    QoS::AtLeastOnce,
                    kind.retain,
                    &kind.subscription_ids,
                )
            }
            QueueItem::Copy(entry) => {
                let Some(queued) = &entry.queued else {
                    return self.without_message(seq);
                };
                let Some(message) = queued
                    .message
                    .as_ref()
                    .and_then(RoutedMessage::from_message)
                else {
                    if !is_resumed {
                        self.remove(seq);
                    }
                    return self.without_message(seq);
                };
                let groups = queued.groups.iter().filter_map(|it| it.parse().ok());
                let groups: Vec<TopicFilter> = groups.collect();
                let is_withheld = !scope.context.rights.may_receive(&message.topic);
                if is_withheld || !is_resumed && scope.link.has_left(&groups) {
                    return self.withhold(shared, seq, queued);
                }
                (
                    message,
                    qos(queued.qos),
                    queued.retain,
                    &queued.subscription_ids,
                )
            }
        };
        let is_retained_copy = retain && matches!(item, QueueItem::Copy(_));
        let order = &mut self.retained_order;
        let is_replaced = !is_resumed && order.is_replaced(&message, ids, is_retained_copy);
        // No job sends at QoS 2, and such a flow must be completed.
        if is_replaced
            || qos != QoS::ExactlyOnce && withhold_outdated(scope, &message.properties, is_resumed)
        {
            self.remove(seq);
            return PreparedEntry::Skipped;
        }
        let delivery = message.delivery(qos, retain, ids.clone(), now_ms, seq.try_into().ok());
        if is_resumed {
            return PreparedEntry::Resumed(Resume::Publish(delivery));
        }
        spans::end(spans::begin(), spans::DELIVER, &message);
        PreparedEntry::New(delivery)
    }

    /// Finds the message of reference `seq`, or says what becomes of the entry instead.
    fn follow(
        &mut self,
        scope: &SessionScope<'_>,
        seq: u64,
        wanted: &EventRef,
    ) -> ControlFlow<PreparedEntry, RoutedMessage> {
        if wanted.kind.recalled {
            self.settlement.next().returned.push(seq);
            return ControlFlow::Break(PreparedEntry::Skipped);
        }
        ControlFlow::Break(match self.events.find(&scope.broker.shards, wanted) {
            EventLookup::Found(event) => match self.message_of(scope, seq, wanted, &event) {
                Some(message) => return ControlFlow::Continue(message),
                None => PreparedEntry::Skipped,
            },
            EventLookup::Deleted => {
                self.settlement.next().lost.push(seq);
                PreparedEntry::Skipped
            }
            EventLookup::Unread => PreparedEntry::Unread,
            // The connection stays at this entry until the log has parked it, so that no later
            // event of the shard overtakes it.
            EventLookup::Unreachable => {
                self.parked_at = seq;
                self.settlement
                    .next()
                    .parked
                    .insert(wanted.kind.source.clone(), seq);
                PreparedEntry::Unread
            }
        })
    }

    /// Makes the message of reference `seq`, or removes the reference if the client gets none.
    fn message_of(
        &mut self,
        scope: &SessionScope<'_>,
        seq: u64,
        wanted: &EventRef,
        event: &log::Event,
    ) -> Option<RoutedMessage> {
        let (kind, subscriptions) = (&wanted.kind, &scope.broker.dispatch.subscriptions);
        let is_subscribed = |message: &RoutedMessage| {
            let matches = |it: &TopicFilter| it.share().is_none() && it.matches(&message.topic);
            !kind.needs_match || scope.link.handle.filters.lock().iter().any(matches)
        };
        match subscriptions
            .message_of(event, kind.protobuf)
            .filter(is_subscribed)
        {
            Some(message) if scope.context.rights.may_receive(&message.topic) => {
                return Some(message);
            }
            Some(_) if !kind.group.is_empty() => self.settlement.next().returned.push(seq),
            Some(_) => {
                count_withheld();
                self.remove(seq);
            }
            None => self.remove(seq),
        }
        None
    }

    /// The client may know of this QoS 2 flow from an earlier connection. PUBREL ends it without
    /// the message.
    fn without_message(&self, seq: u64) -> PreparedEntry {
        if seq > self.resumed_upto {
            return PreparedEntry::Skipped;
        }
        let packet_id = PacketId(packet_id_of(seq));
        PreparedEntry::Resumed(Resume::Released {
            packet_id,
            handle: seq,
        })
    }

    /// Withholds entry `seq`, which the client may no longer have. The shared subscriptions that
    /// chose the client choose another member.
    fn withhold(
        &mut self,
        shared: &mut SharedMessages,
        seq: u64,
        queued: &log::QueuedMessage,
    ) -> PreparedEntry {
        if seq <= self.resumed_upto && qos(queued.qos) == QoS::ExactlyOnce {
            count_withheld();
            return self.without_message(seq);
        }
        if let Some(shared_delivery) = SharedDelivery::from_queued(queued) {
            shared.withhold(seq, shared_delivery);
        } else {
            count_withheld();
            self.remove(seq);
        }
        PreparedEntry::Skipped
    }

    /// Has the log remove entry `seq`, which the session does not have.
    pub(super) fn remove(&mut self, seq: u64) {
        self.settlement.next().settled.push(seq);
    }

    /// The client has acknowledged the delivery with this handle.
    pub(super) fn settled(&mut self, shared: &mut SharedMessages, handle: u64) {
        if handle == NOTICE_HANDLE {
            self.settlement.next().told = self.notice.acknowledged();
            self.more = true;
        } else if handle >= LOOSE_HANDLES {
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
            let state = broker.shards.get(link.home).home_state()?;
            let (session, limits) = (state.session(&link.client_id)?, state.settings());
            let Some(entry) = session.queue.get(&seq) else {
                self.settlement.next().again.push(seq);
                self.taken = self.taken.saturating_sub(1);
                return None;
            };
            let queued = entry.queued.clone()?;
            let bytes = queued.message.as_ref().map_or(0, message_bytes);
            let has_room = session.queue_bytes + bytes <= limits.queue_bytes_max
                && (session.queue.len() as u64) < limits.queue_messages_max;
            // Without room, the message would be lost. It stays where it is, and the next
            // connection sends it again.
            has_room.then_some(queued)?
        };
        let command = link.add_to_queue(vec![queued])?;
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

    /// Returns the queue position from which on the client was certainly sent nothing.
    pub(super) fn unsent_from(&self, session: &Session) -> u64 {
        let unsent: BTreeSet<u64> = session.unsent().collect();
        // An earlier connection may have sent the entries before these.
        let mut taken = (self.resumed_upto + 1..=self.high).rev();
        let last_sent = taken.find(|seq| !unsent.contains(seq));
        last_sent.unwrap_or(self.resumed_upto) + 1
    }
}

/// Takes a page of entries after entry `after` for a connection of the session. Returns `None`
/// if the home shard does not know the session, or has given it to another connection: that one
/// takes newer entries for new, and would send them again without DUP.
fn take_entries(
    state: &ShardState,
    handle: &SessionHandle,
    connection: ConnectionEpoch,
    after: u64,
) -> Option<NextEntries> {
    let session = state.session(&handle.client_id)?;
    if !session.is_connected_by(connection) {
        return None;
    }
    let (below, mut items) = (
        session.sendable_below(),
        session.items_from(after + 1).peekable(),
    );
    let sendable = std::iter::from_fn(|| items.next_if(|(seq, _)| *seq < below));
    let entries: Vec<_> = sendable.take(PAGE_MAX).collect();
    let is_held = entries.len() < PAGE_MAX && items.peek().is_some();
    // Noted while the state is locked: as soon as it is not, the session may be given to the next
    // connection, which must know of these entries.
    if let Some((last, _)) = entries.last() {
        handle.note_taken(*last);
    }
    let lost = session.record.lost.clone();
    Some(NextEntries {
        entries,
        is_held,
        lost,
    })
}

/// Returns the last entry that earlier connections may have sent. `taken_upto` is the last one that
/// they took, if this node knows it.
fn last_sent(session: &StoredSession, taken_upto: Option<u64>, unsent_from: u64) -> u64 {
    // How many messages the client takes at once now says nothing about earlier connections.
    let taken_upto = taken_upto.unwrap_or_else(|| session.sendable_below() - 1);
    // Entries are sent in their order: those before one that has arrived were sent, too.
    let arrived = session.queue.iter().rfind(|(_, entry)| entry.released);
    let last = taken_upto.min(unsent_from.saturating_sub(1));
    arrived.map_or(last, |(seq, _)| last.max(*seq))
}

#[cfg(test)]
mod tests;
