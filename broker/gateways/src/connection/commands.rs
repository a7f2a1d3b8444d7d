//! Finds the PUBACKs with which a client acknowledges commands of the HTTP API, and withholds
//! commands whose conditions may no longer hold.
//!
//! It looks at the packets on the wire. The session also ends deliveries that have expired, were
//! too large or were refused, and none of these has reached the device.

use bytes::Bytes;
use meridian_base::clock::wall_ms;
use meridian_core::command_receipts::{CommandDelivery, CommandReceipt, command_key};
use meridian_core::condition_check::ConditionCheck;
use meridian_mqtt::packet::{Packet, PacketId, PublishProperties};
use meridian_mqtt::session::Dropped;

use super::scope::{SessionScope, count_dropped};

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
    let (delivery, at_ms) = (delivery_of(scope, key), wall_ms());
    let receipt = CommandReceipt::Acknowledged { delivery, at_ms };
    scope.broker.command_receipts.report(receipt);
}

/// Returns true if a message must not be sent, because it is a command whose check has run out. Its
/// job then checks again, unless an earlier connection may have sent the message (`is_resumed`).
pub(super) fn withhold_outdated(
    scope: &SessionScope<'_>,
    properties: &PublishProperties,
    is_resumed: bool,
) -> bool {
    let Some(check) = ConditionCheck::of(properties) else {
        return false;
    };
    let (client, clocks) = (scope.link.handle.client(), &scope.broker.dispatch.clocks);
    if client.is_some_and(|client| check.holds(client.begun_ms(clocks), clocks.message_ms())) {
        return false;
    }
    count_dropped(Dropped::Expired, &scope.broker.counters);
    if !is_resumed && let Some(key) = command_key(properties) {
        let receipt = CommandReceipt::Withheld {
            delivery: delivery_of(scope, key),
            checked_ms: check.checked_ms,
        };
        scope.broker.command_receipts.report(receipt);
    }
    true
}

fn delivery_of(scope: &SessionScope<'_>, key: &[u8]) -> CommandDelivery {
    let user = scope.context.owner().user;
    CommandDelivery {
        key: String::from_utf8_lossy(key).into_owned(),
        client_id: scope.link.client_id.as_str().to_owned(),
        user: user.map(|user| user.as_str().to_owned()),
        filters: scope.link.handle.filters.lock().iter().cloned().collect(),
    }
}
