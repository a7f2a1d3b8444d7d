//! The handshake of a connection: the nodes identify themselves and check that they may talk.

use std::io;

use meridian_proto::raft::v1;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::frame::{self, FrameReader, HELLO_BYTES_MAX};
use crate::database::cluster_id::NamedCluster;
use crate::database::succession::{self, LineageClaim, Successor};
use crate::versions::Versions;

/// Part of the reason if a node has connected to itself.
pub const DIALLED_ITSELF: &str = "dialled itself";

/// The identity of a node in handshakes.
#[derive(Clone)]
pub(crate) struct NodeIdentity {
    pub(crate) cluster: String,
    pub(crate) node: u64,
    /// Random number of this run of the process.
    pub(crate) run: u64,
    pub(crate) versions: Versions,
}

impl NodeIdentity {
    /// The cluster id as text; empty if it is not known.
    fn cluster_id(&self) -> io::Result<String> {
        let id = self.versions.cluster_id().map_err(io::Error::other)?;
        Ok(id.map(|id| id.to_string()).unwrap_or_default())
    }

    /// The ids of the clusters that this node's cluster has replaced.
    fn replaces(&self) -> io::Result<Vec<String>> {
        let Some(store) = self.versions.store() else {
            return Ok(Vec::new());
        };
        let lineage = succession::lineage(&store).map_err(io::Error::other)?;
        Ok(lineage
            .replaced(&self.cluster)
            .iter()
            .map(ToString::to_string)
            .collect())
    }

    fn successor(&self) -> io::Result<Option<Successor>> {
        let store = self.versions.store();
        let successor = store.map_or(Ok(None), |store| succession::successor(&store));
        successor.map_err(io::Error::other)
    }

    /// The id of the cluster that has replaced this node's cluster; empty if there is none.
    fn replaced_by(&self) -> io::Result<String> {
        let id = self.successor()?.and_then(Successor::id);
        Ok(id.map(|id| id.to_string()).unwrap_or_default())
    }

    /// Records it if the handshake of a node of `cluster` shows that this node was replaced.
    fn learn(&self, cluster: &str, claim: &LineageClaim<'_>) -> io::Result<()> {
        let store = self.versions.store().filter(|_| cluster == self.cluster);
        let learned = store.map_or(Ok(()), |store| succession::learn(&store, claim));
        learned.map_err(io::Error::other)
    }
}

/// Reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HelloError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the other node refused this node: {0}")]
    RefusedByPeer(String),
    #[error("{0}")]
    Refused(String),
    /// This node is no member yet.
    #[error("{0}")]
    NoMember(String),
    /// Both ends of the connection are this node.
    #[error("{0}")]
    DialledItself(String),
}

/// Sends the Hello to the dialled node and waits for its Welcome. The node must have the id `to`,
/// or any id if `to` is 0. `once` announces a connection for a single request. Returns the id of
/// the node.
pub(crate) async fn dial<R: AsyncRead + Unpin, W: AsyncWrite + Unpin>(
    own: &NodeIdentity,
    to: u64,
    once: bool,
    reader: &mut FrameReader<R>,
    writer: &mut W,
) -> Result<u64, HelloError> {
    let hello = v1::Hello {
        protocol: own.versions.written(),
        reads: own.versions.read,
        cluster: own.cluster.clone(),
        node: own.node,
        to,
        run: own.run,
        once,
        cluster_id: own.cluster_id()?,
        replaces: own.replaces()?,
        replaced_by: own.replaced_by()?,
    };
    writer.write_all(&frame::encode(&hello)).await?;
    writer.flush().await?;
    let welcome: v1::Welcome = reader
        .next(HELLO_BYTES_MAX)
        .await?
        .ok_or(io::ErrorKind::UnexpectedEof)
        .map_err(io::Error::from)?;
    let claim = LineageClaim {
        id: &welcome.cluster_id,
        replaces: &welcome.replaces,
        replaced_by: &welcome.replaced_by,
    };
    own.learn(&welcome.cluster, &claim)?;
    if welcome.refused.contains(DIALLED_ITSELF) {
        return Err(HelloError::DialledItself(welcome.refused));
    }
    if !welcome.refused.is_empty() {
        // An old release names only numbers of versions, and not the way to this release.
        let outdated = own.versions.outdated_release(welcome.reads);
        let outdated = outdated.filter(|_| welcome.cluster == own.cluster);
        return Err(HelloError::RefusedByPeer(
            outdated.unwrap_or(welcome.refused),
        ));
    }
    if let Some(objection) = of_another_cluster(own, &welcome.cluster, &welcome.cluster_id)
        .or_else(|| own.versions.objection(welcome.protocol, welcome.reads))
    {
        return Err(HelloError::Refused(objection));
    }
    if to != 0 && welcome.node != to {
        return Err(HelloError::Refused(format!(
            "the address belongs to node {}, not to node {to}{}",
            welcome.node,
            next_step(to)
        )));
    }
    own.versions.met(welcome.node, welcome.reads);
    Ok(welcome.node)
}

/// Reads a Hello.
pub(crate) async fn receive<R: AsyncRead + Unpin>(
    reader: &mut FrameReader<R>,
) -> Result<v1::Hello, HelloError> {
    let hello = reader.next(HELLO_BYTES_MAX).await?;
    Ok(hello
        .ok_or(io::ErrorKind::UnexpectedEof)
        .map_err(io::Error::from)?)
}

/// The reason to refuse the node that sent `hello`, if any.
pub(crate) fn objection(own: &NodeIdentity, hello: &v1::Hello) -> Option<String> {
    let claim = LineageClaim {
        id: &hello.cluster_id,
        replaces: &hello.replaces,
        replaced_by: &hello.replaced_by,
    };
    let learned = own.learn(&hello.cluster, &claim);
    let is_replaced = match learned.and_then(|()| own.successor()) {
        Ok(successor) => successor.is_some(),
        Err(error) => return Some(error.to_string()),
    };
    let other = of_another_cluster(own, &hello.cluster, &hello.cluster_id);
    if other.is_some() {
        return other;
    }
    if is_replaced && !hello.once {
        return Some(format!("the cluster of node {} was replaced", own.node));
    }
    if hello.node == 0 {
        return Some("0 is not a valid node id".to_owned());
    }
    if hello.node == own.node {
        return Some(if hello.run == own.run {
            let next_step = next_step(hello.to);
            format!("node {} {DIALLED_ITSELF}{next_step}", own.node)
        } else {
            format!(
                "two nodes have the id {}: each node needs its own id",
                own.node
            )
        });
    }
    if hello.to != 0 && hello.to != own.node {
        return Some(format!(
            "the connection is for node {}, but the address belongs to node {}{}",
            hello.to,
            own.node,
            next_step(hello.to)
        ));
    }
    let objection = own.versions.objection(hello.protocol, hello.reads);
    if objection.is_none() {
        own.versions.met(hello.node, hello.reads);
    }
    objection
}

/// The next step for an operator if another node answers at the address of node `expected`. Empty
/// for 0, which expects any node.
fn next_step(expected: u64) -> String {
    if expected == 0 {
        return String::new();
    }
    format!(
        ": the cluster still has this address for node {expected}. If that node was replaced, \
         remove it with `meridian cluster evict {expected}`"
    )
}

/// The reason to refuse a node of the cluster named `name` with the cluster id `id`, if any.
fn of_another_cluster(own: &NodeIdentity, name: &str, id: &str) -> Option<String> {
    let own_id = match own.cluster_id() {
        Ok(own_id) => own_id,
        Err(error) => return Some(error.to_string()),
    };
    let ours = NamedCluster {
        name: &own.cluster,
        id: &own_id,
    };
    ours.objection(&NamedCluster { name, id })
}

/// Answers a Hello with a Welcome, or with the reason of a refusal.
pub(crate) async fn answer<W: AsyncWrite + Unpin>(
    own: &NodeIdentity,
    refused: Option<&str>,
    writer: &mut W,
) -> io::Result<()> {
    let welcome = v1::Welcome {
        protocol: own.versions.written(),
        reads: own.versions.read,
        cluster: own.cluster.clone(),
        node: own.node,
        refused: refused.unwrap_or_default().to_owned(),
        cluster_id: own.cluster_id()?,
        replaces: own.replaces()?,
        replaced_by: own.replaced_by()?,
    };
    writer.write_all(&frame::encode(&welcome)).await?;
    writer.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_at_the_address_of_a_replaced_one_names_the_next_step() {
        let own = NodeIdentity {
            cluster: "a".to_owned(),
            node: 6,
            run: 1,
            versions: Versions::default(),
        };
        for (node, run, reason) in [(6, 1, DIALLED_ITSELF), (2, 7, "belongs to node 6")] {
            let hello = v1::Hello {
                cluster: "a".to_owned(),
                node,
                to: 3,
                run,
                ..v1::Hello::default()
            };
            let objection = objection(&own, &hello).expect("refused");
            assert!(
                objection.contains(reason) && objection.contains("`meridian cluster evict 3`"),
                "{objection}"
            );
        }
    }
}
