//! The data of a replica: in the store of the node, or in a simulation.
//!
//! `group, openraft, network ─► **backend** ─► log store and machine, or their stand-ins`. These
//! are enums and not type parameters, so that openraft is compiled once, and the simulation runs
//! the very code of the binary.

mod log;
mod machine;

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;
pub(crate) use log::ReplicaLog;
pub(crate) use machine::ReplicaMachine;
use meridian_proto::raft::v1;
use openraft::alias::StoredMembershipOf;
use tokio::sync::{mpsc, watch};

use crate::codec::{self, Id, Types};
use crate::database::space::{Space, SpaceLevel};
use crate::replica::machine::{flush_state, read_applied};
use crate::replica::snapshot::{self, Piece};
use crate::replica::stand_in::SimulatedTransfers;
use crate::runtime;
use crate::storage::Storage;

/// The store of a replica, for the messages between members. Cheap to clone.
#[derive(Clone)]
pub(crate) enum ReplicaStore {
    Disk(Storage),
    Simulated(SimulatedTransfers),
}

impl ReplicaStore {
    pub(crate) fn space(&self) -> ReplicaSpace {
        match self {
            ReplicaStore::Disk(storage) => ReplicaSpace(Some(storage.space().clone())),
            ReplicaStore::Simulated(_) => ReplicaSpace(None),
        }
    }

    /// Duration of the flush in progress so far. A simulation does not measure its flushes.
    pub(crate) fn running_flush(&self) -> Option<std::time::Duration> {
        match self {
            ReplicaStore::Disk(storage) => storage.flush_times().running(),
            ReplicaStore::Simulated(_) => None,
        }
    }

    /// The last applied entry of `group` and its members.
    pub(crate) fn applied(
        &self,
        group: &str,
    ) -> io::Result<(Option<Id>, StoredMembershipOf<Types>)> {
        match self {
            ReplicaStore::Disk(storage) => read_applied(storage, group),
            ReplicaStore::Simulated(transfers) => {
                codec::applied_from_disk(&transfers.replica.position().applied)
            }
        }
    }

    /// Flushes the state of `group`, which has stopped and may be opened again. A replica that is
    /// opened takes its state for flushed, and purges its log up to there.
    pub(crate) async fn flush_state(&self, group: &str) -> io::Result<()> {
        match self {
            ReplicaStore::Disk(storage) => flush_state(storage, group).await,
            ReplicaStore::Simulated(transfers) => {
                transfers.replica.flush_state().await;
                Ok(())
            }
        }
    }

    /// Replaces all data of `group`, which must have stopped, by `tombstone`.
    pub(crate) async fn drop_replica(
        &self,
        group: &str,
        tombstone: v1::Tombstone,
    ) -> io::Result<()> {
        match self {
            ReplicaStore::Disk(storage) => {
                let (storage, group) = (storage.clone(), group.to_owned());
                let dropped = tokio::task::spawn_blocking(move || {
                    storage.drop_replica(&group, &tombstone)?;
                    snapshot::remove_files(&storage, &group)
                });
                dropped.await.map_err(io::Error::other)?
            }
            ReplicaStore::Simulated(transfers) => {
                transfers.replica.delete(tombstone).await;
                Ok(())
            }
        }
    }

    /// Starts to send the state of `group` to `pieces`, until their receiver is dropped. Returns
    /// the outcome.
    pub(crate) fn produce_snapshot(
        &self,
        group: Arc<str>,
        pieces: mpsc::Sender<Piece>,
    ) -> BoxFuture<'static, io::Result<()>> {
        match self.clone() {
            ReplicaStore::Disk(storage) => {
                let produce = move || snapshot::produce(&storage, &group, &pieces);
                let producer = tokio::task::spawn_blocking(produce);
                Box::pin(async { producer.await.map_err(io::Error::other)? })
            }
            ReplicaStore::Simulated(transfers) => {
                let producer = runtime::spawn(transfers.produce(pieces));
                Box::pin(async { producer.await.map_err(io::Error::other) })
            }
        }
    }
}

/// [`ReplicaSpace::log_bytes_max`] while the disk is low on space.
const LOW_LOG_BYTES: u64 = 1 << 20;
/// The same while the disk is close to low.
const TIGHT_LOG_BYTES: u64 = 32 << 20;

/// The free space of a replica's disk. A simulated disk never fills up.
#[derive(Clone)]
pub(crate) struct ReplicaSpace(Option<Space>);

impl ReplicaSpace {
    pub(crate) fn level(&self) -> SpaceLevel {
        self.0.as_ref().map_or(SpaceLevel::Ample, Space::level)
    }

    pub(crate) fn is_tight(&self) -> bool {
        self.0.as_ref().is_some_and(Space::is_tight)
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.0.as_ref().is_some_and(Space::is_lost)
    }

    /// Follows the level. The channel of a simulated disk is closed.
    pub(crate) fn watch(&self) -> watch::Receiver<SpaceLevel> {
        (self.0.as_ref()).map_or_else(|| watch::channel(SpaceLevel::Ample).1, Space::watch)
    }

    /// While space is short, a group flushes its state after this many bytes of its log, and keeps
    /// at most as many bytes of flushed entries.
    pub(crate) fn log_bytes_max(&self) -> Option<u64> {
        match self.level() {
            SpaceLevel::Ample => self.is_tight().then_some(TIGHT_LOG_BYTES),
            SpaceLevel::Low | SpaceLevel::Exhausted => Some(LOW_LOG_BYTES),
        }
    }
}
