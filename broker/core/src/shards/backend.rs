//! The data directory behind the Raft groups of a node, or a simulation in its place.

use std::sync::Arc;

use meridian_raft::stand_in::NodeStandIn;
use meridian_raft::{
    ClusterId, Group, GroupInit, GroupOptions, OpenError, OpenGroupError, StateMachine,
    StateReader, Storage, Transport,
};
use meridian_shard::META_GROUP;

/// Backend of the Raft groups of a node.
pub enum GroupBackend {
    /// A data directory, and Raft.
    Disk {
        storage: Storage,
        options: GroupOptions,
        init: GroupInit,
    },
    /// A simulation.
    StandIn(Arc<dyn NodeStandIn>),
}

impl GroupBackend {
    /// The store; a simulated node has none.
    pub fn storage(&self) -> Option<&Storage> {
        match self {
            GroupBackend::Disk { storage, .. } => Some(storage),
            GroupBackend::StandIn(_) => None,
        }
    }

    /// How an initial group of the cluster starts on a node without data.
    pub fn group_init(&self) -> GroupInit {
        match self {
            GroupBackend::Disk { init, .. } => *init,
            // Only a simulated node that founds a second cluster has no data.
            GroupBackend::StandIn(_) => GroupInit::Bootstrap,
        }
    }

    /// The cluster that the node's data belong to, if that is known.
    pub fn cluster_id(&self) -> Result<Option<ClusterId>, OpenError> {
        match self {
            GroupBackend::Disk { storage, .. } => storage.cluster_id(),
            GroupBackend::StandIn(node) => Ok(node.cluster_id()),
        }
    }

    /// Records the cluster that the node's data belong to.
    pub fn set_cluster_id(&self, id: ClusterId) -> Result<(), OpenError> {
        match self {
            GroupBackend::Disk { storage, .. } => storage.set_cluster_id(id),
            GroupBackend::StandIn(node) => {
                node.set_cluster_id(id);
                Ok(())
            }
        }
    }

    /// Opens a group, and a reader for its stored state.
    pub async fn open<S: StateMachine + Sync>(
        &self,
        name: &str,
        init: GroupInit,
        machine: S,
        transport: &Transport,
    ) -> Result<(Group<S>, StateReader), OpenGroupError> {
        match self {
            GroupBackend::Disk {
                storage, options, ..
            } => {
                let options = GroupOptions {
                    // A node must know its role after a restart, even if it reaches no leader.
                    stores_each_commit: name == META_GROUP,
                    ..options.clone()
                };
                let group = Group::open(storage, name, &options, machine, transport, init).await?;
                Ok((group, storage.reader(name)))
            }
            GroupBackend::StandIn(node) => {
                let opening = node.open_group(name, Box::new(machine), transport, init);
                let (group, state) = opening.await?;
                Ok((Group::of(group), StateReader::standing_in(state)))
            }
        }
    }
}
