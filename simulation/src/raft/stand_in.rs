//! The group as the broker of one node uses it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_raft::stand_in::{AnyReply, GroupStandIn};
use meridian_raft::{GroupStatus, ProposeError};
use tokio::sync::{oneshot, watch};

use super::Group;

/// The member of a group on one node.
pub struct Member {
    pub(super) group: Arc<Group>,
    pub(super) node: u64,
}

impl GroupStandIn for Member {
    fn propose(&self, command: Bytes) -> BoxFuture<'static, Result<AnyReply, ProposeError>> {
        let (group, node) = (Arc::clone(&self.group), self.node);
        async move {
            if group.loses(&command) {
                return Err(ProposeError::Unknown);
            }
            let (waiter, answer) = oneshot::channel();
            let command = group.stamped(command);
            group.drive(node, |replica, out| replica.propose(command, waiter, out));
            answer.await.unwrap_or(Err(ProposeError::Unknown))
        }
        .boxed()
    }

    fn linearize(&self, timeout: Duration) -> BoxFuture<'static, Result<(), ProposeError>> {
        let (group, node) = (Arc::clone(&self.group), self.node);
        async move {
            let (reader, answer) = oneshot::channel();
            group.drive(node, |replica, out| replica.read(reader, out));
            match runtime::timeout(timeout, answer).await {
                Ok(Ok(result)) => result,
                Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
            }
        }
        .boxed()
    }

    fn leader_watch(&self) -> watch::Receiver<Option<NodeId>> {
        self.group.with(self.node, |replica| replica.watch())
    }

    fn status(&self) -> GroupStatus {
        let (now, clock) = (self.group.sim.now(), self.group.sim.clock(self.node));
        self.group
            .with(self.node, |replica| replica.status(now, clock))
    }
}
