//! An MQTT 5 connection that shows a campaign each reason code and each close. The codec is
//! rumqttc's.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::v5::{
    ConnAck, Connect, ConnectProperties, ConnectReturnCode, Disconnect, DisconnectReasonCode,
    LastWill, LastWillProperties, Packet,
};
use rumqttc::v5::mqttbytes::{Error, QoS};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Time limit for connecting, including the CONNACK.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The same for a client that makes only one attempt, which a busy machine must not end.
const SINGLE_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a write.
const WRITE_MAX: Duration = Duration::from_secs(10);
/// Keep Alive of the CONNECT packet. Idle clients send no PINGREQ, and must stay connected for a
/// round on a busy machine.
const KEEP_ALIVE_S: u16 = 300;

/// The variable parts of a CONNECT packet.
#[derive(Debug, Clone)]
pub struct Hello {
    /// Client identifier.
    pub id: String,
    /// Clean Start: whether an existing session is discarded.
    pub clean: bool,
    /// Session Expiry Interval, seconds.
    pub expiry_s: u32,
    /// The Will Message.
    pub will: Option<LastWill>,
}

impl Hello {
    /// A session that expires an hour after its connection ends.
    #[must_use]
    pub fn persistent(id: &str) -> Self {
        Hello {
            id: id.to_owned(),
            clean: false,
            expiry_s: 3600,
            will: None,
        }
    }

    /// Adds a Will Message at QoS 1, published `delay_s` after the connection is lost.
    #[must_use]
    pub fn leaves(self, topic: String, payload: Vec<u8>, delay_s: u32) -> Self {
        let properties = LastWillProperties {
            delay_interval: Some(delay_s),
            payload_format_indicator: None,
            message_expiry_interval: None,
            content_type: None,
            response_topic: None,
            correlation_data: None,
            user_properties: Vec::new(),
        };
        let will = LastWill::new(topic, payload, QoS::AtLeastOnce, false, Some(properties));
        Hello {
            will: Some(will),
            ..self
        }
    }
}

/// Minimum capacity for a read.
const READ_BYTES: usize = 16 << 10;

/// The connection, with the bytes that are read and not yet decoded.
pub struct Client {
    stream: TcpStream,
    input: BytesMut,
}

impl Client {
    /// Connects, and returns when the server has accepted.
    ///
    /// # Errors
    /// If the server is not reached, refuses, or does not answer within 5 s.
    pub async fn connect(address: SocketAddr, hello: &Hello) -> Result<(Self, ConnAck), String> {
        Self::open_within(CONNECT_MAX, address, hello).await
    }

    /// The same for a client that does not try again.
    ///
    /// # Errors
    /// If the server is not reached, refuses, or does not answer within a minute.
    pub async fn connect_patiently(
        address: SocketAddr,
        hello: &Hello,
    ) -> Result<(Self, ConnAck), String> {
        Self::open_within(SINGLE_CONNECT_TIMEOUT, address, hello).await
    }

    async fn open_within(
        timeout: Duration,
        address: SocketAddr,
        hello: &Hello,
    ) -> Result<(Self, ConnAck), String> {
        match tokio::time::timeout(timeout, Self::open(address, hello)).await {
            Ok(opened) => opened,
            Err(_) => Err(format!(
                "no CONNACK for {} from {address} within {timeout:?}",
                hello.id
            )),
        }
    }

    async fn open(address: SocketAddr, hello: &Hello) -> Result<(Self, ConnAck), String> {
        let stream = TcpStream::connect(address)
            .await
            .map_err(|error| error.to_string())?;
        stream
            .set_nodelay(true)
            .map_err(|error| error.to_string())?;
        let mut client = Client {
            stream,
            input: BytesMut::new(),
        };
        let properties = ConnectProperties {
            session_expiry_interval: Some(hello.expiry_s),
            receive_maximum: None,
            max_packet_size: None,
            topic_alias_max: None,
            request_response_info: None,
            request_problem_info: None,
            user_properties: Vec::new(),
            authentication_method: None,
            authentication_data: None,
        };
        let connect = Connect {
            keep_alive: KEEP_ALIVE_S,
            client_id: hello.id.clone(),
            clean_start: hello.clean,
            properties: Some(properties),
        };
        client
            .send(&Packet::Connect(connect, hello.will.clone(), None))
            .await?;
        match client.receive().await? {
            Packet::ConnAck(ack) if ack.code == ConnectReturnCode::Success => Ok((client, ack)),
            Packet::ConnAck(ack) => Err(format!("CONNACK {:?}", ack.code)),
            other => Err(format!("{other:?} instead of CONNACK")),
        }
    }

    /// Sends a packet.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn send(&mut self, packet: &Packet) -> Result<(), String> {
        let mut bytes = BytesMut::new();
        encode(packet, &mut bytes)?;
        self.write(&bytes).await
    }

    /// Sends encoded packets.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        match tokio::time::timeout(WRITE_MAX, self.stream.write_all(bytes)).await {
            Ok(written) => written.map_err(|error| error.to_string()),
            Err(_) => Err("the server does not read".to_owned()),
        }
    }

    /// The next packet. Cancel-safe: no bytes are lost if the future is dropped.
    ///
    /// # Errors
    /// Returns why the connection is over.
    pub async fn receive(&mut self) -> Result<Packet, String> {
        loop {
            if let Some(packet) = self.received()? {
                return Ok(packet);
            }
            self.input.reserve(READ_BYTES);
            let read = self.stream.read_buf(&mut self.input).await;
            if read.map_err(|error| error.to_string())? == 0 {
                return Err("closed by the server".to_owned());
            }
        }
    }

    /// The next packet that is already buffered.
    ///
    /// # Errors
    /// Returns why the connection is over.
    pub fn received(&mut self) -> Result<Option<Packet>, String> {
        if self.input.is_empty() {
            return Ok(None);
        }
        match Packet::read(&mut self.input, None) {
            Ok(Packet::Disconnect(disconnect)) => {
                Err(format!("DISCONNECT {:?}", disconnect.reason_code))
            }
            Ok(packet) => Ok(Some(packet)),
            Err(Error::InsufficientBytes(_)) => Ok(None),
            Err(error) => Err(format!("invalid packet: {error:?}")),
        }
    }

    /// Sends DISCONNECT, so that no will is published.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn leave(mut self) -> Result<(), String> {
        let goodbye = Disconnect::new(DisconnectReasonCode::NormalDisconnection);
        self.send(&Packet::Disconnect(goodbye)).await?;
        // The server closes the connection after it has read all earlier packets.
        let closed = async {
            while self.stream.read_buf(&mut self.input).await? > 0 {}
            Ok(())
        };
        match tokio::time::timeout(CONNECT_MAX, closed).await {
            Ok(closed) => closed.map_err(|error: std::io::Error| error.to_string()),
            Err(_) => Err("the server does not close after DISCONNECT".to_owned()),
        }
    }
}

/// Adds a packet's bytes to `bytes`.
///
/// # Errors
/// Returns the codec's error.
pub fn encode(packet: &Packet, bytes: &mut BytesMut) -> Result<(), String> {
    packet
        .write(bytes, None)
        .map(|_| ())
        .map_err(|error| format!("{error:?}"))
}
