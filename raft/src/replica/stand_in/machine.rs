//! A simulated state as openraft uses it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt as _};
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::{EntryPayload, RaftEntry as _};
use openraft::storage::EntryResponder;
use openraft::{Snapshot, SnapshotMeta, StoredMembership};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{ReplicaStandIn, SimulatedLog, StatePosition};
use crate::codec::{self, ApplyReply, Id, ProposedPayload, Types};
use crate::replica::snapshot::SnapshotData;
use crate::replica::term_starts::TermStarts;
use crate::state_machine::Committed;

/// See the module.
pub(crate) struct SimulatedMachine {
    replica: Arc<dyn ReplicaStandIn>,
    log: SimulatedLog,
    pub(crate) applied: Option<Id>,
    pub(crate) membership: StoredMembershipOf<Types>,
    pub(crate) term_starts: Arc<Mutex<TermStarts>>,
    /// Metadata of the last flushed state.
    flushed: SnapshotMetaOf<Types>,
    /// Closes with the drop of this machine.
    pub(crate) running: watch::Sender<()>,
}

impl SimulatedMachine {
    pub(crate) fn open(replica: Arc<dyn ReplicaStandIn>, log: SimulatedLog) -> io::Result<Self> {
        let mut machine = SimulatedMachine {
            replica,
            log,
            applied: None,
            membership: StoredMembership::default(),
            term_starts: Arc::default(),
            flushed: SnapshotMeta::default(),
            running: watch::Sender::new(()),
        };
        machine.read_position()?;
        if machine.log.purged() > machine.applied {
            return Err(io::Error::other("the log begins after the flushed state"));
        }
        Ok(machine)
    }

    /// Reads the position of a state that is on disk.
    fn read_position(&mut self) -> io::Result<()> {
        let position = self.replica.position();
        (self.applied, self.membership) = codec::applied_from_disk(&position.applied)?;
        *self.term_starts.lock() = TermStarts::from_bytes(&position.term_starts, self.applied);
        self.note_flush();
        Ok(())
    }

    fn note_flush(&mut self) {
        self.flushed = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        };
        self.log.flushing.send_replace(self.applied);
    }

    pub(crate) fn flushed_index(&self) -> Option<u64> {
        self.flushed.last_log_id.map(|id| id.index())
    }

    pub(crate) async fn apply(
        &mut self,
        entries: impl Stream<Item = io::Result<EntryResponder<Types>>>,
    ) -> io::Result<()> {
        let (mut commands, mut responders) = (Vec::new(), Vec::new());
        for (entry, responder) in entries.try_collect::<Vec<_>>().await? {
            let id = entry.log_id();
            self.applied = Some(id);
            self.term_starts.lock().add(id);
            let command = match entry.payload {
                EntryPayload::Normal(ProposedPayload::Command(payload)) => Some((payload, None)),
                EntryPayload::Normal(ProposedPayload::Attached(payload, attachment)) => {
                    Some((payload, Some(attachment.bytes.clone())))
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(id), membership);
                    None
                }
                // The simulation compares the states itself.
                EntryPayload::Normal(ProposedPayload::Fingerprint) | EntryPayload::Blank => None,
            };
            responders.push((command.is_some(), responder));
            commands.extend(command.map(|(payload, attachment)| Committed {
                index: id.index(),
                payload,
                attachment,
            }));
        }
        let position = StatePosition {
            applied: codec::applied_to_disk(self.applied.as_ref(), &self.membership),
            term_starts: self.term_starts.lock().to_bytes(),
        };
        let mut replies = self.replica.apply(commands, position).await.into_iter();
        for (is_command, responder) in responders {
            let reply = if is_command { replies.next() } else { None };
            if let Some(responder) = responder {
                responder.send(ApplyReply(reply.into()));
            }
        }
        Ok(())
    }

    pub(crate) fn begin_flush(&mut self) -> SimulatedFlusher {
        self.note_flush();
        SimulatedFlusher {
            replica: Arc::clone(&self.replica),
            meta: self.flushed.clone(),
        }
    }

    pub(crate) async fn install(&mut self, exported: Bytes) -> io::Result<()> {
        self.replica.install(exported).await;
        self.read_position()
    }

    /// The flushed state, unless it has no entry.
    pub(crate) fn snapshot(&self) -> Option<SnapshotOf<Types, SnapshotData>> {
        self.flushed.last_log_id.map(|_| own(&self.flushed))
    }
}

/// Makes the state durable, so that the log below it can be purged.
pub(crate) struct SimulatedFlusher {
    replica: Arc<dyn ReplicaStandIn>,
    meta: SnapshotMetaOf<Types>,
}

impl SimulatedFlusher {
    pub(crate) async fn flush(&self) -> SnapshotOf<Types, SnapshotData> {
        self.replica.flush_state().await;
        own(&self.meta)
    }
}

fn own(meta: &SnapshotMetaOf<Types>) -> SnapshotOf<Types, SnapshotData> {
    Snapshot {
        meta: meta.clone(),
        snapshot: SnapshotData::Own,
    }
}
