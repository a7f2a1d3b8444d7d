//! Transport between nodes: one connection per peer and direction carries the messages of all
//! groups and of the application.
//!
//! `group, application ─► **transport** ─► TCP, TLS ─► peer's transport ─► its group, its
//! application`. The messages are those of `node.proto`. Every queue is bounded, and a message that
//! does not fit is refused at once: Raft repeats its messages, and the application gets an error. A
//! peer counts as dead after three seconds without a message, even if its sockets are open.

mod bind;
mod connect;
pub(crate) mod frame;
mod handler;
pub(crate) mod hello;
mod known_peers;
mod link;
mod newcomer;
mod peer;
mod queue;
mod refusals;
mod request;
mod serve;
pub(crate) mod stand_in;
mod stranger;
mod tls;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use bind::{BindError, TransportOptions};
#[cfg(test)]
pub(crate) use frame::FrameReader;
use futures::future::BoxFuture;
pub use handler::Handler;
use handler::NoopHandler;
pub(crate) use handler::RpcHandler;
pub use hello::DIALLED_ITSELF;
pub(crate) use hello::NodeIdentity;
pub use known_peers::PeerStatus;
pub(crate) use link::{Lane, Link, PendingAnswer};
use meridian_proto::NodeId;
use meridian_thread_safe::ThreadSafe;
pub use newcomer::ExpectedBy;
use newcomer::JoinState;
use parking_lot::{Mutex, RwLock};
use peer::Peer;
use refusals::RefusedPeers;
pub use request::RequestError;
use serve::InboundPeer;
use tls::NodeTls;
pub use tls::{CertificateFault, NodeTlsError, TransportTls, pem_mistake};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::random::random;
use crate::transport::stand_in::TransportStandIn;
use crate::versions::Versions;

/// Time that [`Transport::shutdown`] waits for running tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Time of the last message, or of the last part of a long one.
#[derive(Default)]
pub(crate) struct LastReceived(Mutex<Option<Instant>>);

impl LastReceived {
    fn set_now(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }
}

pub(crate) struct TransportState {
    own: NodeIdentity,
    local_addr: Option<SocketAddr>,
    advertise: String,
    tls: Option<NodeTls>,
    handler: Arc<dyn Handler>,
    stand_in: Option<Arc<dyn TransportStandIn>>,
    /// The connections through `stand_in`, by node.
    simulated_links: Mutex<HashMap<u64, Arc<Link>>>,
    groups: RwLock<HashMap<String, Arc<dyn RpcHandler>>>,
    peers: RwLock<HashMap<u64, Arc<Peer>>>,
    callers: Mutex<HashMap<u64, InboundPeer>>,
    refusals: RefusedPeers,
    newcomer: JoinState,
    ended: CancellationToken,
    tasks: TaskTracker,
}

/// The transport of a node. Cheap to clone.
#[derive(Clone, ThreadSafe)]
pub struct Transport {
    shared: Arc<TransportState>,
}

impl Transport {
    /// The transport of a single-node cluster: no listener, no peers.
    #[must_use]
    pub fn alone(node: NodeId) -> Transport {
        let own = NodeIdentity {
            cluster: String::new(),
            node: node.0,
            run: random(),
            versions: Versions::default(),
        };
        let newcomer = JoinState::new(true);
        let handler = Arc::new(NoopHandler);
        Self::new(own, None, String::new(), None, handler, newcomer, None)
    }

    /// A transport that a simulation implements.
    #[must_use]
    pub fn standing_in(node: NodeId, stand_in: Arc<dyn TransportStandIn>) -> Transport {
        let own = NodeIdentity {
            cluster: String::new(),
            node: node.0,
            run: 0,
            versions: Versions::default(),
        };
        let handler = Arc::new(NoopHandler);
        let newcomer = JoinState::new(true);
        let stand_in = Some(stand_in);
        Self::new(own, None, String::new(), None, handler, newcomer, stand_in)
    }

    fn new(
        own: NodeIdentity,
        local_addr: Option<SocketAddr>,
        advertise: String,
        tls: Option<NodeTls>,
        handler: Arc<dyn Handler>,
        newcomer: JoinState,
        stand_in: Option<Arc<dyn TransportStandIn>>,
    ) -> Transport {
        let shared = TransportState {
            own,
            local_addr,
            advertise,
            tls,
            handler,
            stand_in,
            simulated_links: Mutex::default(),
            groups: RwLock::default(),
            peers: RwLock::default(),
            callers: Mutex::default(),
            refusals: RefusedPeers::default(),
            newcomer,
            ended: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        Transport {
            shared: Arc::new(shared),
        }
    }

    /// The id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.shared.own.node)
    }

    /// The name of this node's cluster; empty without one.
    #[must_use]
    pub fn cluster_name(&self) -> &str {
        &self.shared.own.cluster
    }

    /// The address on which this node listens; `None` without a listener.
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.shared.local_addr
    }

    /// The configured address at which other nodes reach this one.
    #[must_use]
    pub fn advertise(&self) -> &str {
        &self.shared.advertise
    }

    /// The reason why other nodes refuse the certificate of this node, if its own files show one.
    #[must_use]
    pub fn certificate_fault(&self) -> Option<CertificateFault> {
        self.shared.tls.as_ref()?.fault()
    }

    /// The first member of a cluster that has tried to connect to this node before it was a member
    /// itself. That cluster has the same name, and knows the address of this node.
    #[must_use]
    pub fn expected_by(&self) -> Option<ExpectedBy> {
        self.shared.newcomer.expected_by()
    }

    /// Accepts the lasting connections of other nodes from now on. Call it when this node has got
    /// the id of its cluster, and before it opens a group: each handshake then compares the ids.
    pub fn become_member(&self) {
        self.shared.newcomer.become_member();
    }

    /// Ends all connections, and waits a short time for answers in progress. Shut down the groups
    /// first.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.shared.ended.cancel();
            self.shared.tasks.close();
            let ended = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.shared.tasks.wait()).await;
            if ended.is_err() {
                tracing::warn!("Some tasks of the transport did not stop in time");
            }
            self.shared.peers.write().clear();
            self.shared.groups.write().clear();
        })
    }

    pub(crate) fn register(&self, group: &str, handler: Arc<dyn RpcHandler>) {
        self.shared.groups.write().insert(group.to_owned(), handler);
    }

    pub(crate) fn unregister(&self, group: &str) {
        self.shared.groups.write().remove(group);
    }
}
