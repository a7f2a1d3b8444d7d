//! The openraft state machine of a group: passes commands to the [`AnyMachine`], and writes its
//! changes to the store.

use std::io;
use std::sync::{Arc, Mutex};

use futures::{Stream, StreamExt};
use meridian_proto::raft::v1;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::storage::{ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{OptionalSend, Snapshot, SnapshotMeta, StoredMembership};
use prost::Message as _;
use tokio::sync::watch;

use crate::codec::{self, ApplyReply, Id, ProposedPayload, Types};
use crate::long_work::long_work;
use crate::replica::fingerprint::{Fingerprints, count_comparison};
use crate::replica::log_store::{LogStore, payload_bytes};
use crate::replica::shared_machine::SharedMachine;
use crate::replica::snapshot::{self, SnapshotData};
use crate::replica::term_starts::TermStarts;
use crate::state_machine::{AnyMachine, AnyReply, Committed};
use crate::storage::{StateWrites, Storage};

/// Maximum of commands in one batch of changes.
const BATCH_MAX: usize = 256;
/// Bytes that are reserved for the changes, for each byte of the commands: a fix is written as an
/// event, as the state of its device, and as its retained position.
const WRITES_PER_COMMAND: usize = 8;
/// The same while the last two stay unsaved.
const EVENTS_PER_COMMAND: usize = 2;
/// Bytes that are reserved for the applied index, and for the record that each entry changes.
const WRITES_PER_BATCH: usize = 256;

pub(crate) struct Machine {
    user: Arc<SharedMachine>,
    storage: Storage,
    group: String,
    log: LogStore,
    fingerprints: Fingerprints,
    applied: Option<Id>,
    term_starts: Arc<parking_lot::Mutex<TermStarts>>,
    membership: StoredMembershipOf<Types>,
    /// Metadata of the last flushed state.
    flushed: Option<SnapshotMetaOf<Types>>,
    /// Closes with the drop of this machine.
    pub(crate) running: watch::Sender<()>,
}

impl Machine {
    pub(crate) fn open(
        user: Box<dyn AnyMachine>,
        storage: Storage,
        group: &str,
        log: LogStore,
        fingerprints: Fingerprints,
    ) -> io::Result<Self> {
        let reader = storage.reader(group);
        let (applied, membership) = read_applied(&storage, group)?;
        // The log must not begin after the flushed state: the entries between them would be lost.
        if log.purged() > applied {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!(
                    "the log of {group} begins after entry {}, but the state ends at entry {}: the entries between \
                     them are missing, so this node must not vote",
                    log.purged().map_or(0, |id| id.index()),
                    applied.map_or(0, |id| id.index())
                ),
            ));
        }
        let term_starts = TermStarts::read(&storage, group, applied)?;
        let user = SharedMachine::new(user, &storage, group);
        user.restore(&reader);
        log.count_behind(applied.as_ref());
        let flushed = applied.map(|_| SnapshotMeta {
            last_log_id: applied,
            last_membership: membership.clone(),
        });
        Ok(Machine {
            user,
            storage,
            group: group.to_owned(),
            log,
            fingerprints,
            applied,
            term_starts: Arc::new(parking_lot::Mutex::new(term_starts)),
            membership,
            flushed,
            running: watch::Sender::new(()),
        })
    }

    /// The leaders of the applied entries.
    pub(crate) fn term_starts(&self) -> Arc<parking_lot::Mutex<TermStarts>> {
        Arc::clone(&self.term_starts)
    }

    /// Index of the last entry with all its changes on disk.
    pub(crate) fn flushed_index(&self) -> Option<u64> {
        let last = self.flushed.as_ref()?.last_log_id.as_ref()?;
        Some(last.index())
    }

    fn apply_batch(&mut self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        // Acknowledgements follow, and other nodes can commit entries before this one flushes them.
        self.storage.space().notice_loss_before_appends();
        let bytes = batch.iter().map(|(entry, _)| payload_bytes(entry)).sum();
        long_work(bytes, || self.apply_entries(batch))
    }

    pub(crate) fn apply_entries(&mut self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let mut commands = Vec::with_capacity(batch.len());
        let mut responders = Vec::with_capacity(batch.len());
        let mut fingerprint = None;
        let mut has_new_leader = false;
        for (entry, responder) in batch {
            let id = entry.log_id();
            self.applied = Some(id);
            has_new_leader |= self.term_starts.lock().add(id);
            let command = match entry.payload {
                EntryPayload::Normal(ProposedPayload::Command(payload)) => Some((payload, None)),
                EntryPayload::Normal(ProposedPayload::Attached(payload, attachment)) => {
                    Some((payload, Some(attachment.bytes.clone())))
                }
                EntryPayload::Normal(ProposedPayload::Fingerprint) => {
                    // A fingerprint entry is alone in its batch.
                    fingerprint = Some(id.index());
                    None
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(id), membership);
                    None
                }
                EntryPayload::Blank => None,
            };
            responders.push((command.is_some(), responder));
            commands.extend(command.map(|(payload, attachment)| Committed {
                index: id.index(),
                payload,
                attachment,
            }));
        }
        let bytes = commands.iter().map(|command| command.payload.len());
        let bytes = match self.user.has_unsaved_rows() {
            true => EVENTS_PER_COMMAND * bytes.sum::<usize>(),
            false => WRITES_PER_COMMAND * bytes.sum::<usize>(),
        };
        let mut writes = StateWrites::with_capacity(bytes + WRITES_PER_BATCH);
        if has_new_leader {
            writes.put_term_starts(&self.term_starts.lock().to_bytes());
        }
        if fingerprint.is_some() {
            count_comparison(&self.storage, &self.group, &mut writes)?;
        }
        let applied =
            codec::applied_to_disk(self.applied.as_ref(), &self.membership).encode_to_vec();
        let place = (&self.storage, self.group.as_str());
        let replies = self.user.apply(&commands, (writes, &applied), place)?;
        if let Some(index) = fingerprint {
            self.fingerprints.take(&self.storage, &self.group, index);
        }
        respond(responders, replies);
        if let Some(applied) = self.applied {
            self.log.trim_cache(applied.index())?;
        }
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let (store, group) = (&self.storage.inner, &self.group);
        if !store.save_rows(&store.collected.of(group), usize::MAX) {
            tracing::warn!(%group, "A replica has stopped without its newest rows; the next start restores them from the log");
        }
    }
}

/// Answers the proposers of entries. Only the entries that are marked as commands have a reply.
fn respond(responders: Vec<(bool, Option<ApplyResponder<Types>>)>, replies: Vec<AnyReply>) {
    let mut replies = replies.into_iter();
    for (is_command, responder) in responders {
        let reply = if is_command { replies.next() } else { None };
        if let Some(responder) = responder {
            responder.send(ApplyReply(Mutex::new(reply)));
        }
    }
}

impl RaftStateMachine<Types> for Machine {
    // A node's own snapshot is the flushed state in the store. It is read only when it is sent.
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Flusher;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<Id>, StoredMembershipOf<Types>), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        // The entries that are ready form one batch; there is no wait for more.
        let mut batch = Vec::new();
        while let Some(entry) = entries.next().await {
            let entry = entry?;
            let is_cut = matches!(
                entry.0.payload,
                EntryPayload::Normal(ProposedPayload::Fingerprint)
            );
            if is_cut && !batch.is_empty() {
                self.apply_batch(std::mem::take(&mut batch))?;
            }
            batch.push(entry);
            if is_cut || batch.len() == BATCH_MAX {
                self.apply_batch(std::mem::take(&mut batch))?;
            }
        }
        if batch.is_empty() {
            Ok(())
        } else {
            self.apply_batch(batch)
        }
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Flusher> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Flusher {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        };
        self.flushed = Some(meta.clone());
        self.log.note_flush(self.applied);
        Flusher {
            storage: self.storage.clone(),
            group: self.group.clone(),
            meta,
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<Types>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Received(received) = snapshot else {
            return Err(io::Error::other("the state on disk is the snapshot"));
        };
        let (storage, group) = (self.storage.clone(), self.group.clone());
        let user = Arc::clone(&self.user);
        let term_starts = self.term_starts();
        let installed = tokio::task::spawn_blocking(move || {
            let applied = snapshot::install(&storage, &group, received)?;
            user.restore(&storage.reader(&group));
            let (applied, membership) = codec::applied_from_disk(&applied)?;
            *term_starts.lock() = TermStarts::read(&storage, &group, applied)?;
            io::Result::Ok((applied, membership))
        });
        let installed = installed
            .await
            .map_err(io::Error::other)
            .and_then(|done| done);
        match installed {
            Ok((applied, membership)) => {
                self.applied = applied;
                self.membership = membership.clone();
                self.flushed = Some(SnapshotMeta {
                    last_log_id: applied,
                    last_membership: membership,
                });
                self.log.note_flush(self.applied);
                metrics::counter!("meridian_raft_snapshots_installed_total").increment(1);
                Ok(())
            }
            // The state may be half replaced, and only a restart can finish the installation from
            // the file.
            Err(error) => {
                let group = &self.group;
                let reason = format!("a snapshot of {group} could not be installed: {error}");
                self.storage.inner.write_failed(&error, &reason);
                Err(error)
            }
        }
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<Types, SnapshotData>>, io::Error> {
        // A group that has applied no entry has no snapshot to send.
        let flushed = self.flushed.clone();
        let flushed = flushed.filter(|meta| meta.last_log_id.is_some());
        Ok(flushed.map(|meta| Snapshot {
            meta,
            snapshot: SnapshotData::Own,
        }))
    }
}

/// The last applied entry of `group` and its members, as stored with its state.
pub(crate) fn read_applied(
    storage: &Storage,
    group: &str,
) -> io::Result<(Option<Id>, StoredMembershipOf<Types>)> {
    let Some(bytes) = storage.applied(group)? else {
        return Ok((None, StoredMembership::default()));
    };
    codec::applied_from_disk(&v1::Applied::decode(&bytes[..]).map_err(io::Error::other)?)
}

/// Makes the state durable, so that the log below it can be purged.
pub(crate) struct Flusher {
    storage: Storage,
    group: String,
    meta: SnapshotMetaOf<Types>,
}

/// Flushes the state of `group` as soon as the disk has room. A failed flush ends the process.
pub(super) async fn flush_state(storage: &Storage, group: &str) -> io::Result<()> {
    let (storage, group) = (storage.clone(), group.to_owned());
    let flushed = tokio::task::spawn_blocking(move || {
        let waited = storage.space().wait_until_tables_fit();
        waited.map_err(io::Error::other)?;
        storage.flush_state_of(&group).inspect_err(|error| {
            let reason = format!("the states could not be flushed: {error}");
            storage.inner.write_failed(error, &reason);
        })
    });
    flushed.await.map_err(io::Error::other)?
}

impl RaftSnapshotBuilder<Types> for Flusher {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, SnapshotData>, io::Error> {
        flush_state(&self.storage, &self.group).await?;
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: SnapshotData::Own,
        })
    }
}
