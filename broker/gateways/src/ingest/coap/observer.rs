//! Messages for a client that observes topics (RFC 7641).
//!
//! The client has a session like an MQTT client, on a connection inside the process: access rules,
//! queues for the time when it is away, limits and takeovers are those of MQTT. A message leaves
//! the queue when the device has acknowledged it.
//!
//! `session ─► connection ─► **observer** ─► notification`.

use std::collections::VecDeque;
use std::io;
use std::num::NonZeroU16;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_coap::{Notification, Response, Status};
use meridian_core::broker::Broker;
use meridian_core::command_receipts::{CommandDelivery, CommandReceipt, command_key};
use meridian_core::condition_check::{CHECK_LIFETIME_MS, ConditionCheck};
use meridian_mqtt::client::ClientSession;
use meridian_mqtt::packet::{
    Ack, Connect, ConnectProperties, Packet, PacketId, Publish, QoS, RetainHandling, Subscription,
    Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use rustls::pki_types::CertificateDer;
use tokio::io::{
    AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream, ReadBuf, duplex,
};
use tokio::sync::{mpsc, oneshot};

use super::formats::payload_for;
use super::origin::AddressValidator;
use crate::connection::{self, ClientStream};

/// How long messages are kept for a client that does not acknowledge them, seconds.
const SESSION_EXPIRY_S: u32 = 86_400;
/// Messages that the client may have received without an acknowledgement.
const RECEIVE_MAXIMUM: NonZeroU16 = NonZeroU16::new(16).expect("it is above 0");
/// Messages that wait for the client, above which those of QoS 0 are dropped.
const WAITING_MAX: usize = 64;
/// Commands or notices that wait. A client has at most 32 open requests, and one notification.
const CHANNEL_MAX: usize = 64;
/// Bytes between the connection and the observer.
const PIPE_BYTES: usize = 16 << 10;

/// The client of the session.
pub(super) struct ObserverClient {
    pub(super) client_id: Text,
    pub(super) username: Option<Text>,
    pub(super) password: Option<Bytes>,
}

/// A topic that the client observes.
#[derive(Debug, Clone)]
pub(super) struct ObservedTopic {
    pub(super) topic: TopicName,
    /// The same topic as the client has written it.
    pub(super) path: Vec<String>,
    pub(super) token: Vec<u8>,
    /// The only format that the client takes.
    pub(super) accept: Option<u32>,
}

/// A wish of the client.
pub(super) enum ObserverCommand {
    Observe(ObservedTopic, oneshot::Sender<Response>),
    Forget(TopicName, oneshot::Sender<Response>),
    /// It has the last notification.
    Notified,
    /// It has ended the observation of the last notification (RFC 7641 §3.6).
    Refused,
}

/// Something that the client is told.
pub(super) enum Notice {
    Message(Notification),
    /// No more messages come for this token, for this reason.
    Ended(Vec<u8>, Status),
}

/// The caller's end. The session is left when it is dropped, and keeps its messages.
pub(super) struct Observer {
    pub(super) client_id: Text,
    pub(super) commands: mpsc::Sender<ObserverCommand>,
    pub(super) notices: mpsc::Receiver<Notice>,
}

impl Observer {
    /// Opens a session for `subscriber`.
    pub(super) fn start(
        subscriber: ObserverClient,
        origin: &AddressValidator,
        broker: Arc<Broker>,
    ) -> Self {
        let (client_end, broker_end) = duplex(PIPE_BYTES);
        let stream = InProcess {
            stream: broker_end,
            certificates: origin.certificates().to_vec(),
        };
        let mut peer = Box::new(origin.peer());
        peer.since = runtime::now();
        let number = broker.dispatch.clocks.message_ms() / 10;
        // The broker asks for a client only after one and a half times as long. So a client that
        // registers again is never woken in between.
        let max_age_s = broker.session_limits.server_keep_alive_max_s.into();
        let served = connection::serve_boxed(Box::new(stream), peer, Arc::clone(&broker));
        runtime::spawn(served);
        let (commands, receiver) = mpsc::channel(CHANNEL_MAX);
        let (sender, notices) = mpsc::channel(CHANNEL_MAX);
        let session = ObserverSession {
            broker,
            client_id: subscriber.client_id.clone(),
            stream: client_end,
            mqtt: ClientSession::new(Version::V5),
            // Numbers go on rising after a restart of the broker (RFC 7641 §4.4).
            number: u32::try_from(number & 0x00FF_FFFF).unwrap_or(0),
            observed: Vec::new(),
            forgotten: VecDeque::new(),
            asked: Vec::new(),
            waiting: VecDeque::new(),
            sent: None,
            max_age_s,
        };
        let client_id = subscriber.client_id.clone();
        runtime::spawn(session.run(subscriber, receiver, sender));
        Observer {
            client_id,
            commands,
            notices,
        }
    }
}

/// Why a session has ended.
struct Closed(ReasonCode);

impl From<io::Error> for Closed {
    fn from(_: io::Error) -> Self {
        Closed(ReasonCode::ServerUnavailable)
    }
}

/// A SUBSCRIBE or UNSUBSCRIBE without an answer.
struct Asked {
    id: PacketId,
    observation: Option<ObservedTopic>,
    reply: oneshot::Sender<Response>,
}

/// A message for the client.
struct ObservedMessage {
    publish: Publish,
    /// From this time on, it must not be sent: it has expired, or the check of its conditions has.
    until: Option<Instant>,
}

impl ObservedMessage {
    fn new(publish: Publish) -> Self {
        let properties = &publish.properties;
        let expiry_s = properties.0.as_ref().and_then(|all| all.message_expiry_s);
        let expiry = expiry_s.map(|seconds| Duration::from_secs(seconds.into()));
        let check = ConditionCheck::of(properties)
            .map(|_| Duration::from_millis(CHECK_LIFETIME_MS.unsigned_abs()));
        let left = expiry.into_iter().chain(check).min();
        let until = left.map(|left| runtime::now() + left);
        ObservedMessage { publish, until }
    }
}

/// The client's end of the connection inside the process.
struct ObserverSession {
    broker: Arc<Broker>,
    client_id: Text,
    stream: DuplexStream,
    mqtt: ClientSession,
    /// Number of the last notification.
    number: u32,
    observed: Vec<ObservedTopic>,
    /// The last topics that the client has left for good.
    forgotten: VecDeque<TopicName>,
    asked: Vec<Asked>,
    /// Messages that were not sent yet. Those on topics that the client does not observe now wait
    /// until it does: they were queued while it was away.
    waiting: VecDeque<ObservedMessage>,
    /// The message that the client has not acknowledged yet, with the token of its observation.
    sent: Option<(ObservedMessage, Vec<u8>)>,
    /// How long the client need not register again, seconds.
    max_age_s: u32,
}

impl ObserverSession {
    async fn run(
        mut self,
        subscriber: ObserverClient,
        mut commands: mpsc::Receiver<ObserverCommand>,
        notices: mpsc::Sender<Notice>,
    ) {
        let ended = match self.connect(subscriber).await {
            Ok(()) => self.serve(&mut commands, &notices).await,
            Err(closed) => Err(closed),
        };
        let Err(Closed(reason)) = ended else { return };
        tracing::debug!(%reason, "The session of an observing client has ended");
        commands.close();
        let asked = self.asked.into_iter().map(|asked| asked.reply);
        let mut replies: Vec<_> = asked.collect();
        while let Ok(command) = commands.try_recv() {
            match command {
                ObserverCommand::Observe(_, reply) | ObserverCommand::Forget(_, reply) => {
                    replies.push(reply)
                }
                ObserverCommand::Notified | ObserverCommand::Refused => {}
            }
        }
        for reply in replies {
            let _told = reply.send(refused(reason));
        }
        for observation in self.observed {
            let ended = Notice::Ended(observation.token, Status::ServiceUnavailable);
            // The receiver is gone if the client is.
            let _told = notices.send(ended).await;
        }
    }

    async fn connect(&mut self, subscriber: ObserverClient) -> Result<(), Closed> {
        let connect = Connect {
            clean_start: false,
            username: subscriber.username,
            password: subscriber.password,
            properties: ConnectProperties {
                session_expiry_s: Some(SESSION_EXPIRY_S),
                receive_maximum: Some(RECEIVE_MAXIMUM),
                ..ConnectProperties::default()
            },
            ..Connect::new(Version::V5, subscriber.client_id)
        };
        self.send(&Packet::Connect(Box::new(connect))).await?;
        match self.receive().await? {
            Packet::ConnAck(answer) if answer.reason == ReasonCode::Success => Ok(()),
            Packet::ConnAck(answer) => Err(Closed(answer.reason)),
            _ => Err(Closed(ReasonCode::ProtocolError)),
        }
    }

    async fn serve(
        &mut self,
        commands: &mut mpsc::Receiver<ObserverCommand>,
        notices: &mpsc::Sender<Notice>,
    ) -> Result<(), Closed> {
        let mut ping_at = self.next_ping();
        loop {
            self.discard_expired().await?;
            while let Some(notice) = self.next_notice() {
                let is_dropped = matches!(notice, Notice::Ended(..));
                let _told = notices.send(notice).await;
                if is_dropped {
                    // In the queue, the message would end each further observation, too.
                    self.command(ObserverCommand::Notified).await?;
                }
            }
            self.expire_blocking_messages();
            // Expired messages would fill the window, and keep those of other topics away.
            let expires = self.waiting.iter().filter_map(|it| it.until).min();
            tokio::select! {
                () = runtime::sleep_until(expires.unwrap_or(ping_at)), if expires.is_some() => {}
                command = commands.recv() => match command {
                    // The client is gone. The session keeps what it has not acknowledged.
                    None => return Ok(()),
                    Some(command) => {
                        let is_refusal = matches!(command, ObserverCommand::Refused);
                        self.command(command).await?;
                        let is_idle = self.observed.is_empty() && self.asked.is_empty();
                        if is_refusal && is_idle && commands.is_empty() {
                            return Ok(());
                        }
                    }
                },
                packet = self.receive() => {
                    let packet = packet?;
                    self.packet(packet).await?;
                }
                () = runtime::sleep_until(ping_at) => {
                    ping_at = self.next_ping();
                    self.send(&Packet::PingReq).await?;
                }
            }
        }
    }

    fn next_ping(&self) -> Instant {
        // Without a keep alive, a ping each day.
        let wait = self.mqtt.ping_interval();
        runtime::now() + wait.unwrap_or(Duration::from_secs(86_400))
    }

    async fn command(&mut self, command: ObserverCommand) -> Result<(), Closed> {
        match command {
            ObserverCommand::Observe(observation, reply) => {
                self.forgotten.retain(|known| *known != observation.topic);
                let packet = self.mqtt.subscribe(vec![Subscription {
                    // A client observes again and again, to be sure (RFC 7641 §3.3.1).
                    retain_handling: RetainHandling::SendIfNew,
                    ..Subscription::new(filter(&observation.topic)?, QoS::AtLeastOnce)
                }]);
                self.asked.push(Asked {
                    id: packet.packet_id,
                    observation: Some(observation),
                    reply,
                });
                self.send(&Packet::Subscribe(packet)).await
            }
            ObserverCommand::Forget(topic, reply) => {
                let packet = self.mqtt.unsubscribe(&[filter(&topic)?]);
                self.observed.retain(|known| known.topic != topic);
                self.forgotten.retain(|known| *known != topic);
                self.forgotten.push_front(topic);
                self.forgotten.truncate(RECEIVE_MAXIMUM.get().into());
                self.asked.push(Asked {
                    id: packet.packet_id,
                    observation: None,
                    reply,
                });
                self.send(&Packet::Unsubscribe(packet)).await
            }
            ObserverCommand::Notified => match self.sent.take() {
                Some((sent, _)) => self.acknowledge(&sent.publish, ReasonCode::Success).await,
                None => Ok(()),
            },
            // The client may have restarted, and observe the topic again.
            ObserverCommand::Refused => {
                if let Some((mut sent, token)) = self.sent.take() {
                    sent.publish.dup = true;
                    self.observed.retain(|known| known.token != token);
                    self.waiting.push_front(sent);
                }
                Ok(())
            }
        }
    }

    async fn acknowledge(&mut self, publish: &Publish, reason: ReasonCode) -> Result<(), Closed> {
        let Some(id) = publish.packet_id else {
            return Ok(());
        };
        let ack = Ack::new(id, reason);
        self.send(&match publish.qos {
            // Queued for a subscription of the client over MQTT.
            QoS::ExactlyOnce => Packet::PubRec(ack),
            QoS::AtLeastOnce | QoS::AtMostOnce => Packet::PubAck(ack),
        })
        .await
    }

    /// Lets the messages of topics that the client has left expire, if they hold up other topics.
    /// Until then, the client gets them if it observes their topic again.
    fn expire_blocking_messages(&mut self) {
        let window = RECEIVE_MAXIMUM
            .get()
            .min(self.broker.session_limits.window_max);
        let is_held = |it: &ObservedMessage| it.publish.packet_id.is_some();
        let held = self.waiting.iter().filter(|it| is_held(it)).count();
        if self.observed.is_empty() || held < usize::from(window) {
            return;
        }
        let is_left = |topic: &TopicName| self.forgotten.contains(topic);
        for message in self.waiting.iter_mut().filter(|it| is_held(it)) {
            if message.publish.topic.as_ref().is_some_and(is_left) {
                message.until = Some(runtime::now());
            }
        }
    }

    /// Removes the messages that are over from the session.
    async fn discard_expired(&mut self) -> Result<(), Closed> {
        let now = runtime::now();
        let is_expired = |it: &ObservedMessage| it.until.is_some_and(|until| until <= now);
        while let Some(at) = self.waiting.iter().position(is_expired)
            && let Some(expired) = self.waiting.remove(at)
        {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "expired")
                .increment(1);
            self.report_withheld(&expired.publish);
            // With an error, a command does not count as delivered.
            self.acknowledge(&expired.publish, ReasonCode::UnspecifiedError)
                .await?;
        }
        Ok(())
    }

    /// Lets the job of a command check its conditions again, if the client has never got it.
    fn report_withheld(&self, publish: &Publish) {
        let properties = &publish.properties;
        if !publish.dup
            && let Some((check, key)) = ConditionCheck::of(properties).zip(command_key(properties))
        {
            let delivery = CommandDelivery {
                key: String::from_utf8_lossy(key).into_owned(),
                client_id: self.client_id.as_str().to_owned(),
                user: None,
                filters: publish
                    .topic
                    .iter()
                    .filter_map(|it| filter(it).ok())
                    .collect(),
            };
            let checked_ms = check.checked_ms;
            let receipt = CommandReceipt::Withheld {
                delivery,
                checked_ms,
            };
            self.broker.command_receipts.report(receipt);
        }
    }

    async fn packet(&mut self, packet: Packet) -> Result<(), Closed> {
        match packet {
            Packet::Publish(publish) => self.wait(publish),
            Packet::PubRel(release) => {
                let done = Packet::PubComp(Ack::new(release.packet_id, ReasonCode::Success));
                self.send(&done).await?;
            }
            Packet::SubAck(answer) => {
                let reason = answer.reasons.first().copied();
                self.answered(answer.packet_id, reason);
            }
            Packet::UnsubAck(answer) => self.answered(answer.packet_id, None),
            Packet::Disconnect(disconnect) => return Err(Closed(disconnect.reason)),
            _ => {}
        }
        Ok(())
    }

    /// Keeps a message until the client has acknowledged the ones before. Those of QoS 0 are lost
    /// if there are too many; the session limits the others.
    fn wait(&mut self, publish: Publish) {
        if publish.packet_id.is_none() && self.waiting.len() >= WAITING_MAX {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "queue_full")
                .increment(1);
            return;
        }
        self.waiting.push_back(ObservedMessage::new(publish));
    }

    fn answered(&mut self, id: PacketId, reason: Option<ReasonCode>) {
        let Some(at) = self.asked.iter().position(|asked| asked.id == id) else {
            return;
        };
        let Asked {
            observation, reply, ..
        } = self.asked.swap_remove(at);
        let response = match (reason, observation) {
            (Some(reason), _) if reason.is_error() => refused(reason),
            (_, Some(observation)) => {
                self.observed
                    .retain(|known| known.topic != observation.topic);
                let response = Response::new(Status::Content).content_format(observation.accept);
                self.observed.push(observation);
                response
                    .max_age(self.max_age_s)
                    .observed(self.next_number())
            }
            (_, None) => Response::new(Status::Content),
        };
        // The client may be gone.
        let _told = reply.send(response);
    }

    /// The next message for the client, if it has acknowledged the last one. A message in a format
    /// that the client does not accept ends the observation instead (RFC 7641 §4.2).
    fn next_notice(&mut self) -> Option<Notice> {
        if self.sent.is_some() {
            return None;
        }
        let observed = |publish: &Publish| {
            let mut known = self.observed.iter();
            known.find(|known| Some(&known.topic) == publish.topic.as_ref())
        };
        let mut waiting = self.waiting.iter().enumerate();
        let (at, observation) =
            waiting.find_map(|(at, it)| Some((at, observed(&it.publish)?.clone())))?;
        let message = self.waiting.remove(at)?;
        let converted = payload_for(&message.publish, observation.accept);
        let converted = converted.map(|(payload, format)| (payload.to_vec(), format));
        self.sent = Some((message, observation.token.clone()));
        let Some((payload, content_format)) = converted else {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "not_acceptable")
                .increment(1);
            self.observed
                .retain(|known| known.topic != observation.topic);
            return Some(Notice::Ended(observation.token, Status::NotAcceptable));
        };
        Some(Notice::Message(Notification {
            token: observation.token,
            path: observation.path,
            number: self.next_number(),
            content_format,
            max_age_s: self.max_age_s,
            payload,
        }))
    }

    fn next_number(&mut self) -> u32 {
        self.number = (self.number + 1) & 0x00FF_FFFF;
        self.number
    }

    async fn send(&mut self, packet: &Packet) -> Result<(), Closed> {
        let encoded = self.mqtt.send(packet);
        encoded.map_err(|_| Closed(ReasonCode::PacketTooLarge))?;
        // Taken, so that an idle observer keeps no buffer.
        let output = std::mem::take(&mut self.mqtt.output);
        self.stream.write_all(&output).await?;
        Ok(())
    }

    /// The next packet. Can be cancelled.
    async fn receive(&mut self) -> Result<Packet, Closed> {
        loop {
            match self.mqtt.receive() {
                Ok(Some(packet)) => return Ok(packet),
                Ok(None) => {}
                Err(_) => return Err(Closed(ReasonCode::ProtocolError)),
            }
            if self.stream.read_buf(&mut self.mqtt.input).await? == 0 {
                return Err(Closed(ReasonCode::ServerUnavailable));
            }
        }
    }
}

fn filter(topic: &TopicName) -> Result<TopicFilter, Closed> {
    TopicFilter::new(topic.text().clone()).map_err(|_| Closed(ReasonCode::TopicFilterInvalid))
}

fn refused(reason: ReasonCode) -> Response {
    let status = match reason {
        ReasonCode::BadUserNameOrPassword => Status::Unauthorized,
        ReasonCode::NotAuthorized | ReasonCode::ClientIdentifierNotValid => Status::Forbidden,
        _ => Status::ServiceUnavailable,
    };
    Response::new(status).text(reason.to_string())
}

/// The broker's end of the connection inside the process.
struct InProcess {
    stream: DuplexStream,
    certificates: Vec<CertificateDer<'static>>,
}

impl ClientStream for InProcess {
    fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }
}

impl AsyncRead for InProcess {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for InProcess {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
