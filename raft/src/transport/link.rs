//! A connection that this node dialled. Sends requests, and matches the answers by their ids.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use meridian_proto::raft::v1;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::frame::{self, FRAME_BYTES_MAX, FrameReader};
use super::{LastReceived, queue};

/// A connection counts as dead after this time without any byte.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval of the pings from the dialling side.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(1);
/// A ping or its answer counts as held up when it is so late.
pub(super) const PING_MARGIN: Duration = Duration::from_millis(250);

/// The id of a message whose sender reads no answer.
pub(super) const ONE_WAY_ID: u64 = 0;

/// Limits of each send queue. The Raft groups and the application have one each.
const QUEUE_FRAMES_MAX: usize = 8192;
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Frames up to this size are combined into one write.
const COALESCED_BYTES_MAX: usize = 64 << 10;
/// A combined write is closed at this size.
const WRITE_BYTES: usize = 256 << 10;

/// A stream of bytes in both directions.
pub(crate) trait PeerStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> PeerStream for S {}

/// The sender of a message. Raft messages are sent before those of the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Raft,
    Application,
}

/// The sending side of a connection, in either role.
pub(crate) struct SendHalf {
    raft: queue::QueueSender,
    application: queue::QueueSender,
}

/// The queued messages that [`write_all`] sends.
pub(crate) struct SendQueue {
    raft: queue::Receiver,
    application: queue::Receiver,
}

impl SendHalf {
    pub(crate) fn new() -> (SendHalf, SendQueue) {
        let (raft, raft_waiting) = queue::bounded(QUEUE_FRAMES_MAX, QUEUE_BYTES_MAX);
        let (application, application_waiting) = queue::bounded(QUEUE_FRAMES_MAX, QUEUE_BYTES_MAX);
        (
            SendHalf { raft, application },
            SendQueue {
                raft: raft_waiting,
                application: application_waiting,
            },
        )
    }

    pub(crate) fn push(&self, lane: Lane, frame: Bytes) -> Result<(), queue::Full> {
        match lane {
            Lane::Raft => self.raft.push(frame),
            Lane::Application => self.application.push(frame),
        }
    }
}

/// Sends the queued messages, all that are ready in one write. Returns when the stream ends, or
/// when all senders are dropped.
pub(crate) async fn write_all(
    mut writer: impl AsyncWrite + Unpin,
    mut waiting: SendQueue,
) -> io::Result<()> {
    let mut batch = BytesMut::new();
    loop {
        let first = tokio::select! {
            biased;
            frame = waiting.raft.pop() => frame,
            frame = waiting.application.pop() => frame,
        };
        let Some(first) = first else { return Ok(()) };
        // Gives other tasks the chance to queue their messages first, such as the heartbeats of all
        // groups and the answers to them.
        tokio::task::yield_now().await;
        let mut next = Some(first);
        let mut large = None;
        while let Some(frame) = next {
            if frame.len() > COALESCED_BYTES_MAX {
                large = Some(frame);
                break;
            }
            batch.extend_from_slice(&frame);
            if batch.len() >= WRITE_BYTES {
                break;
            }
            next = waiting
                .raft
                .try_pop()
                .or_else(|| waiting.application.try_pop());
        }
        if !batch.is_empty() {
            writer.write_all(&batch).await?;
            batch.clear();
        }
        if let Some(frame) = large {
            writer.write_all(&frame).await?;
        }
        writer.flush().await?;
        metrics::counter!("meridian_raft_transport_writes_total").increment(1);
    }
}

type PendingAnswers = Mutex<Option<HashMap<u64, oneshot::Sender<v1::frame::Body>>>>;

/// A connection that this node dialled.
pub(crate) struct Link {
    outgoing: SendHalf,
    next_id: AtomicU64,
    /// `None` once the connection has ended.
    answers: PendingAnswers,
    closed: CancellationToken,
    /// When a long message was last known to be arriving, at the other node or from it.
    arriving: LastReceived,
    /// In a simulation, it takes the requests in place of `outgoing`.
    simulated: Option<SendSimulated>,
}

/// Sends a request with the channel for its answer. Returns false if there is no connection.
type SendSimulated =
    Box<dyn Fn(v1::frame::Body, oneshot::Sender<v1::frame::Body>) -> bool + Send + Sync>;

/// A pending answer. Dropping it ends the wait.
pub(crate) struct PendingAnswer {
    link: Arc<Link>,
    id: u64,
    receiver: oneshot::Receiver<v1::frame::Body>,
}

/// The connection ended before the answer came, so the outcome of the request is unknown.
#[derive(Debug)]
pub(crate) struct Lost;

impl PendingAnswer {
    /// Whether the answer may still come, and a long message was crossing the connection during
    /// the last `window`.
    pub(crate) fn waits_for_transfer(&self, window: Duration) -> bool {
        let arriving = self.link.arriving.get();
        let answers = self.link.answers.lock();
        arriving.is_some_and(|at| at.elapsed() < window)
            && (answers.as_ref()).is_some_and(|answers| answers.contains_key(&self.id))
    }
}

impl Future for PendingAnswer {
    type Output = Result<v1::frame::Body, Lost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver)
            .poll(cx)
            .map(|answer| answer.map_err(|_| Lost))
    }
}

impl Drop for PendingAnswer {
    fn drop(&mut self) {
        if let Some(answers) = self.link.answers.lock().as_mut() {
            answers.remove(&self.id);
        }
    }
}

impl Link {
    /// Takes over an open connection. The returned future runs the connection and ends with it.
    pub(crate) fn open(
        reader: FrameReader<impl AsyncRead + Unpin + Send + 'static>,
        writer: impl AsyncWrite + Unpin + Send + 'static,
        last_received: Arc<LastReceived>,
    ) -> (Arc<Link>, impl Future<Output = io::Error>) {
        let (outgoing, waiting) = SendHalf::new();
        let link = Arc::new(Link {
            outgoing,
            next_id: AtomicU64::new(1),
            answers: Mutex::new(Some(HashMap::new())),
            closed: CancellationToken::new(),
            arriving: LastReceived::default(),
            simulated: None,
        });
        let carried = Arc::clone(&link);
        let carry = async move {
            let ended = tokio::select! {
                ended = write_all(writer, waiting) => ended,
                ended = carried.read(reader, &last_received) => ended,
                () = carried.ping() => Ok(()),
                () = carried.closed.cancelled() => Ok(()),
            };
            carried.answers.lock().take();
            ended
                .err()
                .unwrap_or_else(|| io::ErrorKind::ConnectionAborted.into())
        };
        (link, carry)
    }

    /// A connection of a simulation.
    pub(crate) fn simulated(send: SendSimulated) -> Arc<Link> {
        Arc::new(Link {
            outgoing: SendHalf::new().0,
            next_id: AtomicU64::new(1),
            answers: Mutex::new(None),
            closed: CancellationToken::new(),
            arriving: LastReceived::default(),
            simulated: Some(send),
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        self.answers.lock().is_some()
    }

    /// The bytes that a new message of a Raft group would have to wait for.
    pub(crate) fn queued_raft_bytes(&self) -> usize {
        self.outgoing.raft.bytes()
    }

    pub(crate) fn close(&self) {
        self.closed.cancel();
    }

    /// Queues a request. Requests are sent in the order of the calls.
    pub(crate) fn request(
        self: &Arc<Self>,
        lane: Lane,
        body: v1::frame::Body,
    ) -> Result<PendingAnswer, &'static str> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        if let Some(send) = &self.simulated {
            let ((sender, receiver), link) = (oneshot::channel(), Arc::clone(self));
            let answer = PendingAnswer { link, id, receiver };
            return send(body, sender).then_some(answer).ok_or("not connected");
        }
        let frame = v1::Frame {
            id,
            body: Some(body),
        };
        if prost::Message::encoded_len(&frame) > FRAME_BYTES_MAX {
            return Err("the message is larger than the limit of a frame");
        }
        let (sender, receiver) = oneshot::channel();
        match self.answers.lock().as_mut() {
            Some(answers) => answers.insert(id, sender),
            None => return Err("the connection was closed"),
        };
        let answer = PendingAnswer {
            link: Arc::clone(self),
            id,
            receiver,
        };
        self.outgoing
            .push(lane, frame::encode(&frame))
            .map_err(|queue::Full| "the queue of messages to the node is full")?;
        Ok(answer)
    }

    /// Queues a message without an answer.
    pub(crate) fn send_one_way(
        &self,
        lane: Lane,
        body: v1::frame::Body,
    ) -> Result<(), queue::Full> {
        if let Some(send) = &self.simulated {
            let (unread, _) = oneshot::channel();
            return send(body, unread).then_some(()).ok_or(queue::Full);
        }
        let frame = v1::Frame {
            id: ONE_WAY_ID,
            body: Some(body),
        };
        if prost::Message::encoded_len(&frame) > FRAME_BYTES_MAX || !self.is_open() {
            return Err(queue::Full);
        }
        self.outgoing.push(lane, frame::encode(&frame))
    }

    async fn ping(&self) {
        let mut ticks = tokio::time::interval(PING_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            // A ping may be dropped: a full queue either moves, or the peer is found dead without
            // this ping.
            let _full = self.send_one_way(Lane::Raft, v1::frame::Body::Ping(true));
        }
    }

    async fn read(
        &self,
        mut reader: FrameReader<impl AsyncRead + Unpin>,
        last_received: &LastReceived,
    ) -> io::Result<()> {
        loop {
            let begun = Instant::now();
            let on_part = || {
                last_received.set_now();
                // All other answers wait behind this one.
                if begun.elapsed() >= PING_INTERVAL + PING_MARGIN {
                    self.arriving.set_now();
                }
            };
            let Some::<v1::Frame>(frame) = reader.next_in_parts(FRAME_BYTES_MAX, on_part).await?
            else {
                return Ok(());
            };
            last_received.set_now();
            match frame.body {
                Some(v1::frame::Body::Pong(true)) => {}
                Some(v1::frame::Body::Pong(false)) => self.arriving.set_now(),
                Some(
                    body @ (v1::frame::Body::Response(_)
                    | v1::frame::Body::Refused(_)
                    | v1::frame::Body::GroupResponse(_)),
                ) => {
                    let waiting = self
                        .answers
                        .lock()
                        .as_mut()
                        .and_then(|answers| answers.remove(&frame.id));
                    if let Some(waiting) = waiting {
                        // The caller may have stopped waiting at this very moment.
                        let _receiver_dropped = waiting.send(body);
                    }
                }
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "the other node sent an unexpected message instead of an answer",
                    ));
                }
            }
        }
    }
}
