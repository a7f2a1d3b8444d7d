//! One connection to the remote broker: a task that sends, reads and pings, and ends with the
//! connection.
//!
//! `sink ─► batch ─► **connection** ─► PUBLISH … PUBACK ─► refused messages ─► sink`. The task
//! reads while it writes, because a broker may stop reading if its responses are not read. A ping
//! without an answer ends the connection, so that a broker that hangs is detected even while there
//! is nothing to send.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use meridian_mqtt::client::ClientSession;
use meridian_mqtt::codec::PACKET_BYTES_MAX;
use meridian_mqtt::packet::{ConnAck, Connect, Disconnect, Packet, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf, split};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

use super::MqttOptions;
use super::flight::{BridgeMessage, Flight, RemoteLimits, Settled};
use crate::sink::SinkError;
use crate::stream::{RemoteServer, RemoteStream, read_secret};

/// Keep-alive interval in the CONNECT. An MQTT 5.0 broker may set another one. Two pings are sent
/// in each interval.
const KEEP_ALIVE_S: u16 = 30;
/// Limit for messages without a PUBACK; the remote broker may set a lower one.
const WINDOW_MAX: u16 = 1000;
/// Buffer space for one read.
pub(super) const READ_BYTES: usize = 8 << 10;
/// Time limit for sending the DISCONNECT.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to the connection's task. Dropping it sends a DISCONNECT, and cancels a batch in
/// progress.
#[derive(Debug)]
pub(super) struct BridgeConnection {
    jobs: mpsc::Sender<Job>,
    limits: RemoteLimits,
}

#[derive(Debug)]
struct Job {
    messages: Vec<BridgeMessage>,
    answer: oneshot::Sender<Result<Settled, SinkError>>,
}

/// A batch in progress.
struct BatchInProgress {
    flight: Flight,
    started: Instant,
    answer: oneshot::Sender<Result<Settled, SinkError>>,
}

impl BridgeConnection {
    /// Connects, and waits for a successful CONNACK.
    pub(super) async fn open(options: &MqttOptions) -> Result<Self, SinkError> {
        let connect = connect_packet(options)?;
        let (link, connack) = BufferedSocket::open(options, connect).await?;
        let limits = agreed(&connack, options)?;
        let (jobs, waiting) = mpsc::channel(1);
        tokio::spawn(async move { link.run(limits, waiting).await });
        Ok(BridgeConnection { jobs, limits })
    }

    /// Number of messages without a PUBACK that the remote broker allows.
    pub(super) fn window(&self) -> u16 {
        self.limits.window
    }

    /// Whether the connection is open, as far as is known.
    pub(super) fn is_open(&self) -> bool {
        !self.jobs.is_closed()
    }

    /// Publishes the messages, and returns when all are answered, or when a part was answered and
    /// the time limit is near. If the caller drops the future, the connection ends.
    pub(super) async fn publish(&self, messages: Vec<BridgeMessage>) -> Result<Settled, SinkError> {
        let closed = || SinkError::Retry("the connection to the broker was closed".into());
        let (answer, answered) = oneshot::channel();
        let job = Job { messages, answer };
        self.jobs.send(job).await.map_err(|_| closed())?;
        answered.await.map_err(|_| closed())?
    }
}

/// The socket with its input and output buffers.
pub(super) struct BufferedSocket {
    pub(super) server: RemoteServer,
    /// Time limit for a batch.
    pub(super) timeout: Duration,
    pub(super) reader: ReadHalf<Box<dyn RemoteStream>>,
    pub(super) writer: WriteHalf<Box<dyn RemoteStream>>,
    pub(super) session: ClientSession,
}

impl BufferedSocket {
    /// Connects, and waits for a successful CONNACK.
    pub(super) async fn open(
        options: &MqttOptions,
        connect: Box<Connect>,
    ) -> Result<(Self, Box<ConnAck>), SinkError> {
        let (reader, writer) = split(options.server.connect().await?);
        let mut link = BufferedSocket {
            server: options.server.clone(),
            timeout: options.timeout,
            reader,
            writer,
            session: ClientSession::new(options.version),
        };
        link.encode(&Packet::Connect(connect))?;
        link.flush().await?;
        let connack = link.connack().await?;
        match connack.reason.is_error() {
            true => Err(refused(&connack)),
            false => Ok((link, connack)),
        }
    }

    pub(super) fn encode(&mut self, packet: &Packet) -> Result<(), SinkError> {
        let encoded = self.session.send(packet);
        encoded.map_err(|error| SinkError::Blocked(error.to_string()))
    }

    async fn flush(&mut self) -> Result<(), SinkError> {
        let sent = flush(&mut self.writer, &mut self.session.output).await;
        sent.map_err(|error| self.server.failed(&error))
    }

    /// Waits for the CONNACK.
    async fn connack(&mut self) -> Result<Box<ConnAck>, SinkError> {
        loop {
            match self.decoded()? {
                Some(Packet::ConnAck(connack)) => return Ok(connack),
                Some(other) => return Err(unexpected(&other)),
                None => {}
            }
            let read = self.reader.read_buf(&mut self.session.input).await;
            self.arrived(read)?;
        }
    }

    pub(super) fn decoded(&mut self) -> Result<Option<Packet>, SinkError> {
        let decoded = self.session.receive();
        decoded.map_err(|error| {
            SinkError::Retry(format!("the server does not answer in MQTT: {error}"))
        })
    }

    pub(super) fn arrived(&self, read: std::io::Result<usize>) -> Result<(), SinkError> {
        match read {
            Ok(0) => Err(SinkError::Retry("the broker closed the connection".into())),
            Ok(_) => Ok(()),
            Err(error) => Err(self.server.failed(&error)),
        }
    }

    /// Runs until the connection ends or its handle is dropped.
    async fn run(mut self, limits: RemoteLimits, mut waiting: mpsc::Receiver<Job>) {
        let mut batch = None;
        let ended = self.serve(limits, &mut waiting, &mut batch).await;
        match (ended, batch) {
            (Ok(()), None) => {
                // Send a DISCONNECT, but do not wait for a broker that hangs.
                let sent = tokio::time::timeout(DISCONNECT_TIMEOUT, self.disconnect()).await;
                tracing::debug!(?sent, "Closed the connection to the other broker");
            }
            (Err(error), Some(BatchInProgress { flight, answer, .. })) => {
                // Some brokers close the connection after a refusal, which is the cause then.
                let result = match flight.has_failed() {
                    true => flight.settle(),
                    false if flight.has_begun() && matches!(error, SinkError::Retry(_)) => {
                        tracing::warn!(%error, "Lost the connection to the remote broker during a batch");
                        let settled = flight.settle();
                        settled.map(|settled| Settled {
                            is_interrupted: true,
                            ..settled
                        })
                    }
                    false => Err(error),
                };
                // The caller may have given up meanwhile.
                let _receiver_dropped = answer.send(result);
            }
            (Err(error), None) => {
                tracing::debug!(%error, "Lost the connection to the other broker");
            }
            (Ok(()), Some(_)) => tracing::debug!("Cancelled a batch for the other broker"),
        }
    }

    async fn serve(
        &mut self,
        limits: RemoteLimits,
        waiting: &mut mpsc::Receiver<Job>,
        batch: &mut Option<BatchInProgress>,
    ) -> Result<(), SinkError> {
        let mut ping_timer = self.session.ping_interval().map(ping_timer);
        let mut ping_unanswered = false;
        let mut unsent = false;
        loop {
            while let Some(packet) = self.decoded()? {
                match (packet, batch.as_mut()) {
                    (Packet::PubAck(ack), Some(batch)) => batch.flight.acknowledged(&ack)?,
                    (Packet::PingResp, _) => ping_unanswered = false,
                    (other, _) => return Err(unexpected(&other)),
                }
            }
            if let Some(BatchInProgress {
                flight, started, ..
            }) = batch
            {
                // A slow broker needs the rest of the time for its answers.
                if started.elapsed() >= self.timeout / 2 {
                    flight.stop();
                }
                flight.fill(&mut self.session.output)?;
            }
            if let Some(done) = batch.take_if(|batch| batch.flight.is_done()) {
                let _receiver_dropped = done.answer.send(done.flight.settle());
            }
            let cut = batch
                .as_ref()
                .map(|batch| batch.started + self.timeout * 3 / 4);
            if cut.is_some_and(|cut| cut <= Instant::now())
                && let Some(part) = batch.take_if(|batch| batch.flight.has_begun())
            {
                let _receiver_dropped = part.answer.send(part.flight.settle());
                let message = "the broker did not answer all messages in time";
                return Err(SinkError::Retry(message.into()));
            }
            unsent |= !self.session.output.is_empty();
            self.session.input.reserve(READ_BYTES);
            tokio::select! {
                read = self.reader.read_buf(&mut self.session.input) => self.arrived(read)?,
                sent = flush(&mut self.writer, &mut self.session.output), if unsent => {
                    sent.map_err(|error| self.server.failed(&error))?;
                    unsent = false;
                }
                job = waiting.recv(), if batch.is_none() => match job {
                    Some(job) => *batch = Some(BatchInProgress {
                        flight: Flight::new(job.messages, limits),
                        started: Instant::now(),
                        answer: job.answer,
                    }),
                    None => return Ok(()),
                },
                () = given_up(batch) => return Ok(()),
                () = reached(cut) => {}
                () = next_ping(&mut ping_timer) => {
                    if ping_unanswered {
                        return Err(SinkError::Retry("the broker does not answer PINGREQ".into()));
                    }
                    ping_unanswered = true;
                    self.encode(&Packet::PingReq)?;
                }
            }
        }
    }

    async fn disconnect(&mut self) -> Result<(), SinkError> {
        self.encode(&Packet::Disconnect(Disconnect::new(ReasonCode::Success)))?;
        self.flush().await
    }
}

/// Writes the buffer to the socket. A later call continues after a cancelled one.
pub(super) async fn flush<W: AsyncWrite + Unpin>(
    writer: &mut W,
    out: &mut BytesMut,
) -> std::io::Result<()> {
    writer.write_all_buf(out).await?;
    writer.flush().await
}

/// Returns when the caller no longer waits for the batch in progress.
async fn given_up(batch: &mut Option<BatchInProgress>) {
    match batch {
        Some(batch) => batch.answer.closed().await,
        None => std::future::pending().await,
    }
}

/// Returns at a time in the future.
async fn reached(time: Option<Instant>) {
    match time {
        Some(time) if time > Instant::now() => sleep_until(time).await,
        _ => std::future::pending().await,
    }
}

pub(super) fn ping_timer(interval: Duration) -> Interval {
    let mut ping_timer = interval_at(Instant::now() + interval, interval);
    ping_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ping_timer
}

pub(super) async fn next_ping(ping_timer: &mut Option<Interval>) {
    match ping_timer {
        Some(ping_timer) => {
            ping_timer.tick().await;
        }
        None => std::future::pending().await,
    }
}

pub(super) fn connect_packet(options: &MqttOptions) -> Result<Box<Connect>, SinkError> {
    let text = |name: &str, text: &str| {
        Text::try_from(text).map_err(|error| SinkError::Blocked(format!("{name}: {error}")))
    };
    let password = match &options.password_file {
        Some(path) => Some(Bytes::from(read_secret(path)?)),
        None => None,
    };
    let username = options.username.as_deref();
    Ok(Box::new(Connect {
        keep_alive_s: KEEP_ALIVE_S,
        username: username.map(|name| text("username", name)).transpose()?,
        password,
        ..Connect::new(options.version, text("client_id", &options.client_id)?)
    }))
}

/// Reads the limits from the CONNACK.
fn agreed(connack: &ConnAck, options: &MqttOptions) -> Result<RemoteLimits, SinkError> {
    let properties = &connack.properties;
    if properties.maximum_qos == Some(QoS::AtMostOnce) {
        let message = "the broker does not support QoS 1, which the sink needs for confirmations";
        return Err(SinkError::Blocked(message.into()));
    }
    if options.retain && properties.retain_available == Some(false) {
        let message = "the broker does not support retained messages: set retain = false";
        return Err(SinkError::Blocked(message.into()));
    }
    let window = properties
        .receive_maximum
        .map_or(WINDOW_MAX, |max| max.get());
    Ok(RemoteLimits {
        version: options.version,
        window: window.min(WINDOW_MAX),
        packet_bytes_max: properties.maximum_packet_size.unwrap_or(PACKET_BYTES_MAX),
    })
}

fn refused(connack: &ConnAck) -> SinkError {
    let reason = connack.reason;
    let detail = connack.properties.reason_string.as_ref();
    let detail = detail
        .map(|detail| format!(", {detail}"))
        .unwrap_or_default();
    let message = format!("the broker refused the connection: {reason}{detail}");
    match reason {
        ReasonCode::UnsupportedProtocolVersion => SinkError::Blocked(format!(
            "{message}; if it does not support MQTT 5.0, set protocol = \"3.1.1\""
        )),
        ReasonCode::BadUserNameOrPassword
        | ReasonCode::NotAuthorized
        | ReasonCode::BadAuthenticationMethod => SinkError::Blocked(format!(
            "{message}; check username, password_file and client_id"
        )),
        ReasonCode::ClientIdentifierNotValid => {
            SinkError::Blocked(format!("{message}; set another client_id"))
        }
        ReasonCode::Banned => SinkError::Blocked(message),
        _ => SinkError::Retry(message),
    }
}

pub(super) fn unexpected(packet: &Packet) -> SinkError {
    let Packet::Disconnect(disconnect) = packet else {
        return SinkError::Retry("the broker sent an unexpected packet".into());
    };
    let reason = disconnect.reason;
    let detail = disconnect.reason_string.as_ref();
    let detail = detail
        .map(|detail| format!(", {detail}"))
        .unwrap_or_default();
    let message = format!("the broker ended the connection: {reason}{detail}");
    match reason {
        ReasonCode::SessionTakenOver => {
            SinkError::Blocked(format!("{message}; another client uses the same client_id"))
        }
        ReasonCode::NotAuthorized | ReasonCode::Banned => SinkError::Blocked(message),
        _ => SinkError::Retry(message),
    }
}
