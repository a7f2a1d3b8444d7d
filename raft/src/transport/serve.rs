//! Answers requests on connections that other nodes dialled.
//!
//! The read loop never waits for slow work. Raft messages are handed to their group in the order of
//! arrival, and answered when the group is ready. The application's requests run concurrently, and
//! its one-way messages one after the other.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_proto::raft::v1;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::frame::{self, FRAME_BYTES_MAX, FrameReader};
use super::hello::{self, HelloError};
use super::link::{self, IDLE_TIMEOUT, Lane, PING_INTERVAL, PING_MARGIN, PeerStream, SendHalf};
use super::{LastReceived, TransportState, queue};

/// Timeout for TLS and the Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum of connections that have not identified themselves yet. Further ones wait to be
/// accepted.
const UNIDENTIFIED_MAX: usize = 64;

/// Maximum of one peer's Raft messages that wait for their group.
const RAFT_WAITING_MAX: usize = 4096;
/// Maximum of one peer's application requests in progress: by count and, in this unit, by size.
const REQUESTS_MAX: usize = 1024;
const REQUEST_UNIT_BYTES: usize = 64 << 10;
/// Maximum of one peer's one-way messages that wait for the application. Further ones are dropped
/// and counted.
const NOTIFICATIONS_MAX: usize = 8192;
const NOTIFICATIONS_BYTES_MAX: usize = 64 << 20;

/// A node that dialled this one.
pub(crate) struct InboundPeer {
    run: u64,
    pub(crate) last_received: Arc<LastReceived>,
    pub(crate) replaced: CancellationToken,
}

/// Accepts connections until the transport ends.
pub(crate) async fn listen(shared: Arc<TransportState>, listener: TcpListener) {
    let places = Arc::new(Semaphore::new(UNIDENTIFIED_MAX));
    loop {
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        let (tcp, addr) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "Could not accept the connection of another node");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let connection = Arc::clone(&shared);
        let refusing = Arc::clone(&shared);
        let ended = shared.ended.clone();
        shared.tasks.spawn(async move {
            let answered = answer(connection, tcp, place);
            match ended.run_until_cancelled(answered).await {
                // The start of this node reports that it waits, and the dialling side that it has
                // dialled itself.
                Some(Err(HelloError::NoMember(reason) | HelloError::DialledItself(reason))) => {
                    tracing::debug!(%addr, reason, "Closed the connection of another node");
                }
                Some(Err(error)) => {
                    let reason = error.to_string();
                    if refusing.refusals.is_new(addr.ip(), &reason, Instant::now()) {
                        tracing::warn!(%addr, reason, "Closed the connection of another node");
                    } else {
                        tracing::debug!(%addr, reason, "Closed the connection of another node");
                    }
                }
                Some(Ok(())) | None => {}
            }
        });
    }
}

async fn answer(
    shared: Arc<TransportState>,
    tcp: TcpStream,
    place: OwnedSemaphorePermit,
) -> Result<(), HelloError> {
    let welcomed = tokio::time::timeout(HELLO_TIMEOUT, welcome(&shared, tcp)).await;
    let (hello, reader, writer) =
        welcomed.map_err(|_| HelloError::Io(io::ErrorKind::TimedOut.into()))??;
    drop(place);
    let last_received = Arc::<LastReceived>::default();
    last_received.set_now();
    let replaced = CancellationToken::new();
    if !hello.once {
        let caller = InboundPeer {
            run: hello.run,
            last_received: Arc::clone(&last_received),
            replaced: replaced.clone(),
        };
        if let Some(before) = shared.callers.lock().insert(hello.node, caller) {
            before.replaced.cancel();
        }
    }
    let (outgoing, waiting) = SendHalf::new();
    let connection = InboundConnection {
        shared: Arc::clone(&shared),
        from: hello.node,
        outgoing: Arc::new(outgoing),
        last_received: Arc::clone(&last_received),
        closed: CancellationToken::new(),
    };
    let closed = connection.closed.clone();
    let ended = tokio::select! {
        ended = link::write_all(writer, waiting) => ended,
        ended = connection.read(reader) => ended,
        () = closed.cancelled() => Err(io::Error::other("the other node does not read its answers")),
        () = replaced.cancelled() => Ok(()),
    };
    closed.cancel();
    if !hello.once && !replaced.is_cancelled() {
        let mut callers = shared.callers.lock();
        if callers
            .get(&hello.node)
            .is_some_and(|caller| Arc::ptr_eq(&caller.last_received, &last_received))
        {
            callers.remove(&hello.node);
        }
    }
    match ended {
        // The other node has ended, or is dialling again.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
            ) =>
        {
            Ok(())
        }
        ended => Ok(ended?),
    }
}

type Welcomed = (
    v1::Hello,
    FrameReader<tokio::io::ReadHalf<Box<dyn PeerStream>>>,
    tokio::io::WriteHalf<Box<dyn PeerStream>>,
);

async fn welcome(shared: &TransportState, tcp: TcpStream) -> Result<Welcomed, HelloError> {
    tcp.set_nodelay(true)?;
    let from = tcp.peer_addr()?.ip().to_canonical();
    let stream: Box<dyn PeerStream> = match &shared.tls {
        None => Box::new(tcp),
        Some(tls) => {
            let stream = tls.acceptor.accept(tcp).await?;
            if !tls.is_ours(stream.get_ref().1.peer_certificates()) {
                return Err(HelloError::Refused(format!(
                    "the certificate of the other node lacks the DNS name {:?} of this cluster",
                    tls.name
                )));
            }
            Box::new(stream)
        }
    };
    let (reader, mut writer) = tokio::io::split(stream);
    let mut reader = FrameReader::new(reader, IDLE_TIMEOUT);
    let hello = hello::receive(&mut reader).await?;
    // First: a node that is a member by now has the id of its cluster, which is compared next.
    if let Some(reason) = shared.newcomer.objection(&shared.own, &hello, from) {
        hello::answer(&shared.own, Some(&reason), &mut writer).await?;
        return Err(HelloError::NoMember(reason));
    }
    let objection =
        hello::objection(&shared.own, &hello).or_else(|| second_of_its_id(shared, &hello));
    hello::answer(&shared.own, objection.as_deref(), &mut writer).await?;
    match objection {
        Some(reason) if hello.run == shared.own.run => Err(HelloError::DialledItself(reason)),
        Some(reason) => Err(HelloError::Refused(reason)),
        None => Ok((hello, reader, writer)),
    }
}

/// The reason to refuse a second process with the same node id: two such nodes would be one voter
/// with two votes.
fn second_of_its_id(shared: &TransportState, hello: &v1::Hello) -> Option<String> {
    let callers = shared.callers.lock();
    let other = callers
        .get(&hello.node)
        .filter(|caller| caller.run != hello.run)?;
    let alive = other
        .last_received
        .get()
        .is_some_and(|last_received| last_received > Instant::now() - IDLE_TIMEOUT);
    alive.then(|| {
        format!(
            "another process is connected as node {}: each node needs its own id",
            hello.node
        )
    })
}

struct InboundConnection {
    shared: Arc<TransportState>,
    from: u64,
    outgoing: Arc<SendHalf>,
    last_received: Arc<LastReceived>,
    closed: CancellationToken,
}

/// Sends answers while the connection is open.
#[derive(Clone)]
struct Answerer {
    outgoing: Arc<SendHalf>,
    closed: CancellationToken,
}

impl Answerer {
    fn send(&self, lane: Lane, id: u64, body: v1::frame::Body) {
        let frame = v1::Frame {
            id,
            body: Some(body),
        };
        if self.outgoing.push(lane, frame::encode(&frame)).is_err() {
            self.closed.cancel();
        }
    }

    fn refuse(&self, lane: Lane, id: u64, reason: &str) {
        let reason = reason.to_owned();
        self.send(lane, id, v1::frame::Body::Refused(v1::Refused { reason }));
    }
}

impl InboundConnection {
    async fn read<R: tokio::io::AsyncRead + Unpin>(
        &self,
        mut reader: FrameReader<R>,
    ) -> io::Result<()> {
        let answerer = Answerer {
            outgoing: Arc::clone(&self.outgoing),
            closed: self.closed.clone(),
        };
        let raft_waiting = Arc::new(Semaphore::new(RAFT_WAITING_MAX));
        let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
        let (notify, notifications) = queue::bounded(NOTIFICATIONS_MAX, NOTIFICATIONS_BYTES_MAX);
        self.shared
            .tasks
            .spawn(take(Arc::clone(&self.shared), self.from, notifications));
        let mut last_pong = Instant::now();
        loop {
            let on_part = || self.report_part(&answerer, &mut last_pong);
            let Some::<v1::Frame>(frame) = reader.next_in_parts(FRAME_BYTES_MAX, on_part).await?
            else {
                return Ok(());
            };
            self.last_received.set_now();
            match frame.body {
                Some(v1::frame::Body::Ping(_)) => {
                    last_pong = Instant::now();
                    answerer.send(Lane::Raft, frame.id, v1::frame::Body::Pong(true));
                }
                Some(v1::frame::Body::GroupRequest(request)) => {
                    self.group_request(frame.id, request, &raft_waiting, &answerer);
                }
                Some(v1::frame::Body::Request(body)) => {
                    self.request(frame.id, body, &requests, &answerer);
                }
                Some(v1::frame::Body::Notify(body)) => {
                    if notify.push(body).is_err() {
                        metrics::counter!("meridian_raft_notifications_dropped_total", "reason" => "receiver_full")
                            .increment(1);
                    }
                }
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "the other node sent an unexpected message instead of a request",
                    ));
                }
            }
        }
    }

    /// On a slow link, the pings wait behind a long message. Without this report, the other node
    /// would close the connection, and send that message again and again.
    fn report_part(&self, answerer: &Answerer, last_pong: &mut Instant) {
        self.last_received.set_now();
        if last_pong.elapsed() >= PING_INTERVAL + PING_MARGIN {
            *last_pong = Instant::now();
            answerer.send(Lane::Raft, 0, v1::frame::Body::Pong(false));
        }
    }

    fn group_request(
        &self,
        id: u64,
        request: v1::GroupRequest,
        waiting: &Arc<Semaphore>,
        answerer: &Answerer,
    ) {
        let group = self.shared.groups.read().get(&request.group).cloned();
        let (Some(group), Some(body)) = (group, request.body) else {
            return answerer.refuse(
                Lane::Raft,
                id,
                &format!("this node does not have the group {:?}", request.group),
            );
        };
        let Ok(permit) = Arc::clone(waiting).try_acquire_owned() else {
            return answerer.refuse(Lane::Raft, id, "too many messages are waiting");
        };
        let mut handled = group.handle(self.from, body);
        let answerer = answerer.clone();
        let send = move |response| {
            if id != link::ONE_WAY_ID {
                answerer.send(Lane::Raft, id, v1::frame::Body::GroupResponse(response));
            }
        };
        // The first poll hands the message over, so that the group gets the messages in order. A
        // later poll may come from another task: a future registers the waker of its latest poll.
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let first = {
            let once = tokio::task::coop::unconstrained(&mut handled);
            std::future::Future::poll(std::pin::pin!(once), &mut context)
        };
        if let std::task::Poll::Ready(response) = first {
            return send(response);
        }
        let closed = self.closed.clone();
        self.shared.tasks.spawn(async move {
            let _permit = permit;
            if let Some(response) = closed.run_until_cancelled(handled).await {
                send(response);
            }
        });
    }

    fn request(&self, id: u64, body: Bytes, running: &Arc<Semaphore>, answerer: &Answerer) {
        let units = body
            .len()
            .div_ceil(REQUEST_UNIT_BYTES)
            .clamp(1, REQUESTS_MAX);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(running).try_acquire_many_owned(units) else {
            return answerer.refuse(Lane::Application, id, "too many requests are running");
        };
        let handled = self.shared.handler.request(NodeId(self.from), body);
        let answerer = answerer.clone();
        let ended = self.shared.ended.clone();
        self.shared.tasks.spawn(async move {
            let _permit = permit;
            if let Some(response) = ended.run_until_cancelled(handled).await {
                answerer.send(Lane::Application, id, v1::frame::Body::Response(response));
            }
        });
    }
}

/// Hands one-way messages to the application, one after the other.
async fn take(shared: Arc<TransportState>, from: u64, mut notifications: queue::Receiver) {
    let ended = shared.ended.clone();
    let taken = async {
        while let Some(body) = notifications.pop().await {
            shared.handler.notify(NodeId(from), body);
        }
    };
    ended.run_until_cancelled(taken).await;
}
