//! One session on this node: its home, its subscriptions, and what was sent of its queue.

mod mailbox;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use mailbox::MailboxState;
pub use mailbox::{MailboxLimits, MailboxRefusal, TakenMail};
use meridian_proto::NodeId;
use meridian_shard::SessionEpoch;
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;

use super::backlog::Backlog;
use super::connection_id::{ConnectionId, RefusedConnections};
use super::filters::{Filters, may_match_geo};
use crate::router::ShardIndex;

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
#[derive(Debug, ThreadSafe)]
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
    mailbox: Mutex<MailboxState>,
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
            mailbox: Mutex::default(),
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

    /// Whether it subscribes to positions or alerts.
    #[must_use]
    pub fn subscribes_to_events(&self) -> bool {
        self.filters.lock().iter().any(may_match_geo)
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

    /// Records the other node that the client is connected to, if there is one.
    pub fn set_remote_node(&self, node: Option<NodeId>) {
        let node = node.map_or(NO_NODE, |node| node.0);
        self.remote_node.store(node, Ordering::Release);
    }

    /// The other node that the client is connected to, if there is one.
    #[must_use]
    pub fn remote_node(&self) -> Option<NodeId> {
        let node = self.remote_node.load(Ordering::Acquire);
        (node != NO_NODE).then_some(NodeId(node))
    }

    /// Records that a connection may have been on another node, or in an earlier run of this one.
    /// This node does not know which messages it sent.
    pub fn served_elsewhere(&self) {
        self.sent_upto.store(SENT_UNKNOWN, Ordering::Relaxed);
    }

    /// Records that a connection has replaced a route, which the log may never get. The end of the
    /// connection then copies all subscriptions of the home shard again.
    pub fn note_replaced_route(&self) {
        self.synced.store(0, Ordering::Relaxed);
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
}
