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

    /// Whether leaders change the members of their groups, and hand the leadership over. Only some
    /// simulations do not.
    pub fn changes_members(&self) -> bool {
        match self {
            GroupBackend::Disk { .. } => true,
            GroupBackend::StandIn(node) => node.changes_members(),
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

    /// Whether the node has data of a group that is not open. True if that cannot be read: the
    /// attempt to open the group then reports the error.
    pub(crate) fn has_group(&self, name: &str) -> bool {
        match self {
            GroupBackend::Disk { storage, .. } => storage.has_group(name).unwrap_or(true),
            GroupBackend::StandIn(node) => node.has_group(name),
        }
    }

    /// Whether the node has ever dropped a replica of a group. False if that cannot be read, as
    /// above.
    pub(crate) fn has_dropped(&self, name: &str) -> bool {
        match self {
            GroupBackend::Disk { storage, .. } => storage.has_dropped(name).unwrap_or(false),
            GroupBackend::StandIn(node) => node.has_dropped(name),
        }
    }

    /// Whether a group must be opened with a replica: the node has data of it, or is the only one
    /// that can create it. A simulation creates its groups itself.
    pub(crate) fn needs_replica(&self, name: &str, init: GroupInit) -> bool {
        let founds = init == GroupInit::Bootstrap && self.storage().is_some();
        self.has_group(name) || founds && !self.has_dropped(name)
    }

    /// Opens a group, and a reader for its stored state.
    pub async fn open<S: StateMachine + Sync>(
        &self,
        name: &str,
        init: GroupInit,
        machine: S,
        transport: &Transport,
    ) -> Result<(Group<S>, StateReader), OpenGroupError> {
        let group = Group::vacant(name);
        self.open_replica(&group, init, machine, transport).await?;
        Ok((group, self.reader(name)))
    }

    /// The same without a replica. The data directory notes that it lacks the group.
    pub(crate) async fn open_vacant<S>(
        &self,
        name: &str,
    ) -> Result<(Group<S>, StateReader), OpenGroupError> {
        if let Some(storage) = self.storage().cloned() {
            let group = name.to_owned();
            let noted = meridian_base::runtime::blocking(move || storage.note_vacancy(&group));
            noted.await.map_err(|source| OpenGroupError::Storage {
                group: name.to_owned(),
                source,
            })?;
        }
        Ok((Group::vacant(name), self.reader(name)))
    }

    /// Gives a vacant group a replica.
    pub(crate) async fn open_replica<S: StateMachine + Sync>(
        &self,
        group: &Group<S>,
        init: GroupInit,
        machine: S,
        transport: &Transport,
    ) -> Result<(), OpenGroupError> {
        match self {
            GroupBackend::Disk {
                storage, options, ..
            } => {
                let options = GroupOptions {
                    // A node must know its role after a restart, even if it reaches no leader.
                    stores_each_commit: group.name() == META_GROUP,
                    ..options.clone()
                };
                let opening = group.open_replica(storage, &options, machine, transport, init);
                opening.await
            }
            GroupBackend::StandIn(node) => {
                let opening = node.open_replica(group, Box::new(machine), transport, init);
                opening.await
            }
        }
    }

    fn reader(&self, name: &str) -> StateReader {
        match self {
            GroupBackend::Disk { storage, .. } => storage.reader(name),
            GroupBackend::StandIn(node) => StateReader::standing_in(node.state(name)),
        }
    }
}
