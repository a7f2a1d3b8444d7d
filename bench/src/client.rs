//! One MQTT 3.1.1 client connection. Uses mqttbytes, not the broker's own codec.

use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use mqttbytes::v4::{self, Connect, ConnectReturnCode, Packet, Publish, Subscribe};
use mqttbytes::{Error, QoS};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::tls::Tls;

/// Largest packet accepted, bytes.
const PACKET_MAX: usize = 1 << 20;

#[derive(Debug)]
enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A connected client.
#[derive(Debug)]
pub(crate) struct Client {
    stream: Stream,
    received: BytesMut,
    outgoing: BytesMut,
    has_session: bool,
}

impl Client {
    /// Connects with a clean session and waits for CONNACK.
    pub(crate) async fn connect(
        address: SocketAddr,
        tls: Option<&Tls>,
        id: &str,
    ) -> io::Result<Self> {
        Self::connect_with(address, tls, Connect::new(id)).await
    }

    /// Sends `connect` and waits for CONNACK.
    pub(crate) async fn connect_with(
        address: SocketAddr,
        tls: Option<&Tls>,
        connect: Connect,
    ) -> io::Result<Self> {
        Self::connect_over(TcpStream::connect(address).await?, tls, connect).await
    }

    /// The same over a socket that is connected.
    pub(crate) async fn connect_over(
        stream: TcpStream,
        tls: Option<&Tls>,
        mut connect: Connect,
    ) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        let stream = match tls {
            Some(tls) => Stream::Tls(tls.open(stream).await?),
            None => Stream::Tcp(stream),
        };
        let mut client = Self {
            stream,
            received: BytesMut::new(),
            outgoing: BytesMut::new(),
            has_session: false,
        };
        connect.keep_alive = 600;
        connect.write(&mut client.outgoing).map_err(codec)?;
        client.flush().await?;
        match client.receive().await? {
            Packet::ConnAck(ack) if ack.code == ConnectReturnCode::Success => {
                client.has_session = ack.session_present;
                Ok(client)
            }
            other => Err(io::Error::other(format!(
                "the broker refused the connection: {other:?}"
            ))),
        }
    }

    /// Whether the broker had a session of the client.
    pub(crate) fn has_session(&self) -> bool {
        self.has_session
    }

    /// Adds a SUBSCRIBE to the output buffer.
    pub(crate) fn request_subscription(&mut self, filter: &str, qos: QoS) -> io::Result<()> {
        let mut subscribe = Subscribe::new(filter, qos);
        // No publish has this identifier.
        subscribe.pkid = u16::MAX;
        subscribe.write(&mut self.outgoing).map(drop).map_err(codec)
    }

    /// Subscribes and waits for SUBACK.
    pub(crate) async fn subscribe(&mut self, filter: &str, qos: QoS) -> io::Result<()> {
        self.request_subscription(filter, qos)?;
        self.flush().await?;
        loop {
            match self.receive().await? {
                Packet::SubAck(ack)
                    if matches!(ack.return_codes[..], [v4::SubscribeReasonCode::Success(_)]) =>
                {
                    return Ok(());
                }
                Packet::Publish(_) => {} // Retained messages may come before SUBACK.
                other => {
                    return Err(io::Error::other(format!(
                        "the broker refused the subscription to {filter}: {other:?}"
                    )));
                }
            }
        }
    }

    /// Adds a PUBLISH to the output buffer.
    pub(crate) fn publish(&mut self, publish: &Publish) -> io::Result<()> {
        publish.write(&mut self.outgoing).map(drop).map_err(codec)
    }

    /// Adds a PINGREQ to the output buffer.
    pub(crate) fn ping(&mut self) -> io::Result<()> {
        let written = v4::PingReq.write(&mut self.outgoing);
        written.map(drop).map_err(codec)
    }

    /// Adds an acknowledgement to the output buffer.
    pub(crate) fn acknowledge(&mut self, packet: &Packet) -> io::Result<()> {
        let out = &mut self.outgoing;
        let written = match packet {
            Packet::PubAck(ack) => ack.write(out),
            Packet::PubRec(received) => received.write(out),
            Packet::PubRel(release) => release.write(out),
            Packet::PubComp(complete) => complete.write(out),
            other => {
                return Err(io::Error::other(format!(
                    "the broker sent {other:?} instead of an acknowledgement"
                )));
            }
        };
        written.map(drop).map_err(codec)
    }

    /// Sends the output buffer.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        match &mut self.stream {
            Stream::Tcp(stream) => stream.write_all_buf(&mut self.outgoing).await,
            Stream::Tls(stream) if !self.outgoing.is_empty() => {
                stream.write_all_buf(&mut self.outgoing).await?;
                stream.flush().await
            }
            Stream::Tls(_) => Ok(()),
        }
    }

    /// Reads once from the socket into the input buffer. Cancel safe.
    pub(crate) async fn fill(&mut self) -> io::Result<()> {
        self.fill_up_to(32 * 1024).await
    }

    /// The same with room for about `bytes`, so that thousands of clients need little memory.
    pub(crate) async fn fill_up_to(&mut self, bytes: usize) -> io::Result<()> {
        self.received.reserve(bytes);
        let read = match &mut self.stream {
            Stream::Tcp(stream) => stream.read_buf(&mut self.received).await?,
            Stream::Tls(stream) => stream.read_buf(&mut self.received).await?,
        };
        match read {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the broker closed the connection",
            )),
            _ => Ok(()),
        }
    }

    /// Takes the next complete packet from the input buffer.
    pub(crate) fn next(&mut self) -> io::Result<Option<Packet>> {
        match v4::read(&mut self.received, PACKET_MAX) {
            Ok(packet) => Ok(Some(packet)),
            Err(Error::InsufficientBytes(_)) => Ok(None),
            Err(error) => Err(codec(error)),
        }
    }

    async fn receive(&mut self) -> io::Result<Packet> {
        loop {
            if let Some(packet) = self.next()? {
                return Ok(packet);
            }
            self.fill_up_to(256).await?;
        }
    }
}

fn codec(error: Error) -> io::Error {
    io::Error::other(format!("MQTT: {error:?}"))
}
