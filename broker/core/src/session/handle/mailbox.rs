//! The mailbox of a session on this node: what its connection is to send to the client.
//!
//! `dispatch ─► **mailbox** ─► connection`.
//!
//! The mailbox is bounded. A connection that does not keep up first loses QoS 0 messages, then all
//! other messages that need not survive. Each loss is counted with its reason. Messages for a
//! persistent session are in its replicated queue; the mailbox only signals that the queue has
//! grown.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Delivery;
use meridian_shard::ConnectionEpoch;
use tokio::sync::oneshot;

use super::SessionHandle;
use crate::session::backlog::BacklogSnapshot;
use crate::session::client_connection::ClientConnection;
use crate::session::connection_id::ConnectionId;
use crate::session::mail::Mail;
use crate::session::shared_delivery::SharedDelivery;

/// Maximum wait for a connection that has stopped reading because its client accepts no data.
const STUCK_TIMEOUT: Duration = Duration::from_millis(100);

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

#[derive(Debug, Default)]
pub(super) struct MailboxState {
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
    /// Gives the mailbox to `connection`, whose epoch is `epoch` if the home shard knows it. The
    /// previous connection is taken over. The new one is taken over at once if the home shard
    /// already knows a newer one.
    pub fn open(&self, connection: ConnectionId, epoch: Option<ConnectionEpoch>) {
        self.give_to(Some(connection), epoch);
    }

    fn give_to(&self, connection: Option<ConnectionId>, epoch: Option<ConnectionEpoch>) {
        self.backlog.begin();
        let waker = {
            let mut mailbox = self.mailbox.lock();
            let is_stale = epoch.is_some() && mailbox.newest_epoch > epoch;
            mailbox.connection = connection.filter(|_| !is_stale);
            mailbox.connection_epoch = epoch;
            let unread = std::mem::take(&mut mailbox.mail);
            let mut shared_delivery = unread
                .into_iter()
                .filter_map(Mail::into_shared_delivery)
                .peekable();
            if shared_delivery.peek().is_some() {
                mailbox.left.get_or_insert_default().extend(shared_delivery);
            }
            mailbox.oldest_ms = None;
            mailbox.bytes = 0;
            mailbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Records the network connection of the client.
    pub fn set_client(&self, client: ClientConnection) {
        self.mailbox.lock().client = Some(Box::new(client));
    }

    /// The network connection of the client, if it is connected to this node.
    #[must_use]
    pub fn client(&self) -> Option<ClientConnection> {
        let mailbox = self.mailbox.lock();
        let client = mailbox.client.as_deref().copied();
        client.filter(|_| mailbox.connection.is_some())
    }

    /// Closes the mailbox for `connection`. Returns the mail that it had not taken, unless it was
    /// taken over.
    pub fn close(&self, connection: ConnectionId) -> Option<VecDeque<Mail>> {
        let mut mailbox = self.mailbox.lock();
        (mailbox.connection == Some(connection)).then(|| {
            mailbox.connection = None;
            mailbox.oldest_ms = None;
            mailbox.bytes = 0;
            mailbox.waker = None;
            std::mem::take(&mut mailbox.mail)
        })
    }

    /// The backlog of the connection.
    #[must_use]
    pub fn backlog_snapshot(&self) -> BacklogSnapshot {
        let mailbox = self.mailbox.lock();
        let messages = mailbox
            .mail
            .iter()
            .filter(|mail| matches!(mail, Mail::Deliver(..)));
        self.backlog
            .snapshot(messages.count(), mailbox.bytes, mailbox.oldest_ms)
    }

    /// Keeps a message of a shared subscription that arrived at a connection that had already
    /// ended.
    pub fn leave(&self, shared_delivery: SharedDelivery) {
        self.mailbox
            .lock()
            .left
            .get_or_insert_default()
            .push(shared_delivery);
    }

    /// Takes the messages of shared subscriptions whose connections were taken over or ended first.
    pub fn take_left(&self) -> Vec<SharedDelivery> {
        let left = self.mailbox.lock().left.take();
        left.map_or_else(Vec::new, |left| *left)
    }

    /// Ends the session for its current connection, if there is one.
    pub fn evict(&self) {
        self.give_to(None, None);
    }

    /// Takes over connections older than `epoch`, which the home shard knows.
    pub fn overtaken_by(&self, epoch: ConnectionEpoch) {
        let older = {
            let mut mailbox = self.mailbox.lock();
            mailbox.newest_epoch = mailbox.newest_epoch.max(Some(epoch));
            // A connection that the home shard does not know is older, too.
            mailbox.connection.is_some() && mailbox.connection_epoch < Some(epoch)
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

    /// Whether the connection `epoch` is served here.
    #[must_use]
    pub fn serves(&self, epoch: ConnectionEpoch) -> bool {
        let mailbox = self.mailbox.lock();
        mailbox.connection.is_some() && mailbox.connection_epoch == Some(epoch)
    }

    /// Whether the connection `epoch` is the last one that was served here, as far as this node
    /// remembers.
    #[must_use]
    pub fn has_served_last(&self, epoch: ConnectionEpoch) -> bool {
        self.mailbox.lock().connection_epoch == Some(epoch)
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
        self.mailbox.lock().connection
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
            let mut mailbox = self.mailbox.lock();
            if mailbox.connection.is_none() {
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
            let too_many = mailbox.mail.len() >= room(limits.messages_max);
            let too_large = mailbox.bytes + size > room(limits.bytes_max) && mailbox.bytes > 0;
            if too_many || too_large {
                return Err(MailboxRefusal::SlowConsumer);
            }
            mailbox.bytes += size;
            mailbox.oldest_ms.get_or_insert(received_ms);
            mailbox
                .mail
                .push_back(Mail::Deliver(delivery, shared_delivery));
            mailbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Sends `mail` to `connection`, unless a later connection has replaced it.
    pub fn notify(&self, connection: ConnectionId, mail: Mail) {
        let waker = {
            let mut mailbox = self.mailbox.lock();
            if mailbox.connection != Some(connection) {
                return;
            }
            mailbox.mail.push_back(mail);
            mailbox.waker.take()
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
        let mailbox = self.mailbox.lock();
        if mailbox.connection != Some(connection) {
            return Some(ReasonCode::SessionTakenOver);
        }
        mailbox.mail.iter().find_map(|mail| match mail {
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
            let mut mailbox = self.mailbox.lock();
            mailbox.queue_grew = true;
            mailbox.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Whether there is mail, or the queue has grown.
    #[must_use]
    pub fn has_mail(&self) -> bool {
        let mailbox = self.mailbox.lock();
        !mailbox.mail.is_empty() || mailbox.queue_grew
    }

    /// Like [`SessionHandle::poll_take`], for a connection that has packets left to read. Takes
    /// nothing if there is mail that may end the connection: a packet may be a DISCONNECT.
    pub fn poll_take_between_packets(
        &self,
        connection: ConnectionId,
        into: &mut VecDeque<Mail>,
        context: &mut Context<'_>,
    ) -> Poll<TakenMail> {
        let mut mailbox = self.mailbox.lock();
        let may_end = |mail: &Mail| {
            matches!(
                mail,
                Mail::End(_) | Mail::Unavailable(_) | Mail::Successor(_)
            )
        };
        if mailbox.connection != Some(connection) || mailbox.mail.iter().any(may_end) {
            return Poll::Pending;
        }
        mailbox.poll_take(into, context)
    }

    /// Moves all mail into `into`, which is empty; pending while there is none.
    pub fn poll_take(
        &self,
        connection: ConnectionId,
        into: &mut VecDeque<Mail>,
        context: &mut Context<'_>,
    ) -> Poll<TakenMail> {
        let mut mailbox = self.mailbox.lock();
        if mailbox.connection != Some(connection) {
            return Poll::Ready(TakenMail::Overtaken);
        }
        mailbox.poll_take(into, context)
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
