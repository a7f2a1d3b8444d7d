//! Starts the transport of a node that listens for other nodes.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_proto::NodeId;

use super::newcomer::JoinState;
use super::tls::NodeTls;
use super::{Handler, NodeIdentity, NodeTlsError, Transport, TransportTls, random, serve};
use crate::versions::Versions;

/// Options of the transport.
#[derive(Debug, Clone)]
pub struct TransportOptions {
    /// The id of this node, which never changes; not 0.
    pub node: NodeId,
    /// Name of the cluster. Nodes of other clusters are refused. With TLS, it must be one label of
    /// a DNS name.
    pub cluster: String,
    /// The address on which to listen for other nodes. Must be a loopback address without `tls`.
    pub bind: SocketAddr,
    /// The address (host and port) at which other nodes reach this one. They learn it when this
    /// node is added to a group.
    pub advertise: String,
    /// Certificates for the authentication and encryption between nodes.
    pub tls: Option<TransportTls>,
    /// The versions of the node's store.
    pub versions: Versions,
    /// Whether the node is a member of a cluster. If not, it refuses the lasting connections of
    /// members until [`Transport::become_member`].
    pub is_member: bool,
}

/// Reason why a node cannot listen for other nodes.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// Without TLS, any host could take part in elections.
    #[error(
        "connections between nodes on {bind} require TLS, because any machine that reaches this address could join the \
         cluster: set cluster.cert, cluster.key and cluster.ca, or bind to a loopback address"
    )]
    Unprotected {
        /// The address.
        bind: SocketAddr,
    },
    /// The certificate, the key or the CA cannot be used.
    #[error(transparent)]
    Tls(#[from] NodeTlsError),
    /// The address cannot be used.
    #[error("cannot listen for other nodes on {bind}: {source}")]
    Listen {
        /// The address.
        bind: SocketAddr,
        /// The error of the operating system.
        #[source]
        source: std::io::Error,
    },
    /// The node's id is 0, which means "unknown".
    #[error("the id of a node must not be 0")]
    Node,
}

impl Transport {
    /// Listens for other nodes. This node dials a peer once [`Transport::set_peer`] or a group's
    /// membership names it.
    ///
    /// # Errors
    /// [`BindError`].
    pub fn bind(
        options: TransportOptions,
        handler: Arc<dyn Handler>,
    ) -> BoxFuture<'static, Result<Transport, BindError>> {
        Box::pin(async move {
            let bind = options.bind;
            if options.node == NodeId(0) {
                return Err(BindError::Node);
            }
            if options.tls.is_none() && !bind.ip().is_loopback() {
                return Err(BindError::Unprotected { bind });
            }
            let tls = options
                .tls
                .as_ref()
                .map(|files| NodeTls::load(files, &options.cluster))
                .transpose()?;
            let listen = |source| BindError::Listen { bind, source };
            let listener = tokio::net::TcpListener::bind(bind).await.map_err(listen)?;
            let local_addr = listener.local_addr().map_err(listen)?;
            let own = NodeIdentity {
                cluster: options.cluster,
                node: options.node.0,
                run: random(),
                versions: options.versions,
            };
            let newcomer = JoinState::new(options.is_member);
            let (addr, advertise) = (Some(local_addr), options.advertise);
            let transport = Self::new(own, addr, advertise, tls, handler, newcomer, None);
            let shared = Arc::clone(&transport.shared);
            let ended = shared.ended.clone();
            transport.shared.tasks.spawn(async move {
                ended
                    .run_until_cancelled(serve::listen(shared, listener))
                    .await;
            });
            Ok(transport)
        })
    }
}
