//! The messages and signals that a connection finds in the mailbox of its session.

use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::{PacketId, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Delivery;
use tokio::sync::oneshot;

use super::shared_delivery::SharedDelivery;
use crate::router::ShardIndex;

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
