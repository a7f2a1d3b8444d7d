//! Passes the calls for a state to the machine on the store, or to a simulation.

use std::io;
use std::sync::Arc;

use futures::Stream;
use openraft::OptionalSend;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::codec::{Id, Types};
use crate::replica::machine::{Flusher, Machine};
use crate::replica::snapshot::SnapshotData;
use crate::replica::stand_in::{SimulatedFlusher, SimulatedMachine};
use crate::replica::term_starts::TermStarts;

/// The state machine of a replica. [`Machine`] describes the methods.
pub(crate) enum ReplicaMachine {
    Disk(Box<Machine>),
    Simulated(Box<SimulatedMachine>),
}

impl ReplicaMachine {
    pub(crate) fn term_starts(&self) -> Arc<Mutex<TermStarts>> {
        match self {
            ReplicaMachine::Disk(machine) => machine.term_starts(),
            ReplicaMachine::Simulated(machine) => Arc::clone(&machine.term_starts),
        }
    }

    /// A channel that closes with the drop of this machine.
    pub(crate) fn running(&self) -> watch::Receiver<()> {
        match self {
            ReplicaMachine::Disk(machine) => machine.running.subscribe(),
            ReplicaMachine::Simulated(machine) => machine.running.subscribe(),
        }
    }

    pub(crate) fn flushed_index(&self) -> Option<u64> {
        match self {
            ReplicaMachine::Disk(machine) => machine.flushed_index(),
            ReplicaMachine::Simulated(machine) => machine.flushed_index(),
        }
    }
}

impl RaftStateMachine<Types> for ReplicaMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = ReplicaFlusher;

    async fn applied_state(&mut self) -> io::Result<(Option<Id>, StoredMembershipOf<Types>)> {
        match self {
            ReplicaMachine::Disk(machine) => machine.applied_state().await,
            ReplicaMachine::Simulated(machine) => Ok((machine.applied, machine.membership.clone())),
        }
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        match self {
            ReplicaMachine::Disk(machine) => machine.apply(entries).await,
            ReplicaMachine::Simulated(machine) => machine.apply(entries).await,
        }
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<ReplicaFlusher> {
        match self {
            ReplicaMachine::Disk(machine) => {
                let flusher = machine.try_create_snapshot_builder(force).await;
                flusher.map(ReplicaFlusher::Disk)
            }
            ReplicaMachine::Simulated(machine) => {
                Some(ReplicaFlusher::Simulated(machine.begin_flush()))
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> ReplicaFlusher {
        match self {
            ReplicaMachine::Disk(machine) => {
                ReplicaFlusher::Disk(machine.get_snapshot_builder().await)
            }
            ReplicaMachine::Simulated(machine) => ReplicaFlusher::Simulated(machine.begin_flush()),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        match (self, snapshot) {
            (ReplicaMachine::Disk(machine), snapshot) => {
                machine.install_snapshot(meta, snapshot).await
            }
            (ReplicaMachine::Simulated(machine), SnapshotData::Simulated(exported)) => {
                machine.install(exported).await
            }
            (ReplicaMachine::Simulated(_), _) => Err(io::Error::other(
                "a simulated state takes only a simulated snapshot",
            )),
        }
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        match self {
            ReplicaMachine::Disk(machine) => machine.get_current_snapshot().await,
            ReplicaMachine::Simulated(machine) => Ok(machine.snapshot()),
        }
    }
}

/// Makes the state of a [`ReplicaMachine`] durable.
pub(crate) enum ReplicaFlusher {
    Disk(Flusher),
    Simulated(SimulatedFlusher),
}

impl RaftSnapshotBuilder<Types> for ReplicaFlusher {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        match self {
            ReplicaFlusher::Disk(flusher) => flusher.build_snapshot().await,
            ReplicaFlusher::Simulated(flusher) => Ok(flusher.flush().await),
        }
    }
}
