//! A small MQTT client for the command line and the demo, on the broker's own codec.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use meridian_gateways::connection::ClientStream;
use meridian_mqtt::client::ClientSession;
use meridian_mqtt::packet::{
    Ack, Connect, ConnectProperties, Disconnect, Packet, Publish, PublishProperties, QoS,
    RetainHandling, Subscription, Version, Will,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

use super::packets;
use super::terminal::printable;
pub(super) use super::tls::TlsArguments;
use super::tls::handshake_error;

/// Address of a broker, and the credentials for it.
#[derive(Debug, Clone)]
pub(super) struct ConnectOptions {
    pub(super) host: String,
    pub(super) port: u16,
    /// The address of this machine to connect from.
    pub(super) source: Option<IpAddr>,
    pub(super) tls: Option<TlsArguments>,
    pub(super) websocket: bool,
    pub(super) version: Version,
    pub(super) client_id: String,
    pub(super) clean_start: bool,
    pub(super) session_expiry_s: u32,
    pub(super) keep_alive_s: u16,
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
    pub(super) will: Option<(String, Bytes, QoS, bool)>,
    /// Whether to print a line for each packet on standard error.
    pub(super) debug: bool,
}

/// A connected client.
pub(super) struct MqttClient {
    stream: Box<dyn ClientStream>,
    session: ClientSession,
    /// Time of the last packet to the broker: only those count as signs of life [MQTT-3.1.2-22].
    sent: Instant,
    /// Packets that arrived while the client waited for an answer.
    early: VecDeque<Packet>,
    /// The client's id, if packets are printed.
    debug: Option<String>,
    /// Properties of every publication.
    pub(super) properties: PublishProperties,
}

impl MqttClient {
    pub(super) async fn connect(options: &ConnectOptions) -> Result<MqttClient, String> {
        let place = format!("{}:{}", options.host, options.port);
        let stream = open_stream(options, &place).await?;
        let mut client = MqttClient {
            stream,
            session: ClientSession::new(options.version),
            sent: Instant::now(),
            early: VecDeque::new(),
            debug: options.debug.then(|| options.client_id.clone()),
            properties: PublishProperties::default(),
        };
        client
            .send(&Packet::Connect(Box::new(connect_packet(options)?)))
            .await?;
        let answer =
            client
                .receive()
                .await
                .map_err(|error| match other_protocol(&client.session.input) {
                    Some(hint) => format!("{place} {hint}"),
                    None if client.session.input.is_empty() && options.tls.is_none() => {
                        format!("{place}: {error}; does this port require TLS (--cafile)?")
                    }
                    None => error,
                });
        match answer? {
            Packet::ConnAck(connack) if connack.reason == ReasonCode::Success => Ok(client),
            Packet::ConnAck(connack) => Err(format!(
                "{place} refused the connection: {}",
                connack.reason
            )),
            other => Err(format!(
                "{place} answered CONNECT with an unexpected packet: {other:?}"
            )),
        }
    }

    /// Prints a line for `-d`.
    fn log_packet(&self, does: &str, packet: &Packet) {
        if let Some(client_id) = &self.debug {
            let line = format!("{client_id} {does} {}", packets::line(packet));
            print_stderr!("{}", printable(&line));
        }
    }

    pub(super) async fn send(&mut self, packet: &Packet) -> Result<(), String> {
        self.log_packet("sends", packet);
        let encoded = self.session.send(packet);
        encoded.map_err(|error| error.to_string())?;
        let output = self.session.output.split();
        self.stream.write_all(&output).await.map_err(lost)?;
        self.stream.flush().await.map_err(lost)?;
        self.sent = Instant::now();
        Ok(())
    }

    /// The result of `future`; the client keeps its connection alive meanwhile.
    pub(super) async fn meanwhile<T>(
        &mut self,
        future: impl Future<Output = T>,
    ) -> Result<T, String> {
        let mut future = std::pin::pin!(future);
        loop {
            while let Some(packet) = self.decode()? {
                self.early.push_back(packet);
            }
            if let Some(output) = self.wait(future.as_mut()).await? {
                return Ok(output);
            }
        }
    }

    /// The next packet.
    pub(super) async fn receive(&mut self) -> Result<Packet, String> {
        match self.early.pop_front() {
            Some(packet) => Ok(packet),
            None => self.read().await,
        }
    }

    /// The result of `find` for the answer. Earlier packets are kept for [`MqttClient::receive`].
    async fn answer<T>(&mut self, find: impl Fn(&Packet) -> Option<T>) -> Result<T, String> {
        loop {
            let packet = self.read().await?;
            if let Some(found) = find(&packet) {
                return Ok(found);
            }
            if let Packet::Disconnect(disconnect) = packet {
                return Err(format!(
                    "the broker closed the connection: {}",
                    disconnect.reason
                ));
            }
            self.early.push_back(packet);
        }
    }

    async fn read(&mut self) -> Result<Packet, String> {
        loop {
            if let Some(packet) = self.decode()? {
                // Received packets do not count for this client's keep alive.
                self.ping_if_due().await?;
                return Ok(packet);
            }
            let _never = self
                .wait(std::pin::pin!(std::future::pending::<()>()))
                .await?;
        }
    }

    /// The next packet from the buffer, without PINGRESP.
    fn decode(&mut self) -> Result<Option<Packet>, String> {
        loop {
            let packet = self.session.receive();
            let Some(packet) = packet.map_err(|error| error.to_string())? else {
                return Ok(None);
            };
            self.log_packet("receives", &packet);
            if !matches!(packet, Packet::PingResp) {
                return Ok(Some(packet));
            }
        }
    }

    /// Waits for input, or for `future`, and sends PINGREQ when it is due.
    async fn wait<T>(
        &mut self,
        future: Pin<&mut impl Future<Output = T>>,
    ) -> Result<Option<T>, String> {
        let ping_at = self.ping_at();
        let is_due = async {
            match ping_at {
                Some(at) => tokio::time::sleep_until(at).await,
                None => std::future::pending().await,
            }
        };
        let output = tokio::select! {
            output = future => Some(output),
            read = self.stream.read_buf(&mut self.session.input) => match read {
                Ok(0) => return Err("the broker closed the connection".into()),
                Ok(_) => None,
                Err(error) => return Err(lost(error)),
            },
            () = is_due => None,
        };
        // Not in a branch above, which could be cancelled in the middle of a packet.
        self.ping_if_due().await?;
        Ok(output)
    }

    fn ping_at(&self) -> Option<Instant> {
        Some(self.sent + self.session.ping_interval()?)
    }

    async fn ping_if_due(&mut self) -> Result<(), String> {
        match self.ping_at() {
            Some(at) if at <= Instant::now() => self.send(&Packet::PingReq).await,
            _ => Ok(()),
        }
    }

    /// Publishes, and waits until the broker has taken over the message.
    pub(super) async fn publish(
        &mut self,
        topic: &str,
        payload: Bytes,
        qos: QoS,
        retain: bool,
    ) -> Result<(), String> {
        let id = (qos > QoS::AtMostOnce).then(|| self.session.next_id());
        let publish = Publish {
            retain,
            properties: self.properties.clone(),
            ..Publish::new(topic_name(topic)?, payload, qos, id)
        };
        self.send(&Packet::Publish(publish)).await?;
        let Some(id) = id else { return Ok(()) };
        loop {
            let answer = self.answer(|packet| match packet {
                Packet::PubAck(ack) | Packet::PubComp(ack) if ack.packet_id == id => {
                    Some((ack.reason, true))
                }
                Packet::PubRec(ack) if ack.packet_id == id => Some((ack.reason, false)),
                _ => None,
            });
            let (reason, is_complete) = answer.await?;
            answered(reason)?;
            if is_complete {
                return Ok(());
            }
            let release = Ack::new(id, ReasonCode::Success);
            self.send(&Packet::PubRel(release)).await?;
        }
    }

    /// Receives and acknowledges a message of QoS 0 or 1, if one arrives before `deadline`.
    pub(super) async fn message_before(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<Publish>, String> {
        let mut end = std::pin::pin!(tokio::time::sleep_until(deadline));
        loop {
            while let Some(packet) = self.decode()? {
                self.early.push_back(packet);
            }
            while let Some(packet) = self.early.pop_front() {
                if let Packet::Publish(publish) = packet {
                    self.acknowledge(&publish).await?;
                    return Ok(Some(publish));
                }
            }
            if self.wait(end.as_mut()).await?.is_some() {
                return Ok(None);
            }
        }
    }

    pub(super) async fn acknowledge(&mut self, publish: &Publish) -> Result<(), String> {
        let Some(packet_id) = publish.packet_id else {
            return Ok(());
        };
        let ack = Ack::new(packet_id, ReasonCode::Success);
        let answer = if publish.qos == QoS::ExactlyOnce {
            Packet::PubRec(ack)
        } else {
            Packet::PubAck(ack)
        };
        self.send(&answer).await
    }

    pub(super) async fn subscribe(
        &mut self,
        filters: &[String],
        qos: QoS,
        retained: bool,
    ) -> Result<(), String> {
        let retain_handling = if retained {
            RetainHandling::Send
        } else {
            RetainHandling::Never
        };
        let subscription = |filter: &String| {
            let parsed = filter.parse().map_err(|error| format!("{filter}: {error}"));
            parsed.map(|filter| Subscription {
                retain_as_published: true,
                retain_handling,
                ..Subscription::new(filter, qos)
            })
        };
        let filters: Result<_, _> = filters.iter().map(subscription).collect();
        let packet = self.session.subscribe(filters?);
        self.send(&Packet::Subscribe(packet)).await?;
        let answer = self.answer(|packet| match packet {
            Packet::SubAck(suback) => Some(suback.clone()),
            _ => None,
        });
        let suback = answer.await?;
        let Some(reason) = suback.reasons.iter().find(|reason| reason.is_error()) else {
            return Ok(());
        };
        let explanation = suback.reason_string.map(|text| format!(" ({text})"));
        let explanation = explanation.unwrap_or_default();
        Err(format!(
            "the broker refused the subscription: {reason}{explanation}"
        ))
    }

    /// Removes subscriptions that the session may still have from an earlier connection.
    pub(super) async fn unsubscribe(&mut self, filters: &[TopicFilter]) -> Result<(), String> {
        let packet = self.session.unsubscribe(filters);
        self.send(&Packet::Unsubscribe(packet)).await?;
        self.answer(|packet| matches!(packet, Packet::UnsubAck(_)).then_some(()))
            .await
    }

    pub(super) async fn disconnect(mut self) -> Result<(), String> {
        let disconnect = Disconnect::new(ReasonCode::Success);
        self.send(&Packet::Disconnect(disconnect)).await?;
        self.stream.shutdown().await.map_err(lost)
    }
}

/// Connects to `place`, the host and port in `options`, with TLS and WebSocket if they are set.
async fn open_stream(
    options: &ConnectOptions,
    place: &str,
) -> Result<Box<dyn ClientStream>, String> {
    let unreachable =
        |error: std::io::Error| format!("{place}: {error}; is a broker running there?");
    let address: SocketAddr = tokio::net::lookup_host(place)
        .await
        .map_err(unreachable)?
        .find(|address| {
            let is_like = |source: IpAddr| source.is_ipv4() == address.is_ipv4();
            options.source.is_none_or(is_like)
        })
        .ok_or(format!("{place}: the host name has no address"))?;
    let tcp = open(address, options.source).await.map_err(unreachable)?;
    tcp.set_nodelay(true).map_err(unreachable)?;
    let stream: Box<dyn ClientStream> = match &options.tls {
        None => Box::new(tcp),
        Some(tls) => {
            let name = server_name(&options.host)?;
            let connector = tokio_rustls::TlsConnector::from(Arc::new(tls.config()?));
            let connected = connector.connect(name, tcp).await;
            Box::new(connected.map_err(|error| handshake_error(place, &error))?)
        }
    };
    if !options.websocket {
        return Ok(stream);
    }
    let websocket = meridian_websocket::connect(stream, place).await;
    Ok(Box::new(websocket.map_err(|error| {
        format!("{place}: {error}; does this port serve MQTT over WebSocket (8083 or 8084)?")
    })?))
}

/// The name in the certificate of `host`. The brackets of an IPv6 address are no part of it.
fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let name = ServerName::try_from(bare.unwrap_or(host).to_owned());
    name.map_err(|error| format!("{host}: {error}"))
}

async fn open(to: SocketAddr, source: Option<IpAddr>) -> std::io::Result<TcpStream> {
    let Some(source) = source else {
        return TcpStream::connect(to).await;
    };
    let socket = if source.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.bind(SocketAddr::new(source, 0))?;
    socket.connect(to).await
}

/// Describes a server that has answered CONNECT with `answer`, which is not MQTT.
fn other_protocol(answer: &[u8]) -> Option<&'static str> {
    match answer {
        // An alert (RFC 8446 §5.1).
        [0x15, 3, ..] => Some("requires TLS: use --cafile, or the port without TLS (1883)"),
        answer if answer.starts_with(b"HTTP") => {
            Some("is an HTTP port: use the port for MQTT (1883), or --ws for WebSocket (8083)")
        }
        _ => None,
    }
}

fn answered(reason: ReasonCode) -> Result<(), String> {
    if reason.is_error() {
        Err(format!("the broker refused the message: {reason}"))
    } else {
        Ok(())
    }
}

fn lost(error: std::io::Error) -> String {
    format!("the connection was lost: {error}")
}

pub(super) fn topic_name(topic: &str) -> Result<TopicName, String> {
    topic.parse().map_err(|error| format!("{topic}: {error}"))
}

fn text(value: &str) -> Result<Text, String> {
    Text::try_from(value).map_err(|error| format!("{value}: {error}"))
}

fn connect_packet(options: &ConnectOptions) -> Result<Connect, String> {
    let mut properties = ConnectProperties::default();
    if options.version == Version::V5 {
        properties.session_expiry_s =
            (options.session_expiry_s > 0).then_some(options.session_expiry_s);
    }
    let will = match &options.will {
        None => None,
        Some((topic, payload, qos, retain)) => Some(Will {
            topic: topic_name(topic)?,
            payload: payload.clone(),
            qos: *qos,
            retain: *retain,
            delay_s: 0,
            properties: PublishProperties::default(),
        }),
    };
    Ok(Connect {
        version: options.version,
        clean_start: options.clean_start,
        keep_alive_s: options.keep_alive_s,
        client_id: text(&options.client_id)?,
        will,
        username: options.username.as_deref().map(text).transpose()?,
        password: options.password.clone().map(Bytes::from),
        properties,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_ipv6_address_has_no_brackets() {
        let address = ServerName::IpAddress("::1".try_into().unwrap());
        for host in ["[::1]", "::1"] {
            assert_eq!(server_name(host).as_ref(), Ok(&address), "{host}");
        }
        assert!(server_name("[localhost").is_err());
    }
}
