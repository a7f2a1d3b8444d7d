//! Finds the PUBACKs with which a client acknowledges commands of the HTTP API.
//!
//! It looks at the packets on the wire. The session also ends deliveries that have expired, were
//! too large or were refused, and none of these has reached the device.

use bytes::Bytes;
use meridian_base::clock::wall_ms;
use meridian_core::command_receipts::{CommandReceipt, command_key};
use meridian_mqtt::packet::{Packet, PacketId};

use super::scope::SessionScope;

/// The commands that the client was sent and has not acknowledged. The session's window limits
/// their number. Most connections have none.
#[derive(Default)]
pub(super) struct SentCommands(Option<Box<UnacknowledgedCommands>>);

/// Packet identifiers, with the keys of the commands.
#[derive(Default)]
struct UnacknowledgedCommands(Vec<(PacketId, Bytes)>);

impl SentCommands {
    /// Notes a packet for the client.
    pub(super) fn sent(&mut self, packet: &Packet) {
        let Packet::Publish(publish) = packet else {
            return;
        };
        let Some(id) = publish.packet_id else {
            return;
        };
        // The session uses the identifier again after a message that could not be encoded.
        self.take(id);
        if let Some(key) = command_key(&publish.properties) {
            self.0.get_or_insert_default().0.push((id, key.clone()));
        }
    }

    /// Returns the key of the command that a packet of the client acknowledges.
    pub(super) fn acknowledged_by(&mut self, packet: &Packet) -> Option<Bytes> {
        let Packet::PubAck(ack) = packet else {
            return None;
        };
        self.take(ack.packet_id).filter(|_| !ack.reason.is_error())
    }

    fn take(&mut self, id: PacketId) -> Option<Bytes> {
        let commands = &mut self.0.as_mut()?.0;
        let at = commands.iter().position(|(sent, _)| *sent == id)?;
        Some(commands.swap_remove(at).1)
    }
}

/// Reports that the client has acknowledged the command `key`.
pub(super) fn report(scope: &SessionScope<'_>, key: &[u8]) {
    let filters = scope.link.handle.filters.lock().iter().cloned().collect();
    let user = scope.context.owner().user;
    let receipt = CommandReceipt::Acknowledged {
        key: String::from_utf8_lossy(key).into_owned(),
        client_id: scope.link.client_id.as_str().to_owned(),
        user: user.map(|user| user.as_str().to_owned()),
        filters,
        at_ms: wall_ms(),
    };
    scope.broker.command_receipts.report(receipt);
}
