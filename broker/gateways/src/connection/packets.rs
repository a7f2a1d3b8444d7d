//! Reads the client's packets from its stream, and encodes the packets for the client.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use meridian_mqtt::codec::{self, CodecError, EncodeError};
use meridian_mqtt::packet::{Packet, QoS};
use meridian_mqtt::reason::ReasonCode;
use tokio::io::ReadBuf;

use super::pace::PacketCounts;
use super::{Connection, Stream, encoding, refusals, stream};
use meridian_base::limit_log::Limit;
use meridian_base::runtime;

/// Bytes of one read.
const READ_BYTES: usize = 64 << 10;
/// First size of the output buffer, bytes. It would grow in many small steps while the messages of
/// a batch are encoded.
const OUTPUT_BYTES_MIN: usize = 2 << 10;
/// Size of an incomplete packet, in bytes, above which its connection ends while memory is short.
const UNFINISHED_HIGH: usize = 256 << 10;

impl<S: Stream> Connection<S> {
    /// Reads into a buffer that belongs to the thread, so that an idle connection holds none.
    pub(super) fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        thread_local! {
            static BUFFER: std::cell::RefCell<Vec<u8>> = std::cell::RefCell::new(vec![0; READ_BYTES]);
        }
        BUFFER.with_borrow_mut(|buffer| {
            let mut read = ReadBuf::new(buffer);
            match Pin::new(&mut self.stream).poll_read(context, &mut read) {
                Poll::Ready(Ok(())) => {
                    self.broker.counters.bytes_received(read.filled().len());
                    self.input.extend_from_slice(read.filled());
                    Poll::Ready(Ok(read.filled().len()))
                }
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Pending => Poll::Pending,
            }
        })
    }

    fn next_packet(&mut self) -> Result<Option<Packet>, CodecError> {
        let mut refused = None;
        let next = self
            .decoder
            .decode_or_explain(&mut self.input, &mut refused);
        if let Some(refused) = &refused {
            self.log_refused_version(refused);
        }
        next
    }

    pub(super) async fn decode(&mut self) -> PacketCounts {
        let mut counts = PacketCounts::default();
        while self.ended.is_none() && self.held_until().is_none() {
            let before = self.input.len();
            match self.next_packet() {
                Ok(Some(packet)) => {
                    counts.add(matches!(
                        &packet,
                        Packet::Publish(publish) if publish.qos == QoS::AtMostOnce
                    ));
                    let now = runtime::now();
                    if matches!(packet, Packet::Publish(_)) {
                        let bytes = before - self.input.len();
                        self.context.throttle.published(bytes as u64, now);
                    }
                    self.session.receive(packet, now);
                    self.act().await;
                }
                Ok(None) => {
                    // Thousands of clients may send a large packet at the same time.
                    if self.input.len() > UNFINISHED_HIGH && self.broker.memory.is_short() {
                        self.refused_by(Limit::Memory);
                        self.session.disconnect(ReasonCode::QuotaExceeded, None);
                        self.input.clear();
                    }
                    // On a slow network, a large packet takes longer than the keep alive, and the
                    // client can send no ping in the middle of it.
                    if !self.input.is_empty() {
                        self.session.listened(runtime::now());
                    }
                    break;
                }
                Err(error) => {
                    metrics::counter!("meridian_malformed_packets_total").increment(1);
                    if error.reason == ReasonCode::PacketTooLarge {
                        self.refused_by(Limit::Packet);
                    }
                    tracing::debug!(peer = %self.context.peer.address, rule = error.rule, "Invalid packet received");
                    self.context.fault = Some(match refusals::is_proxy_header(&self.input) {
                        true if self.link.is_none() => refusals::UNEXPECTED_PROXY_HEADER.into(),
                        _ => format!("invalid packet: {}", error.rule).into(),
                    });
                    if let (None, Some(version)) = (&self.link, error.version) {
                        self.version = version;
                    }
                    self.session.malformed(&error);
                    self.input.clear();
                    break;
                }
            }
        }
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.broker.counters.packets_received(counts.packets());
        counts
    }

    pub(super) fn send(&mut self, packet: &Packet) {
        let adapted = match packet {
            Packet::Publish(publish) if self.context.wants_protobuf => {
                encoding::in_protobuf(publish).map(Packet::Publish)
            }
            _ => (self.decoder.protocol()).and_then(|protocol| protocol.adapt(packet)),
        };
        let packet = adapted.as_ref().unwrap_or(packet);
        self.context.sent.add(packet);
        if self.output.capacity() == 0 {
            self.output.reserve(OUTPUT_BYTES_MIN);
        }
        let before = self.output.len();
        if let Err(error) = codec::encode(
            packet,
            self.version,
            self.packet_bytes_max,
            &mut self.output,
        ) {
            self.output.truncate(before);
            if before == 0 {
                // An idle connection holds no buffer.
                self.output = BytesMut::new();
            }
            tracing::debug!(peer = %self.context.peer.address, %error, "Could not encode a packet");
            if matches!(error, EncodeError::TooLarge { .. }) {
                self.session.unsendable(packet);
            }
        }
    }

    /// Counts the packets that were encoded since the last call.
    pub(super) fn count_sent(&mut self) {
        let sent = std::mem::take(&mut self.context.sent);
        self.broker.counters.packets_sent(&sent);
    }

    /// Whether data have come that are still unread, as far as the operating system can tell.
    pub(super) fn has_unread(&self) -> bool {
        self.stream.socket().is_some_and(stream::has_unread)
    }

    /// Whether the client has closed the connection and nothing that it sent before is left to
    /// read, as far as the operating system can tell.
    pub(super) fn has_hung_up(&self) -> bool {
        self.input.is_empty() && self.stream.socket().is_some_and(stream::has_ended)
    }

    /// Sets whether a few bytes wake the broker. While nothing is read from the client, each of its
    /// packets would wake it for nothing.
    pub(super) fn set_receive_low_water(&self, is_raised: bool) {
        if let Some(socket) = self.stream.socket()
            && let Err(error) = stream::set_receive_low_water(socket, is_raised)
        {
            tracing::debug!(peer = %self.context.peer.address, %error, "Could not set SO_RCVLOWAT");
        }
    }
}
