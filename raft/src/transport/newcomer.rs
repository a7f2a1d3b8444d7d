//! A node without data is no member yet, even if members know its address. It refuses their lasting
//! connections, and remembers that they expect a node here.
//!
//! `Hello of a member ─► **newcomer** ─► the broker decides whether to found a cluster`. If such a
//! node accepted the connection, the members would take it for the node that had the address
//! before, and hand it the lead of a group, for example.

use std::fmt;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_proto::NodeId;
use meridian_proto::raft::v1;

use super::hello::NodeIdentity;
use crate::database::cluster_id::ClusterId;

/// A member of a cluster that expects a node at the address of this one, which has no data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpectedBy {
    /// The member.
    pub member: NodeId,
    /// Its IP address.
    pub from: IpAddr,
    /// The id of the node that it expects.
    pub expects: NodeId,
    /// The id of its cluster, if the member knows one.
    pub cluster: Option<ClusterId>,
}

impl fmt::Display for ExpectedBy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ExpectedBy {
            member,
            from,
            expects,
            cluster,
        } = self;
        write!(formatter, "node {member} ({from}) of an existing cluster")?;
        if let Some(cluster) = cluster {
            write!(formatter, " with the identity {cluster}")?;
        }
        write!(formatter, " expects node {expects} at this address")
    }
}

/// Whether this node is a member, and which member of a cluster has expected it before that.
pub(crate) struct JoinState {
    is_member: AtomicBool,
    expected_by: OnceLock<ExpectedBy>,
}

impl JoinState {
    pub(crate) fn new(is_member: bool) -> Self {
        JoinState {
            is_member: AtomicBool::new(is_member),
            expected_by: OnceLock::new(),
        }
    }

    pub(crate) fn become_member(&self) {
        self.is_member.store(true, Ordering::Release);
    }

    pub(crate) fn expected_by(&self) -> Option<ExpectedBy> {
        self.expected_by.get().cloned()
    }

    /// The reason to refuse the connection that `hello` announces, if this node is no member yet.
    /// Connections for a single request are accepted: other nodes ask for the status over them.
    pub(crate) fn objection(
        &self,
        own: &NodeIdentity,
        hello: &v1::Hello,
        from: IpAddr,
    ) -> Option<String> {
        let is_own = hello.run == own.run && hello.node == own.node;
        if self.is_member.load(Ordering::Acquire)
            || hello.once
            || is_own
            || hello.cluster != own.cluster
        {
            return None;
        }
        self.expected_by.get_or_init(|| ExpectedBy {
            member: NodeId(hello.node),
            from,
            expects: NodeId(hello.to),
            cluster: hello.cluster_id.parse().ok(),
        });
        Some(format!(
            "node {} has no data yet, and is in no cluster",
            own.node
        ))
    }
}
