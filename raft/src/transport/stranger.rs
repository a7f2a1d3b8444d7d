//! Questions from outside a cluster: of a command, or of a node to any cluster of its name.
//!
//! A stranger names no cluster id, so each node with the same cluster name answers it. It has no
//! listener, and only [`Transport::request_addr`] works.

use std::sync::Arc;

use super::handler::NoopHandler;
use super::newcomer::JoinState;
use super::tls::NodeTls;
use super::{NodeIdentity, NodeTlsError, Transport, TransportTls, random};
use crate::versions::Versions;

/// The number of a stranger in handshakes. No node has it.
const STRANGER: u64 = u64::MAX;

impl Transport {
    /// A transport that asks the nodes of all clusters named `cluster`.
    ///
    /// # Errors
    /// [`NodeTlsError`].
    pub fn stranger(cluster: &str, tls: Option<&TransportTls>) -> Result<Transport, NodeTlsError> {
        let tls = tls.map(|files| NodeTls::load(files, cluster)).transpose()?;
        Ok(Self::stranger_with(cluster, tls))
    }

    /// The same with the cluster name and the certificates of this node.
    #[must_use]
    pub fn as_stranger(&self) -> Transport {
        Self::stranger_with(&self.shared.own.cluster, self.shared.tls.clone())
    }

    fn stranger_with(cluster: &str, tls: Option<NodeTls>) -> Transport {
        let own = NodeIdentity {
            cluster: cluster.to_owned(),
            node: STRANGER,
            run: random(),
            versions: Versions::of_stranger(),
        };
        let (handler, newcomer) = (Arc::new(NoopHandler), JoinState::new(true));
        Self::new(own, None, String::new(), tls, handler, newcomer, None)
    }
}
