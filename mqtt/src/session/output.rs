//! Actions that the session asks of the shell around it.

use super::Dropped;
use crate::packet::{Connect, Packet, PacketId, Publish, Subscribe, Unsubscribe};
use crate::reason::ReasonCode;

/// The side that ended a connection, with its reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndedBy {
    /// The client, with DISCONNECT.
    Client(ReasonCode),
    /// The server. A client of 3.1.1 is not told the reason.
    Server(ReasonCode),
}

/// Decision about the will of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillAction {
    /// The will is published, after its delay [MQTT-3.1.2-8].
    Publish,
    /// The will is deleted: the client disconnected normally [MQTT-3.14.4-3], or was never
    /// accepted.
    Discard,
}

/// Action for the shell. Links name the call that reports its result.
#[derive(Debug)]
pub enum Output {
    /// Send this packet.
    Send(Packet),
    /// Decide about this CONNECT: [`accept`](super::Session::accept) or
    /// [`refuse`](super::Session::refuse).
    Connect(Box<Connect>),
    /// Publish this message; its topic is set. At QoS 1 and 2:
    /// [`published`](super::Session::published).
    Publish {
        /// The publication.
        publish: Publish,
    },
    /// Free the identifier of a QoS 2 publication: [`released`](super::Session::released) or
    /// [`not_found`](super::Session::not_found).
    Release(PacketId),
    /// Subscribe: [`subscribed`](super::Session::subscribed).
    Subscribe(Subscribe),
    /// Unsubscribe: [`unsubscribed`](super::Session::unsubscribed).
    Unsubscribe(Unsubscribe),
    /// Count a dropped message: it was accepted for delivery and is not sent.
    /// [`Output::Acknowledged`] follows.
    Dropped(Dropped),
    /// The delivery is complete: the client has the message, refused it, or cannot take it.
    Acknowledged {
        /// Handle of the delivery.
        handle: u64,
    },
    /// The client leaves this message unanswered while it answers much later ones of its replicated
    /// queue. Move the message behind them: otherwise it would soon block all new messages.
    Overtaken {
        /// Handle of the delivery, not 0. It counts as acknowledged.
        handle: u64,
    },
    /// The client has received a QoS 2 message that a replicated queue keeps. Record the receipt
    /// there, then call [`receipt_committed`](super::Session::receipt_committed). PUBREL is not
    /// sent before.
    Received {
        /// Handle of the delivery, not 0.
        handle: u64,
        /// Packet identifier of the flow.
        packet_id: PacketId,
    },
    /// Send the remaining packets, and close the connection. Always the last output.
    Close {
        /// Decision about the will.
        will: WillAction,
        /// Session expiry, which DISCONNECT may have changed.
        session_expiry_s: u32,
    },
}
