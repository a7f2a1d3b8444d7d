//! Changes of the fences that are calculated before a state is locked, and written after it.
//!
//! `log entry ─► **prepare** ─► state ─► **write** ─► store`. Connections wait while the state is
//! locked, and all fences together may have many megabytes. So the state only exchanges a pointer.

use std::sync::Arc;

use meridian_proto::v1;
use prost::Message as _;

use crate::fence_journal::{self, FenceJournal};
use crate::fence_versions::{FenceUndo, FenceVersions};
use crate::fences::FenceStore;
use crate::keys;
use crate::log::command::Body;
use crate::log::{self};
use crate::recent_fences::RecentFences;
use crate::store::Writes;

/// A command that changes the fences of a shard.
#[derive(Debug)]
pub enum FenceCommand {
    /// Each shard has a copy of the change.
    Put(log::PutFences),
    /// The shards of a node share the change.
    Attached(log::AttachedFences),
}

impl From<log::PutFences> for FenceCommand {
    fn from(put: log::PutFences) -> Self {
        FenceCommand::Put(put)
    }
}

/// Takes the change of the fences out of an entry that has no other command. A change of many
/// fences always has an entry of its own.
pub fn take_only_fences(entry: &mut log::Entry) -> Option<FenceCommand> {
    let [
        log::Command {
            body,
            connection: None,
        },
    ] = &mut entry.commands[..]
    else {
        return None;
    };
    match body.as_mut()? {
        Body::PutFences(put) => Some(FenceCommand::Put(std::mem::take(put))),
        Body::AttachedFences(attached) => Some(FenceCommand::Attached(std::mem::take(attached))),
        _ => None,
    }
}

/// A change of the fences that a state can make at once. Keeps what the state no longer needs, so
/// that the state does not free it either.
#[derive(Debug)]
pub struct PreparedFences {
    /// Without its fences if the change is attached.
    pub(crate) put: Arc<log::PutFences>,
    attached: Option<log::AttachedFences>,
    before: FenceStore,
    /// `None` if the change has no effect, and after it was made.
    after: Option<FenceStore>,
    /// The fences that it deletes, by id.
    pub(crate) gone: Arc<[v1::FenceRef]>,
    is_journaled: bool,
    /// The journal that the change makes superfluous.
    replaced: FenceJournal,
    is_made: bool,
    /// Former changes that the state has forgotten.
    pub(crate) forgotten: Vec<Arc<log::PutFences>>,
    /// For the meta group: the way back from this change, until the state has it.
    undo: Option<FenceUndo>,
    /// The ways back that are to be written, and to be deleted.
    undos: (Option<Arc<FenceUndo>>, Vec<Arc<FenceUndo>>),
}

impl PreparedFences {
    /// Calculates a change of `before`, the fences that the state has until it makes the change.
    #[must_use]
    pub fn new(before: FenceStore, command: impl Into<FenceCommand>) -> Self {
        let (outcome, put, attached) = match command.into() {
            FenceCommand::Put(put) => (before.after(&put), put, None),
            FenceCommand::Attached(attached) => {
                let outcome = before.after_attached(&attached);
                let header = outcome.as_ref().map(|outcome| outcome.header.clone());
                (outcome, header.unwrap_or_default(), Some(attached))
            }
        };
        let (after, gone) = outcome.map(|outcome| (outcome.after, outcome.gone)).unzip();
        PreparedFences {
            gone: gone.unwrap_or_default(),
            put: Arc::new(put),
            attached,
            before,
            after,
            is_journaled: false,
            replaced: FenceJournal::default(),
            is_made: false,
            forgotten: Vec::new(),
            undo: None,
            undos: (None, Vec::new()),
        }
    }

    /// Calculates a change of the meta group, which makes the next revision. Without effect if the
    /// change names another revision.
    #[must_use]
    pub fn next_revision(before: FenceStore, mut put: log::PutFences) -> Self {
        let next = before.revision + 1;
        if put.revision != 0 && put.revision != next {
            return PreparedFences::new(before, put);
        }
        put.revision = next;
        for record in &mut put.upserts {
            record.rev = next;
        }
        let mut prepared = PreparedFences::new(before, put);
        if let Some(after) = &prepared.after {
            after.keep_for_shards();
            let put = prepared.put.upserts.iter().map(|record| record.id.as_str());
            let gone = prepared.gone.iter().map(|fence| fence.id.as_str());
            prepared.undo = Some(FenceUndo::between(
                (&prepared.before, after),
                put.chain(gone),
            ));
        }
        prepared
    }

    /// Makes the change. Returns false if it has no effect.
    pub(crate) fn make(&mut self, fences: &mut FenceStore) -> bool {
        assert!(
            self.before.is_same(fences),
            "the fences have changed since this change was prepared"
        );
        let Some(after) = self.after.take() else {
            return false;
        };
        *fences = after;
        self.is_made = true;
        true
    }

    /// Adds the change, which a shard has made, to the shard's journal if it belongs there.
    pub(crate) fn add_to(&mut self, journal: &mut FenceJournal) {
        let keeps_journal = !journal.is_empty() && !self.put.replace_all;
        self.is_journaled = self.attached.is_some() || keeps_journal;
        if self.is_journaled && journal.is_empty() {
            *journal = FenceJournal::behind(&self.before);
        }
        if self.put.replace_all {
            self.replaced = std::mem::take(journal);
        }
        if self.is_journaled {
            journal.add(
                &self.put,
                self.attached.as_ref().map(|attached| attached.change.len()),
            );
        }
    }

    /// Adds the change, which the meta group has made at this time, to its former versions.
    pub(crate) fn add_to_versions(&mut self, versions: &mut FenceVersions, at_ms: i64) {
        if let Some(undo) = self.undo.take() {
            let undo = Arc::new(FenceUndo { at_ms, ..undo });
            self.undos = (Some(Arc::clone(&undo)), versions.add(undo));
        }
    }

    /// Adds the change, by which a shard has got `after` at this time, to its recent ones.
    pub(crate) fn add_to_recent(
        &mut self,
        recent: &mut RecentFences,
        after: &FenceStore,
        at_ms: i64,
    ) {
        let attached = self.attached.iter().flat_map(|_| after.records());
        let put = self
            .put
            .upserts
            .iter()
            .chain(attached)
            .map(|record| record.id.as_str());
        let gone = self.gone.iter().map(|fence| fence.id.as_str());
        let undo = FenceUndo::between((&self.before, after), put.chain(gone));
        self.undos = recent.add(FenceUndo { at_ms, ..undo }, &self.before);
    }

    /// Writes the change if the state has made it.
    pub fn write(&self, writes: &mut dyn Writes) {
        if !self.is_made {
            return;
        }
        self.undos.0.iter().for_each(|undo| undo.write(writes));
        self.undos.1.iter().for_each(|undo| undo.delete(writes));
        self.replaced.delete(writes);
        if self.is_journaled {
            return fence_journal::write(&self.put, self.attached.as_ref(), writes);
        }
        for fence in self.gone.iter() {
            writes.delete(&keys::named(keys::FENCE, &fence.id));
        }
        for record in &self.put.upserts {
            let key = keys::named(keys::FENCE, &record.id);
            writes.put(&key, &record.encode_to_vec());
        }
    }
}
