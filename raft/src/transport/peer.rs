//! Another node and the connection to it, which is dialled again after each loss until the peer is
//! forgotten.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::connect::connect;
use super::frame::FrameReader;
use super::hello::{self, HelloError, NodeIdentity};
use super::link::{IDLE_TIMEOUT, Link, PeerStream};
use super::refusals::without_time;
use super::tls::NodeTls;
use super::{LastReceived, random};

/// Timeout for a connection with TLS and the handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a peer is dialled again. It doubles from the minimum to the maximum, each time
/// with jitter.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// Maximum of different reasons that are logged between two connections to a peer.
const LOGGED_REASONS_MAX: usize = 16;

/// The address of a peer, and its origin.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PeerAddress {
    pub(crate) addr: String,
    /// Set by [`super::Transport::set_peer`], which takes precedence over a group's membership.
    pub(crate) given: bool,
}

/// The state of the connection to a peer.
#[derive(Clone)]
pub(crate) enum PeerState {
    /// The first attempt is running, after the peer was added or its connection was lost.
    Dialling,
    Up(Arc<Link>),
    /// The last attempt failed, for this reason.
    Down(String),
}

/// A peer of this node.
pub(crate) struct Peer {
    pub(crate) node: u64,
    pub(crate) address: watch::Sender<PeerAddress>,
    pub(crate) state: watch::Sender<PeerState>,
    pub(crate) last_received: Arc<LastReceived>,
    pub(crate) forgotten: CancellationToken,
}

impl Peer {
    pub(crate) fn new(node: u64, address: PeerAddress, forgotten: CancellationToken) -> Peer {
        Peer {
            node,
            address: watch::Sender::new(address),
            state: watch::Sender::new(PeerState::Dialling),
            last_received: Arc::default(),
            forgotten,
        }
    }

    /// The connection, if it is open now.
    pub(crate) fn link(&self) -> Option<Arc<Link>> {
        match &*self.state.borrow() {
            PeerState::Up(link) if link.is_open() => Some(Arc::clone(link)),
            _ => None,
        }
    }

    /// The reason why the last attempt to connect failed, if it did.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.state.borrow() {
            PeerState::Down(reason) => Some(reason.clone()),
            PeerState::Dialling | PeerState::Up(_) => None,
        }
    }

    /// The connection, after waiting for a first attempt that is running.
    pub(crate) async fn link_or_dialled(&self) -> Option<Arc<Link>> {
        let mut state = self.state.subscribe();
        let decided = state
            .wait_for(|state| !matches!(state, PeerState::Dialling))
            .await;
        drop(decided);
        self.link()
    }

    /// Keeps the connection open until the peer is forgotten.
    pub(crate) async fn keep(self: Arc<Self>, own: NodeIdentity, tls: Option<NodeTls>) {
        let mut address = self.address.subscribe();
        let kept = async {
            let mut pause = RETRY_DELAY_MIN;
            let mut logged = BTreeSet::new();
            loop {
                let addr = address.borrow_and_update().addr.clone();
                match dial(&own, tls.as_ref(), &addr, self.node, false).await {
                    Ok((reader, writer)) => {
                        let (link, carry) =
                            Link::open(reader, writer, Arc::clone(&self.last_received));
                        self.last_received.set_now();
                        self.state.send_replace(PeerState::Up(link));
                        tracing::info!(peer = self.node, addr, "Connected to another node");
                        pause = RETRY_DELAY_MIN;
                        logged.clear();
                        let ended = tokio::select! {
                            ended = carry => ended.to_string(),
                            _ = address.changed() => "the address of the node has changed".to_owned(),
                        };
                        self.state.send_replace(PeerState::Dialling);
                        tracing::warn!(
                            peer = self.node,
                            addr,
                            reason = ended,
                            "Lost the connection to another node"
                        );
                    }
                    Err(error) => {
                        let reason = without_time(&error.to_string()).to_owned();
                        self.state.send_replace(PeerState::Down(reason.clone()));
                        if logged.len() < LOGGED_REASONS_MAX && logged.insert(reason.clone()) {
                            tracing::warn!(
                                peer = self.node,
                                addr,
                                reason,
                                "Cannot connect to another node: retrying"
                            );
                        }
                        tokio::select! {
                            () = tokio::time::sleep(jittered(pause)) => {}
                            _ = address.changed() => {
                                self.state.send_replace(PeerState::Dialling);
                            }
                        }
                        pause = (pause * 2).min(RETRY_DELAY_MAX);
                    }
                }
            }
        };
        self.forgotten.run_until_cancelled(kept).await;
        let forgotten = PeerState::Down("the node is no peer any more".to_owned());
        if let PeerState::Up(link) = self.state.send_replace(forgotten) {
            link.close();
        }
    }
}

/// A random duration between half of `pause` and all of it.
fn jittered(pause: Duration) -> Duration {
    let half = pause / 2;
    #[allow(clippy::cast_possible_truncation, reason = "at most a second")]
    let nanos = half.as_nanos() as u64;
    half + Duration::from_nanos(random() % nanos.max(1))
}

pub(crate) type StreamReader = FrameReader<tokio::io::ReadHalf<Box<dyn PeerStream>>>;
pub(crate) type StreamWriter = tokio::io::WriteHalf<Box<dyn PeerStream>>;

/// Connects to `addr` and performs the handshake.
pub(crate) async fn dial(
    own: &NodeIdentity,
    tls: Option<&NodeTls>,
    addr: &str,
    to: u64,
    once: bool,
) -> Result<(StreamReader, StreamWriter), HelloError> {
    let dialled = async {
        let tcp = connect(addr).await?;
        tcp.set_nodelay(true)?;
        let stream: Box<dyn PeerStream> = match tls {
            None => Box::new(tcp),
            Some(tls) => Box::new(tls.connector.connect(tls.name.clone(), tcp).await?),
        };
        let (reader, mut writer) = tokio::io::split(stream);
        let mut reader = FrameReader::new(reader, IDLE_TIMEOUT);
        hello::dial(own, to, once, &mut reader, &mut writer).await?;
        Ok((reader, writer))
    };
    tokio::time::timeout(DIAL_TIMEOUT, dialled)
        .await
        .map_err(|_| HelloError::Io(io::ErrorKind::TimedOut.into()))?
}
