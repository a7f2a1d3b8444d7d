//! Reads the client's packets from its stream, and encodes the packets for the client.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use futures::FutureExt as _;
use meridian_base::counters::{Counters, SentPackets};
use meridian_base::runtime;
use meridian_mqtt::codec::{self, CodecError, Decoder, EncodeError, RefusedConnect};
use meridian_mqtt::packet::{Connect, Packet, Version};
use meridian_mqtt::session::Session;
use tokio::io::ReadBuf;

use super::commands::SentCommands;
use super::encoding;
use super::stream::{self, ClientStream};

/// Bytes of one read.
const READ_BYTES: usize = 64 << 10;
/// First size of the output buffer, bytes. It would grow in many small steps while the messages of
/// a batch are encoded.
const OUTPUT_BYTES_MIN: usize = 2 << 10;
/// High-water mark of the output buffer, in bytes. Above it, reading from the client stops.
const OUTPUT_HIGH: usize = 256 << 10;
/// Time limit for the runtime to report data that the operating system has received.
const READINESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The stream of a client with its buffers, and the form that packets have on it.
pub(super) struct PacketStream<S> {
    pub(super) stream: S,
    /// For the log.
    address: SocketAddr,
    decoder: Decoder,
    pub(super) version: Version,
    /// The largest packet that the client takes, bytes.
    packet_bytes_max: u32,
    /// Whether the client gets positions and alerts in protobuf.
    wants_protobuf: bool,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    /// The last packets to the client.
    sent: SentPackets,
    pub(super) commands: SentCommands,
}

impl<S: ClientStream> PacketStream<S> {
    /// `max_packet`: the largest packet that the client may send, bytes.
    pub(super) fn new(stream: S, address: SocketAddr, max_packet: u32) -> Self {
        PacketStream {
            stream,
            address,
            decoder: Decoder::server(max_packet),
            version: Version::V5,
            packet_bytes_max: codec::PACKET_BYTES_MAX,
            wants_protobuf: false,
            input: BytesMut::new(),
            output: BytesMut::new(),
            sent: SentPackets::default(),
            commands: SentCommands::default(),
        }
    }

    /// Adopts the options of a CONNECT that later packets depend on.
    pub(super) fn adopt_options(&mut self, connect: &Connect) {
        self.version = connect.version;
        if let Some(max) = connect.properties.maximum_packet_size {
            self.packet_bytes_max = max;
        }
        self.wants_protobuf = encoding::wants_protobuf(connect);
    }

    /// Whether the client has more data to take than may wait for it.
    pub(super) fn is_full(&self) -> bool {
        self.output.len() >= OUTPUT_HIGH
    }

    /// Reads into a buffer that belongs to the thread, so that an idle connection holds none.
    pub(super) fn poll_read(
        &mut self,
        counters: &Counters,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        thread_local! {
            static BUFFER: std::cell::RefCell<Vec<u8>> = std::cell::RefCell::new(vec![0; READ_BYTES]);
        }
        BUFFER.with_borrow_mut(|buffer| {
            let mut read = ReadBuf::new(buffer);
            match Pin::new(&mut self.stream).poll_read(context, &mut read) {
                Poll::Ready(Ok(())) => {
                    counters.bytes_received(read.filled().len());
                    self.input.extend_from_slice(read.filled());
                    Poll::Ready(Ok(read.filled().len()))
                }
                Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
                Poll::Pending => Poll::Pending,
            }
        })
    }

    /// Reads data that the operating system has received, and waits for no others. Returns false if
    /// there are none.
    pub(super) async fn read_received(&mut self, counters: &Counters) -> bool {
        matches!(self.try_read(counters).await, Some(Ok(1..)))
    }

    /// The result of that read; `None` if neither data nor the end of the stream have come.
    async fn try_read(&mut self, counters: &Counters) -> Option<io::Result<usize>> {
        let has_unread = self.has_unread();
        let read = poll_fn(|context| self.poll_read(counters, context));
        match has_unread {
            // The thread that polls the sockets may not be running, so yields are not enough.
            true => runtime::timeout(READINESS_TIMEOUT, read).await.ok(),
            false => read.now_or_never(),
        }
    }

    /// Writes some of the waiting bytes. Without any, it is ready only for an error.
    pub(super) fn poll_write(
        &mut self,
        counters: &Counters,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if self.output.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            return Poll::Pending;
        }
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, &self.output))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        counters.bytes_sent(written);
        if written == self.output.len() {
            // An idle connection holds no buffer.
            self.output = BytesMut::new();
        } else {
            let _written = self.output.split_to(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes all waiting bytes, and closes the stream for writing.
    pub(super) async fn shut_down(&mut self, counters: &Counters) -> io::Result<()> {
        while !self.output.is_empty() {
            poll_fn(|context| self.poll_write(counters, context)).await?;
        }
        poll_fn(|context| Pin::new(&mut self.stream).poll_shutdown(context)).await
    }

    /// Reads and discards all data until the stream ends or fails.
    pub(super) async fn discard_input(&mut self, counters: &Counters) {
        self.input.clear();
        while let Ok(1..) = poll_fn(|context| self.poll_read(counters, context)).await {
            self.input.clear();
        }
    }

    /// Takes the next packet from the input. `refused` is set for a version that is not served.
    pub(super) fn next_packet(
        &mut self,
        refused: &mut Option<RefusedConnect>,
    ) -> Result<Option<Packet>, CodecError> {
        self.decoder.decode_or_explain(&mut self.input, refused)
    }

    /// Whether the next packet of the input is a PUBACK, a PUBREC or a PUBCOMP.
    pub(super) fn begins_with_acknowledgement(&self) -> bool {
        matches!(self.input.first(), Some(0x40 | 0x50 | 0x70))
    }

    /// Encodes a packet of `session`, which learns if it is too large for the client.
    pub(super) fn send(&mut self, packet: &Packet, session: &mut Session) {
        self.commands.sent(packet);
        let adapted = match packet {
            Packet::Publish(publish) if self.wants_protobuf => {
                encoding::in_protobuf(publish).map(Packet::Publish)
            }
            _ => (self.decoder.protocol()).and_then(|protocol| protocol.adapt(packet)),
        };
        let packet = adapted.as_ref().unwrap_or(packet);
        self.sent.add(packet);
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
            tracing::debug!(peer = %self.address, %error, "Could not encode a packet");
            if matches!(error, EncodeError::TooLarge { .. }) {
                session.unsendable(packet);
            }
        }
    }

    /// Returns the counts of the packets that were encoded since the last call.
    pub(super) fn take_sent(&mut self) -> SentPackets {
        std::mem::take(&mut self.sent)
    }

    /// Whether data have come that are still unread, as far as the operating system can tell.
    pub(super) fn has_unread(&self) -> bool {
        self.stream.socket().is_some_and(stream::has_unread)
    }

    /// Whether the client has closed the connection, and has sent no further packet before. May
    /// read input, because TLS and WebSocket announce the end with bytes of their own.
    pub(super) async fn has_hung_up(&mut self, counters: &Counters) -> bool {
        self.input.is_empty()
            && (self.stream.socket().is_some_and(stream::has_ended)
                || matches!(self.try_read(counters).await, Some(Ok(0) | Err(_))))
    }

    /// Sets how many bytes of the client wake the broker.
    pub(super) fn set_receive_low_water(&self, bytes: usize) {
        if let Some(socket) = self.stream.socket()
            && let Err(error) = stream::set_receive_low_water(socket, bytes)
        {
            tracing::debug!(peer = %self.address, %error, "Could not set SO_RCVLOWAT");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use tokio::net::TcpStream;
    use tokio::runtime::Builder;

    use super::*;

    /// The socket belongs to a runtime whose thread does not run at first, as on a busy machine.
    #[tokio::test]
    async fn received_data_is_read_however_late_the_runtime_reports_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = listener.local_addr().expect("an address");
        let mut client = std::net::TcpStream::connect(address).expect("connects");
        let (server, _) = listener.accept().expect("accepts");
        client.write_all(b"last").expect("written");
        server.peek(&mut [0]).expect("received");
        server.set_nonblocking(true).expect("set");
        let stalled = Builder::new_current_thread().enable_io().build();
        let stalled = stalled.expect("a runtime");
        let server = {
            let _entered = stalled.enter();
            TcpStream::from_std(server).expect("registered")
        };
        let (done, is_done) = tokio::sync::oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            stalled.block_on(is_done)
        });
        let (mut packets, counters) =
            (PacketStream::new(server, address, 100), Counters::default());
        assert!(packets.read_received(&counters).await);
        assert_eq!(&packets.input[..], b"last");
        assert!(!packets.read_received(&counters).await);
        done.send(()).expect("the thread waits");
        thread.join().expect("no panic").expect("told");
    }
}
