//! The mailbox of a session on this node: what its connection is to send to the client.
//!
//! `dispatch ─► **mailbox** ─► connection`.
//!
//! The mailbox is bounded. A connection that does not keep up first loses QoS 0 messages, then all
//! other messages that need not survive. Each loss is counted with its reason. Messages for a
//! persistent session are in its replicated queue; the mailbox only signals that the queue has
//! grown.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use meridian_base::runtime;
use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::{PacketId, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Delivery;
use meridian_proto::NodeId;
use meridian_shard::{ConnectionEpoch, SessionEpoch};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::backlog::{Backlog, BacklogSnapshot};
use super::client_connection::ClientConnection;
use super::connection_id::{ConnectionId, RefusedConnections};
use super::filters::Filters;
use super::shared_delivery::SharedDelivery;
use crate::router::ShardIndex;

/// Maximum wait for a connection that has stopped reading because its client accepts no data.
const STUCK_TIMEOUT: Duration = Duration::from_millis(100);

/// An item in a connection's mailbox.
#[derive(Debug)]
pub enum Mail {
    /// A message to send. For a shared subscription, the second field lets another member get the
    /// message if the connection ends before the client has it.
    Deliver(Delivery, Option<Box<SharedDelivery>>),
    /// A publish of the client is committed: send PUBACK or PUBREC.
    Published(PacketId),
    /// The device of a publish may keep its next positions. [`Mail::Published`] follows.
    Quiet(PacketId, QuietZone),
    /// A publish of the client is certainly in no log. The client may send it again.
    Unavailable(PacketId),
    /// A publish of the client went to another shard than it was first sent to. Its PUBREL must go
    /// there.
    Rerouted {
        /// The client's packet identifier.
        id: PacketId,
        /// The shard.
        shard: ShardIndex,
    },
    /// PUBREL is committed: send PUBCOMP.
    Released(PacketId),
    /// Acknowledgements of the client are committed. Send PUBREL for these QoS 2 messages, if any.
    ReceiptsCommitted(Vec<PacketId>),
    /// PUBREL named an unknown packet identifier.
    NotFound(PacketId),
    /// The connection must end.
    End(ReasonCode),
    /// Access rules or users have changed.
    RightsChanged,
    /// A geo-subscription of the client has something to take.
    AreaChanged,
    /// It is time to ask again for retained messages that no other node has sent.
    RetainedDue,
    /// The client is connecting anew, and the new connection waits until the sender is dropped.
    /// This happens when all packets that had already arrived here are read, and, if they ended the
    /// connection, when the end is processed.
    Successor(oneshot::Sender<()>),
}

impl Mail {
    /// Returns the message to redeliver to another member if no connection takes it. Messages of
    /// QoS 0 are not redelivered.
    pub fn into_shared_delivery(self) -> Option<SharedDelivery> {
        match self {
            Mail::Deliver(_, shared_delivery) => shared_delivery
                .map(|shared_delivery| *shared_delivery)
                .filter(|shared_delivery| shared_delivery.qos > QoS::AtMostOnce),
            _ => None,
        }
    }
}

/// Limits of a mailbox.
#[derive(Debug, Clone, Copy)]
pub struct MailboxLimits {
    /// Maximum number of waiting messages.
    pub messages_max: usize,
    /// Maximum number of waiting bytes.
    pub bytes_max: usize,
}

/// The reason why a message was not put into a mailbox. Each one is a value of the label in
/// `meridian_messages_dropped_total{reason}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailboxRefusal {
    /// The client is not connected.
    Offline,
    /// The connection does not keep up.
    SlowConsumer,
}

/// Value of the atomic `sent_upto` if this node does not know how much of the queue was sent.
const SENT_UNKNOWN: u64 = u64::MAX;
/// Value of the atomic `remote_node` if the client is connected to no other node.
const NO_NODE: u64 = 0;

/// A session as its home shard knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionHome {
    /// The home shard, which has the state of the session.
    pub shard: ShardIndex,
    /// The epoch of the session.
    pub epoch: SessionEpoch,
    /// Whether the session has a queue there for its QoS 1 and 2 messages.
    pub has_queue: bool,
}

/// One session on this node, with its mailbox.
#[derive(Debug)]
pub struct SessionHandle {
    /// The client.
    pub client_id: Box<str>,
    /// Its place in its home shard; `None` if only this node knows the session.
    pub home: Option<SessionHome>,
    /// See [`SessionHandle::remote_node`].
    remote_node: AtomicU64,
    /// See [`SessionHandle::sent_upto`].
    sent_upto: AtomicU64,
    /// The authenticated user that owns the session, if known. No other user may connect with this
    /// client id.
    pub owner: OnceLock<Box<str>>,
    /// Its subscriptions.
    pub filters: Mutex<Filters>,
    /// Revision up to which the home shard's subscriptions were copied to `filters`. Subscriptions
    /// made on this node do not advance it.
    pub(crate) synced: AtomicU64,
    /// Backlog of its connection.
    pub backlog: Backlog,
    /// The connections whose publishes are no longer accepted.
    refused: RefusedConnections,
    /// See [`SessionHandle::publishes_seldom`].
    publishes_seldom: AtomicBool,
    /// See [`SessionHandle::is_away`].
    is_away: AtomicBool,
    inner: Mutex<MailboxState>,
}

#[derive(Debug, Default)]
struct MailboxState {
    /// The connection that has the mailbox; `None` if the last one has ended or was taken over.
    connection: Option<ConnectionId>,
    /// The epoch of that connection, if the home shard knows it.
    connection_epoch: Option<ConnectionEpoch>,
    /// The newest connection that the home shard knows.
    newest_epoch: Option<ConnectionEpoch>,
    mail: VecDeque<Mail>,
    bytes: usize,
    /// Messages of shared subscriptions whose connection was taken over or ended before it took
    /// them.
    #[expect(
        clippy::box_collection,
        reason = "most have none, and hold no more than a pointer for it"
    )]
    left: Option<Box<Vec<SharedDelivery>>>,
    /// When the broker received the first message of `mail`, epoch milliseconds.
    oldest_ms: Option<i64>,
    /// The replicated queue has grown.
    queue_grew: bool,
    waker: Option<Waker>,
    /// Only operators read it, so an idle connection holds a pointer here.
    client: Option<Box<ClientConnection>>,
}

impl MailboxState {
    /// Moves all mail into `into`, which is empty.
    fn take(&mut self, into: &mut VecDeque<Mail>) -> TakenMail {
        self.bytes = 0;
        std::mem::swap(&mut self.mail, into);
        TakenMail::Mail {
            queue_grew: std::mem::take(&mut self.queue_grew),
            oldest_ms: self.oldest_ms.take(),
        }
    }

    fn poll_take(
        &mut self,
        into: &mut VecDeque<Mail>,
        context: &mut Context<'_>,
    ) -> Poll<TakenMail> {
        if self.mail.is_empty() && !self.queue_grew {
            match &mut self.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        Poll::Ready(self.take(into))
    }
}

/// The result of [`SessionHandle::poll_take`].
#[derive(Debug)]
pub enum TakenMail {
    /// Mail was moved into the caller's list.
    Mail {
        /// The session's replicated queue has grown since the last time.
        queue_grew: bool,
        /// When the broker received the first of the messages, epoch milliseconds.
        oldest_ms: Option<i64>,
    },
    /// Another connection has the session now.
    Overtaken,
}

impl SessionHandle {
    /// Creates a session without a connection, of which this node has sent nothing.
    #[must_use]
    pub fn new(client_id: &str, home: Option<SessionHome>) -> Self {
        SessionHandle {
            client_id: client_id.into(),
            home,
            remote_node: AtomicU64::new(NO_NODE),
            sent_upto: AtomicU64::new(0),
            owner: OnceLock::new(),
            filters: Mutex::default(),
            synced: AtomicU64::new(0),
            backlog: Backlog::default(),
            refused: RefusedConnections::default(),
            publishes_seldom: AtomicBool::new(false),
            is_away: AtomicBool::new(false),
            inner: Mutex::default(),
        }
    }

    /// Its place in its home shard, if it has a queue there.
    #[must_use]
    pub fn queue_home(&self) -> Option<SessionHome> {
        self.home.filter(|home| home.has_queue)
    }

    /// Whether its QoS 1 and 2 messages are in a replicated queue.
    #[must_use]
    pub fn is_persistent(&self) -> bool {
        self.queue_home().is_some()
    }

    /// Gives the mailbox to `connection`, whose epoch is `epoch` if the home shard knows it. The
    /// previous connection is taken over. The new one is taken over at once if the home shard
    /// already knows a newer one.
    pub fn open(&self, connection: ConnectionId, epoch: Option<ConnectionEpoch>) {
        self.give_to(Some(connection), epoch);
    }

    fn give_to(&self, connection: Option<ConnectionId>, epoch: Option<ConnectionEpoch>) {
        self.backlog.begin();
        let waker = {
            let mut inner = self.inner.lock();
            let is_stale = epoch.is_some() && inner.newest_epoch > epoch;
            inner.connection = connection.filter(|_| !is_stale);
            inner.connection_epoch = epoch;
            let unread = std::mem::take(&mut inner.mail);
            let mut shared_delivery = unread
                .into_iter()
                .filter_map(Mail::into_shared_delivery)
                .peekable();
            if shared_delivery.peek().is_some() {
                inner.left.get_or_insert_default().extend(shared_delivery);
            }
            inner.oldest_ms = None;
            inner.bytes = 0;
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Records the network connection of the client.
    pub fn set_client(&self, client: ClientConnection) {
        self.inner.lock().client = Some(Box::new(client));
    }

    /// The network connection of the client, if it is connected to this node.
    #[must_use]
    pub fn client(&self) -> Option<ClientConnection> {
        let inner = self.inner.lock();
        let client = inner.client.as_deref().copied();
        client.filter(|_| inner.connection.is_some())
    }

    /// Closes the mailbox for `connection`. Returns the mail that it had not taken, unless it was
    /// taken over.
    pub fn close(&self, connection: ConnectionId) -> Option<VecDeque<Mail>> {
        let mut inner = self.inner.lock();
        (inner.connection == Some(connection)).then(|| {
            inner.connection = None;
            inner.oldest_ms = None;
            inner.bytes = 0;
            inner.waker = None;
            std::mem::take(&mut inner.mail)
        })
    }

    /// Whether the client publishes so seldom that its publishes may wait for a tick.
    #[must_use]
    pub fn publishes_seldom(&self) -> bool {
        self.publishes_seldom.load(Ordering::Relaxed)
    }

    /// Sets the value of [`SessionHandle::publishes_seldom`].
    pub fn set_publishes_seldom(&self, is_seldom: bool) {
        self.publishes_seldom.store(is_seldom, Ordering::Relaxed);
    }

    /// Whether the session has given the devices of its shared subscriptions to other members.
    pub(crate) fn is_away(&self) -> bool {
        self.is_away.load(Ordering::Acquire)
    }

    pub(crate) fn set_away(&self, is_away: bool) {
        self.is_away.store(is_away, Ordering::Release);
    }

    /// The backlog of the connection.
    #[must_use]
    pub fn backlog_snapshot(&self) -> BacklogSnapshot {
        let inner = self.inner.lock();
        let messages = inner
            .mail
            .iter()
            .filter(|mail| matches!(mail, Mail::Deliver(..)));
        self.backlog
            .snapshot(messages.count(), inner.bytes, inner.oldest_ms)
    }

    /// Keeps a message of a shared subscription that arrived at a connection that had already
    /// ended.
    pub fn leave(&self, shared_delivery: SharedDelivery) {
        self.inner
            .lock()
            .left
            .get_or_insert_default()
            .push(shared_delivery);
    }

    /// Takes the messages of shared subscriptions whose connections were taken over or ended first.
    pub fn take_left(&self) -> Vec<SharedDelivery> {
        let left = self.inner.lock().left.take();
        left.map_or_else(Vec::new, |left| *left)
    }

    /// Ends the session for its current connection, if there is one.
    pub fn evict(&self) {
        self.give_to(None, None);
    }

    /// Takes over connections older than `epoch`, which the home shard knows.
    pub fn overtaken_by(&self, epoch: ConnectionEpoch) {
        let older = {
            let mut inner = self.inner.lock();
            inner.newest_epoch = inner.newest_epoch.max(Some(epoch));
            // A connection that the home shard does not know is older, too.
            inner.connection.is_some() && inner.connection_epoch < Some(epoch)
        };
        if older {
            self.evict();
        }
    }

    /// Ends the connection `epoch` if it is on this node, because the home shard has closed it.
    pub fn closed_elsewhere(&self, epoch: ConnectionEpoch) {
        if self.serves(epoch) {
            self.evict();
        }
    }

    /// Records the other node that the client is connected to, if there is one.
    pub fn set_remote_node(&self, node: Option<NodeId>) {
        let node = node.map_or(NO_NODE, |node| node.0);
        self.remote_node.store(node, Ordering::Release);
    }

    /// Records that a connection may have been on another node, or in an earlier run of this one.
    /// This node does not know which messages it sent.
    pub fn served_elsewhere(&self) {
        self.sent_upto.store(SENT_UNKNOWN, Ordering::Relaxed);
    }

    /// The other node that the client is connected to, if there is one.
    #[must_use]
    pub fn remote_node(&self) -> Option<NodeId> {
        let node = self.remote_node.load(Ordering::Acquire);
        (node != NO_NODE).then_some(NodeId(node))
    }

    /// Whether the connection `epoch` is served here.
    #[must_use]
    pub fn serves(&self, epoch: ConnectionEpoch) -> bool {
        let inner = self.inner.lock();
        inner.connection.is_some() && inner.connection_epoch == Some(epoch)
    }

    /// Whether the connection `epoch` is the last one that was served here, as far as this node
    /// remembers.
    #[must_use]
    pub fn has_served_last(&self, epoch: ConnectionEpoch) -> bool {
        self.inner.lock().connection_epoch == Some(epoch)
    }

    /// Whether the client is connected to this node.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.connection().is_some()
    }

    /// Whether the client is connected to this node or to another one.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_online() || self.remote_node().is_some()
    }

    /// The connection that has the mailbox.
    fn connection(&self) -> Option<ConnectionId> {
        self.inner.lock().connection
    }

    /// Adds a message if there is room. `received_ms`: when the broker received it, epoch
    /// milliseconds.
    ///
    /// # Errors
    /// [`MailboxRefusal`] if the client is not connected or does not keep up.
    pub fn deliver(
        &self,
        delivery: Delivery,
        shared_delivery: Option<Box<SharedDelivery>>,
        received_ms: i64,
        limits: MailboxLimits,
    ) -> Result<(), MailboxRefusal> {
        let size = delivery.bytes();
        let waker = {
            let mut inner = self.inner.lock();
            if inner.connection.is_none() {
                return Err(MailboxRefusal::Offline);
            }
            // QoS 0 leaves the last quarter of the room to messages with a delivery guarantee.
            let room = |max: usize| {
                if delivery.qos == QoS::AtMostOnce {
                    max - max / 4
                } else {
                    max
                }
            };
            let too_many = inner.mail.len() >= room(limits.messages_max);
            let too_large = inner.bytes + size > room(limits.bytes_max) && inner.bytes > 0;
            if too_many || too_large {
                return Err(MailboxRefusal::SlowConsumer);
            }
            inner.bytes += size;
            inner.oldest_ms.get_or_insert(received_ms);
            inner
                .mail
                .push_back(Mail::Deliver(delivery, shared_delivery));
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Sends `mail` to `connection`, unless a later connection has replaced it.
    pub fn notify(&self, connection: ConnectionId, mail: Mail) {
        let waker = {
            let mut inner = self.inner.lock();
            if inner.connection != Some(connection) {
                return;
            }
            inner.mail.push_back(mail);
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Refuses a publish of `connection`, and all its later ones. The client sends them all again
    /// in their order over a new connection.
    pub fn refuse(&self, connection: ConnectionId, reason: ReasonCode) {
        self.take_no_more_of(connection);
        self.notify(connection, Mail::End(reason));
    }

    /// Like [`SessionHandle::refuse`], but does not notify the connection yet.
    pub(crate) fn take_no_more_of(&self, connection: ConnectionId) {
        self.refused.add(connection);
    }

    /// Whether publishes of `connection` are no longer accepted. This is the case if one of them
    /// was refused, or one of a later connection, on which the client has already resent its
    /// unacknowledged publishes.
    #[must_use]
    pub fn is_refused(&self, connection: ConnectionId) -> bool {
        self.refused.contains(connection)
    }

    /// Tells the current connection to end. Returns whether there was one.
    pub fn end(&self, reason: ReasonCode) -> bool {
        let Some(connection) = self.connection() else {
            return false;
        };
        self.notify(connection, Mail::End(reason));
        true
    }

    /// Tells the current connection to load its access rights again.
    pub fn notify_rights_changed(&self) {
        if let Some(connection) = self.connection() {
            self.notify(connection, Mail::RightsChanged);
        }
    }

    /// Waits until the current connection has read all packets that the client had sent, and until
    /// its end is processed if a packet ended it [MQTT-3.14.4-3]. Waits for at most `timeout`, and
    /// only briefly for a connection that has stopped reading because its client accepts no data.
    pub async fn drain_connection(&self, timeout: Duration) {
        let Some(connection) = self.connection() else {
            return;
        };
        // The client may have closed the connection, which is about to notice.
        let timeout = match self.backlog.is_stuck() {
            true => timeout.min(STUCK_TIMEOUT),
            false => timeout,
        };
        let (sender, drained) = oneshot::channel();
        self.notify(connection, Mail::Successor(sender));
        let _drained_or_not = runtime::timeout(timeout, drained).await;
    }

    /// Returns the reason why `connection` must end, if it must: it was taken over, or was told to
    /// end.
    #[must_use]
    pub fn ends(&self, connection: ConnectionId) -> Option<ReasonCode> {
        let inner = self.inner.lock();
        if inner.connection != Some(connection) {
            return Some(ReasonCode::SessionTakenOver);
        }
        inner.mail.iter().find_map(|mail| match mail {
            Mail::End(reason) => Some(*reason),
            _ => None,
        })
    }

    /// Whether `connection` has the mailbox.
    #[must_use]
    pub fn belongs_to(&self, connection: ConnectionId) -> bool {
        self.connection() == Some(connection)
    }

    /// Signals that the replicated queue has grown.
    pub fn queue_grew(&self) {
        let waker = {
            let mut inner = self.inner.lock();
            inner.queue_grew = true;
            inner.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether there is mail, or the queue has grown.
    #[must_use]
    pub fn has_mail(&self) -> bool {
        let inner = self.inner.lock();
        !inner.mail.is_empty() || inner.queue_grew
    }

    /// Like [`SessionHandle::poll_take`], for a connection that has packets left to read. Takes
    /// nothing if there is mail that may end the connection: a packet may be a DISCONNECT.
    pub fn poll_take_between_packets(
        &self,
        connection: ConnectionId,
        into: &mut VecDeque<Mail>,
        context: &mut Context<'_>,
    ) -> Poll<TakenMail> {
        let mut inner = self.inner.lock();
        let may_end = |mail: &Mail| {
            matches!(
                mail,
                Mail::End(_) | Mail::Unavailable(_) | Mail::Successor(_)
            )
        };
        if inner.connection != Some(connection) || inner.mail.iter().any(may_end) {
            return Poll::Pending;
        }
        inner.poll_take(into, context)
    }

    /// Moves all mail into `into`, which is empty; pending while there is none.
    pub fn poll_take(
        &self,
        connection: ConnectionId,
        into: &mut VecDeque<Mail>,
        context: &mut Context<'_>,
    ) -> Poll<TakenMail> {
        let mut inner = self.inner.lock();
        if inner.connection != Some(connection) {
            return Poll::Ready(TakenMail::Overtaken);
        }
        inner.poll_take(into, context)
    }

    /// Notes that a connection has taken the queue entries up to `seq`, and may send them.
    pub fn note_taken(&self, seq: u64) {
        self.sent_upto.fetch_max(seq, Ordering::Relaxed);
    }

    /// The last queue entry that may have been sent on any connection: a resend of it bears DUP.
    /// Returns `None` if this node does not know it.
    #[must_use]
    pub fn sent_upto(&self) -> Option<u64> {
        Some(self.sent_upto.load(Ordering::Relaxed)).filter(|seq| *seq != SENT_UNKNOWN)
    }

    /// Records that `seq` is the last queue entry that may have been sent on any connection.
    pub fn set_sent_upto(&self, seq: u64) {
        self.sent_upto.store(seq, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mail_that_may_end_a_connection_is_not_taken_between_its_packets() {
        let (session, own) = (SessionHandle::new("c", None), ConnectionId::numbered(1));
        session.open(own, None);
        let take = |connection| {
            let mut mail = VecDeque::new();
            let context = &mut Context::from_waker(Waker::noop());
            let taken = session.poll_take_between_packets(connection, &mut mail, context);
            taken.is_ready().then_some(mail.len())
        };
        assert_eq!(take(own), None);
        session.notify(own, Mail::AreaChanged);
        assert_eq!(take(ConnectionId::numbered(2)), None);
        assert_eq!(take(own), Some(1));
        session.notify(own, Mail::AreaChanged);
        session.notify(own, Mail::Successor(oneshot::channel().0));
        assert_eq!(take(own), None);
    }

    /// Otherwise a publish of the earlier connection could follow those that the client has sent
    /// again.
    #[test]
    fn refusing_a_connection_also_refuses_earlier_connections_of_the_client() {
        let session = SessionHandle::new("c", None);
        let [earlier, middle, later] = [3, 4, 5].map(ConnectionId::numbered);
        let refused = |session: &SessionHandle| {
            [earlier, middle, later].map(|connection| session.is_refused(connection))
        };
        assert_eq!(refused(&session), [false; 3]);
        session.refuse(middle, ReasonCode::ServerUnavailable);
        assert_eq!(refused(&session), [true, true, false]);
        session.refuse(earlier, ReasonCode::ServerUnavailable);
        assert_eq!(refused(&session), [true, true, false], "a later word");
    }
}
