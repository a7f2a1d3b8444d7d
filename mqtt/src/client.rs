//! The client's side of one connection, without a socket.
//!
//! `caller ─► packet ─► **client** ─► output`, and `input ─► **client** ─► packet ─► caller`. The
//! caller moves the bytes and owns the clock. It also decides when to acknowledge a message and
//! how many to have in flight, because the clients of this project all differ in that.

use std::num::NonZeroU16;
use std::time::Duration;

use bytes::BytesMut;

use crate::codec::{CodecError, Decoder, EncodeError, PACKET_BYTES_MAX, encode};
use crate::packet::{Packet, PacketId, Subscribe, Subscription, Unsubscribe, Version};
use crate::topic::TopicFilter;

/// The buffers, packet identifiers and keep alive of a client.
#[derive(Debug)]
pub struct ClientSession {
    /// Bytes from the server that are not decoded yet. The caller appends to them.
    pub input: BytesMut,
    /// Bytes for the server. The caller removes those that it has written.
    pub output: BytesMut,
    version: Version,
    decoder: Decoder,
    last_id: NonZeroU16,
    keep_alive_s: u16,
}

impl ClientSession {
    /// The state before CONNECT.
    #[must_use]
    pub fn new(version: Version) -> Self {
        ClientSession {
            input: BytesMut::new(),
            output: BytesMut::new(),
            version,
            decoder: Decoder::client(version, PACKET_BYTES_MAX),
            last_id: NonZeroU16::MAX,
            keep_alive_s: 0,
        }
    }

    /// The version that the client speaks.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// Appends a packet to the output.
    pub fn send(&mut self, packet: &Packet) -> Result<(), EncodeError> {
        if let Packet::Connect(connect) = packet {
            self.keep_alive_s = connect.keep_alive_s;
        }
        encode(packet, self.version, PACKET_BYTES_MAX, &mut self.output)
    }

    /// Takes the next packet from the input; `None` until its last byte has arrived.
    pub fn receive(&mut self) -> Result<Option<Packet>, CodecError> {
        let packet = self.decoder.decode(&mut self.input)?;
        // The server's keep alive replaces the client's own [MQTT-3.2.2-21].
        if let Some(Packet::ConnAck(connack)) = &packet
            && let Some(keep_alive_s) = connack.properties.server_keep_alive_s
        {
            self.keep_alive_s = keep_alive_s;
        }
        Ok(packet)
    }

    /// Time without a packet after which the client sends PINGREQ: half the keep alive, if any.
    #[must_use]
    pub fn ping_interval(&self) -> Option<Duration> {
        (self.keep_alive_s > 0).then(|| Duration::from_secs(self.keep_alive_s.into()) / 2)
    }

    /// Returns 1, 2, … in turn. An identifier repeats after 65,535 others.
    pub fn next_id(&mut self) -> PacketId {
        self.last_id = self.last_id.checked_add(1).unwrap_or(NonZeroU16::MIN);
        PacketId(self.last_id)
    }

    /// Returns a SUBSCRIBE with the next identifier.
    pub fn subscribe(&mut self, filters: Vec<Subscription>) -> Subscribe {
        Subscribe {
            packet_id: self.next_id(),
            subscription_id: None,
            user: Vec::new(),
            filters,
        }
    }

    /// Returns an UNSUBSCRIBE with the next identifier.
    pub fn unsubscribe(&mut self, filters: &[TopicFilter]) -> Unsubscribe {
        Unsubscribe {
            packet_id: self.next_id(),
            user: Vec::new(),
            filters: filters.iter().cloned().map(Ok).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::packet::Connect;
    use crate::text::Text;

    #[test]
    fn the_keep_alive_of_the_server_replaces_that_of_the_client() {
        for (connack, ping_s) in [
            (&b"\x20\x03\0\0\0"[..], Some(30)),
            (b"\x20\x06\0\0\x03\x13\0\x0a", Some(5)),
            (b"\x20\x06\0\0\x03\x13\0\0", None),
        ] {
            let mut client = ClientSession::new(Version::V5);
            let mut connect = Connect::new(Version::V5, Text::from_static("c"));
            connect.keep_alive_s = 60;
            client.send(&Packet::Connect(Box::new(connect))).unwrap();
            client.input.extend_from_slice(connack);
            client.receive().unwrap().expect("the CONNACK is complete");
            assert_eq!(client.ping_interval(), ping_s.map(Duration::from_secs));
        }
    }
}
