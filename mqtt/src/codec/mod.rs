//! The wire format of MQTT 3.1.1 and 5.0, both directions, without a socket.
//!
//! `bytes ─► **codec** ─► packet ─► session`, and back. The codec is strict: bytes that break a
//! statement of the specification give an error with the [`ReasonCode`] to answer with. An
//! *incomplete* frame is not an error. Strings, payloads and binary properties are slices of the
//! read buffer. The length in a header reserves no memory. Checks that need earlier packets (packet
//! identifiers in use, topic aliases, receive maximum) belong to the session.
//!
//! - `frame`: the fixed header (type, flags, length). `reader`: the primitive types of §1.5, with
//!   bounds checks.
//! - `property`: the table of properties and the packets that may have them. `tables`: the same for
//!   reason codes.
//! - `protocol`: the differences of MQTT 3.1 and of bridges.
//! - `decode`, `connect`: reading the bodies of packets. `encode`, `writer`: writing packets.

mod connect;
mod decode;
mod encode;
mod error;
mod frame;
mod property;
mod protocol;
mod reader;
pub(crate) mod tables;
mod writer;

use bytes::BytesMut;
pub use connect::RefusedConnect;
pub use encode::{EncodeError, PublishHeader, encode, encode_publish_header};
pub use error::CodecError;
use frame::{FixedHeader, PacketType};
pub use protocol::Protocol;
use reader::BodyReader;

use crate::packet::{Packet, Version};
use crate::reason::ReasonCode;

/// Largest CONNECT that is read, bytes. A client gets no more memory before it is accepted.
pub const CONNECT_BYTES_MAX: u32 = 64 * 1024;
/// Protocol name at the start of CONNECT (5.0 §3.1.2.1).
const PROTOCOL_NAME: &[u8] = b"\0\x04MQTT";

/// Largest control packet of the protocol, bytes: one header byte, four of length, 268,435,455 of
/// the rest.
pub const PACKET_BYTES_MAX: u32 = 5 + frame::VARINT_MAX;

/// Side that reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodecRole {
    /// Reads packets from a client.
    Server,
    /// Reads packets from a server.
    Client,
}

/// Cuts packets from the front of a read buffer.
///
/// After an error the position in the stream is undefined: answer, close, and drop the decoder
/// [MQTT-4.13.1-1].
#[derive(Debug, Clone)]
pub struct Decoder {
    role: CodecRole,
    protocol: Option<Protocol>,
    packet_bytes_max: u32,
}

impl Decoder {
    /// Decoder for packets from a client. The first packet must be a CONNECT, which sets the
    /// version. Until then packets are limited to [`CONNECT_BYTES_MAX`], afterwards to
    /// `packet_bytes_max` (whole packets, fixed header included).
    pub const fn server(packet_bytes_max: u32) -> Self {
        Self {
            role: CodecRole::Server,
            protocol: None,
            packet_bytes_max,
        }
    }

    /// Decoder for packets from a server to a client that asked for `version`.
    pub const fn client(version: Version, packet_bytes_max: u32) -> Self {
        Self {
            role: CodecRole::Client,
            protocol: Some(Protocol::of(version)),
            packet_bytes_max,
        }
    }

    /// The protocol of the connection, once a CONNECT was read.
    pub const fn protocol(&self) -> Option<Protocol> {
        self.protocol
    }

    /// The version of the connection, once a CONNECT was read.
    pub fn version(&self) -> Option<Version> {
        self.protocol.map(|protocol| protocol.version)
    }

    /// Returns the next packet, or `None` until its last byte has arrived.
    ///
    /// Every check needs only the bytes before it, so the result does not depend on how the stream
    /// was cut. An error in the fixed header is reported before the rest of the packet has arrived.
    pub fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Packet>, CodecError> {
        self.decode_or_explain(buffer, &mut None)
    }

    /// Does the same as [`Decoder::decode`]. A CONNECT that is refused because of its protocol is
    /// put into `refused`.
    pub fn decode_or_explain(
        &mut self,
        buffer: &mut BytesMut,
        refused: &mut Option<RefusedConnect>,
    ) -> Result<Option<Packet>, CodecError> {
        let version = self.version();
        self.next(buffer, refused).map_err(|error| CodecError {
            version: error.version.or(version),
            ..error
        })
    }

    #[inline]
    fn next(
        &mut self,
        buffer: &mut BytesMut,
        refused: &mut Option<RefusedConnect>,
    ) -> Result<Option<Packet>, CodecError> {
        let Some(&first) = buffer.first() else {
            return Ok(None);
        };
        let first = (self.protocol).map_or(first, |protocol| protocol.without_dup(first));
        let packet_type = PacketType::of(first, self.version())?;
        self.check_turn(packet_type)?;
        let Some(header) = FixedHeader::read(packet_type, buffer)? else {
            return Ok(None);
        };
        if self.version() == Some(Version::V5) {
            header.check_minimal()?;
        }
        if header.packet_bytes() > self.bytes_max() {
            let error = CodecError::new(
                ReasonCode::PacketTooLarge,
                "a packet exceeds the maximum size [MQTT-3.1.2-24]",
            );
            if self.version().is_some() {
                return Err(error);
            }
            // A 5.0 client, known by its protocol level, gets an answer.
            let body = buffer.get(header.header_bytes..).unwrap_or_default();
            return match body.get(PROTOCOL_NAME.len()) {
                _ if !PROTOCOL_NAME.starts_with(&body[..body.len().min(PROTOCOL_NAME.len())]) => {
                    Err(error)
                }
                Some(level) => match Protocol::named(b"MQTT", *level) {
                    Some(protocol) if protocol.version == Version::V5 => {
                        Err(error.answered_in(Version::V5))
                    }
                    _ => Err(error),
                },
                None => Ok(None),
            };
        }
        if buffer.len() < header.packet_bytes() as usize {
            return Ok(None);
        }
        let frame = buffer.split_to(header.packet_bytes() as usize).freeze();
        let body = BodyReader::new(frame, header.header_bytes);
        if packet_type == PacketType::Connect {
            let whole = body.clone();
            let (connect, protocol) = connect::read_connect(body).inspect_err(|error| {
                if error.reason == ReasonCode::UnsupportedProtocolVersion {
                    *refused = RefusedConnect::read(whole);
                }
            })?;
            if connect.version == Version::V5 {
                header
                    .check_minimal()
                    .map_err(|error| error.answered_in(Version::V5))?;
            }
            self.protocol = Some(protocol);
            return Ok(Some(Packet::Connect(Box::new(connect))));
        }
        let protocol = self
            .protocol
            .expect("no packet but CONNECT passes before the protocol is known");
        decode::read_body(packet_type, header.flags, body, protocol, self.role).map(Some)
    }

    fn bytes_max(&self) -> u32 {
        match self.version() {
            None => CONNECT_BYTES_MAX.min(self.packet_bytes_max),
            Some(_) => self.packet_bytes_max,
        }
    }

    /// Checks that the other side may send this type of packet now.
    fn check_turn(&self, packet_type: PacketType) -> Result<(), CodecError> {
        match self.role {
            CodecRole::Server if packet_type.is_from_server_only() => Err(CodecError::protocol(
                "a packet that only servers send came from a client [table 2.1]",
            )),
            CodecRole::Client if packet_type.is_from_client_only(self.version()) => {
                Err(CodecError::protocol(
                    "a packet that only clients send came from a server [table 2.1]",
                ))
            }
            CodecRole::Server if self.version().is_none() && packet_type != PacketType::Connect => {
                Err(CodecError::protocol(
                    "the first packet is not a CONNECT [MQTT-3.1.0-1]",
                ))
            }
            CodecRole::Server if self.version().is_some() && packet_type == PacketType::Connect => {
                Err(CodecError::protocol("a second CONNECT [MQTT-3.1.0-2]"))
            }
            CodecRole::Server | CodecRole::Client => Ok(()),
        }
    }
}
