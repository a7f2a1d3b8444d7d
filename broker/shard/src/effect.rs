//! The output of `apply`: values on which the caller acts. `apply` itself does no I/O.

use std::sync::Arc;

use compact_str::CompactString;
use meridian_geo_engine::{Coordinate, QuietZone, RejectReason};
use meridian_proto::NodeId;

use crate::epoch::{ConnectionEpoch, SessionEpoch};
use crate::log;
use crate::offset::Offset;

/// A consequence of an applied entry, in the order of the log.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// A record was appended to the event log, for live subscribers, persistent sessions and sinks.
    Event {
        /// Its offset in the shard's event log.
        offset: Offset,
        /// The record.
        event: Arc<log::Event>,
        /// The same, encoded.
        record: Vec<u8>,
    },
    /// The content of an event was erased. Its offset now holds an empty record.
    Erased {
        /// Its offset in the shard's event log.
        offset: Offset,
    },
    /// This shard accepts the topics of a removed shard from now on.
    TookBack {
        /// Name of the removed shard.
        shard: String,
    },
    /// The state of a device was deleted.
    Forgotten {
        /// The device's key.
        device: String,
    },
    /// Messages were put into the queue of a connected session, whose connection may send them.
    Queued {
        /// Client id of the session.
        client_id: String,
    },
    /// A message for a session was dropped.
    Dropped {
        /// Reason for the drop.
        reason: DropReason,
    },
    /// A session has lost events.
    Lost {
        /// Reason for the loss.
        reason: DropReason,
        /// Number of the events.
        count: u64,
    },
    /// References of shared subscriptions wait for other members.
    Orphaned,
    /// A will is due. The leader publishes it in the shard of its topic, and confirms that here
    /// with `WillPublished`. Replaying the log repeats this effect;
    /// [`crate::ShardState::leaving_will`] tells whether the will is still unconfirmed.
    WillDue {
        /// The id by which the will is published exactly once.
        once: log::Once,
    },
    /// A client connected. Every connection of this client id with an older epoch, on any node, is
    /// taken over.
    SessionOpened {
        /// Client id of the session.
        client_id: String,
        /// Number of the new connection.
        connection_epoch: ConnectionEpoch,
    },
    /// The log has recorded the end of a session's connection. If the connection is still open, its
    /// node closes it.
    SessionClosed {
        /// Client id of the session.
        client_id: String,
        /// Number of the connection.
        connection_epoch: ConnectionEpoch,
    },
    /// The subscriptions of a session changed. The state has the new ones.
    SessionChanged {
        /// Client id of the session.
        client_id: String,
        /// Filters of the subscriptions that ended. The client may have subscribed to some of them
        /// again since.
        ended: Vec<String>,
    },
    /// A session ended: its subscriptions match nothing any more, and its exactly-once ids can be
    /// deleted.
    SessionEnded {
        /// The session expired while its client was offline.
        expired: bool,
        /// Client id of the session.
        client_id: String,
        /// Epoch of the session.
        epoch: SessionEpoch,
    },
    /// A session has left the excerpt of this node. It may go on in its shard.
    SessionLeft {
        /// Client id of the session.
        client_id: String,
        /// Epoch of the session.
        epoch: SessionEpoch,
    },
    /// The excerpt of this node shows a later state.
    SessionsShown {
        /// Any session may have changed, without an effect of its own.
        are_replaced: bool,
    },
    /// There may be news for the excerpts of other nodes.
    ExcerptsDue,
    /// A fix was classified.
    Judged {
        /// The device's key.
        device: CompactString,
        /// The region in the topic of the fix.
        region: CompactString,
        /// Timestamp of the fix, in epoch milliseconds.
        ts_ms: i64,
        /// Coordinate of the fix.
        at: Coordinate,
        /// Classification of the fix.
        result: FixResult,
    },
}

/// Classification of a fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FixResult {
    /// Accepted, and its position was reported.
    Reported,
    /// Accepted, but not reported: the device has hardly moved.
    Filtered,
    /// Older than the device's last fix; reported as late.
    Late,
    /// Received before.
    Duplicate,
    /// Unusable.
    Rejected(RejectReason),
}

impl FixResult {
    /// A value of `meridian_positions_total{result}`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            FixResult::Reported => "reported",
            FixResult::Filtered => "filtered",
            FixResult::Late => "late",
            FixResult::Duplicate => "duplicate",
            FixResult::Rejected(_) => "rejected",
        }
    }
}

/// Reason for dropping a message for a session. Each is a value of
/// `meridian_messages_dropped_total{reason}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DropReason {
    /// The session's queue has reached its limit of messages or bytes.
    QueueFull,
    /// The message expired before the client came back.
    Expired,
    /// The event was deleted before the client had it.
    TooFarBehind,
}

/// The result of an applied entry, for the node that sent its commands.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Applied {
    /// Number of the first command that was applied. Earlier commands had been applied before.
    pub first: u64,
    /// One reply for each command, beginning with `first`.
    pub replies: Vec<Reply>,
}

/// The reply to one command, for its proposer on this node.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// Applied.
    Done,
    /// Applied, and the device may keep its next positions.
    Quiet(QuietZone),
    /// The publication's exactly-once id was known: it had been applied before, and was not applied
    /// again.
    Duplicate,
    /// The session is open.
    Opened(Box<OpenedSession>),
    /// The command names a session or a connection, or comes from a connection, that a newer one of
    /// the same client id has replaced. Or it was prepared before data were erased, which it may
    /// contain.
    Stale,
    /// The session belongs to another user.
    NotOwner,
    /// The session has a connection to another node. That node must first be asked for the packets
    /// that it received on the connection.
    Unheard {
        /// Number of that node.
        node: NodeId,
        /// Number of the connection.
        connection_epoch: ConnectionEpoch,
    },
    /// Not applied: the command is for a region that has its own shard now.
    Moved(Box<log::Command>),
    /// Not applied: the shard cannot be removed, because it still holds something.
    NotEmpty(Box<Contents>),
}

/// The data of a shard that would be lost with it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// Devices.
    pub devices: u64,
    /// Sessions with this home shard.
    pub sessions: u64,
    /// Messages in the queues of these sessions.
    pub queued: u64,
    /// Retained messages, which include the last positions of devices.
    pub retained: u64,
    /// Wills, and publications of QoS 2, whose exchange of packets is not complete.
    pub unfinished: u64,
}

impl Contents {
    /// Whether there is nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Contents::default()
    }
}

/// The state of a session for its new connection.
#[derive(Debug, Clone, PartialEq)]
pub struct OpenedSession {
    /// Session Present: the session existed before.
    pub present: bool,
    /// Number of the session, for its whole life.
    pub epoch: SessionEpoch,
    /// Number of this connection. Commands from older connections are rejected.
    pub connection_epoch: ConnectionEpoch,
    /// Entries from this sequence number on arrived while the client was offline, and were
    /// certainly never sent.
    pub unsent_from: u64,
}
