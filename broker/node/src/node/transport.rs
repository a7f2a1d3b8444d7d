//! The socket on which a starting node answers the other nodes.

use std::sync::Arc;

use meridian_cluster::{Calls, ClusterOptions};
use meridian_proto::NodeId;
use meridian_raft::{BindError, Handler, Storage, Transport, TransportOptions};

/// Opens the transport to other nodes. `is_member`: this node has data of its cluster.
pub(super) async fn bind(
    node: NodeId,
    cluster: &ClusterOptions,
    storage: &Storage,
    calls: &Arc<Calls>,
    is_member: bool,
) -> Result<Transport, BindError> {
    let options = TransportOptions {
        node,
        cluster: cluster.name.clone(),
        bind: cluster.bind,
        advertise: cluster.advertise.clone(),
        tls: cluster.transport_tls(),
        versions: storage.versions(),
        is_member,
    };
    Transport::bind(options, Arc::clone(calls) as Arc<dyn Handler>).await
}
