//! Applies the entries of a plan to a data directory that is being restored.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use meridian_core::shards::{MetaMachine, StateSource, Store, decode_entry};
use meridian_proto::raft::v1;
use meridian_raft::{Committed, LogReplay, Restoration, StateMachine, StateReader, StateWrites};
use meridian_shard::{FenceCatalog, META_GROUP, MemoryStore, ShardState};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::history::History;
use super::object::{DamagedLogEntry, id_of};
use super::plan::{Plan, READ_AHEAD};
use crate::archive::Archive;
use crate::archive_error::{ArchiveDamage, ArchiveError};

/// Maximum of entries whose changes are written together.
const BATCH_MAX: usize = 256;

/// Why the copy of the log could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum LogReplayError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Damaged(#[from] ArchiveDamage),
    #[error(transparent)]
    Entry(#[from] DamagedLogEntry),
    #[error("the copy of the log is of a newer release: {reason}")]
    NewerRelease { reason: String },
    #[error("the copy of the log has changed meanwhile: try again")]
    Changed,
    #[error("{group}: {source}")]
    Store { group: String, source: io::Error },
}

impl LogReplayError {
    fn in_group(group: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Store {
            group: group.to_owned(),
            source,
        }
    }
}

/// Applies the entries of `plan`. Blocks, so it must not be called from async code.
///
/// # Errors
/// The storage or the data directory fails, or the entries are of a newer release.
pub fn replay(
    runtime: &Handle,
    archive: &Archive,
    plan: &Plan,
    restoration: &Restoration,
) -> Result<(), LogReplayError> {
    let raised = restoration.storage().versions().raise(plan.data_version);
    raised.map_err(|reason| LogReplayError::NewerRelease { reason })?;
    let catalog = FenceCatalog::default();
    let mut groups = BTreeMap::new();
    for (name, history) in &plan.histories {
        if let Some(end) = plan.ends.get(name) {
            let replay = begin(restoration, name, &catalog);
            let group = ReplayedGroup {
                replay: replay.map_err(LogReplayError::in_group(name))?,
                history,
                next: history.first,
                end: *end,
                early: BTreeMap::new(),
            };
            groups.insert(name.as_str(), group);
        }
    }
    let reads = plan.objects.iter().map(|object| archive.read_log(object));
    let mut reads = stream::iter(reads).buffered(READ_AHEAD);
    while groups.values().any(|group| group.next <= group.end) {
        let read = runtime.block_on(reads.next());
        let read = read.ok_or(LogReplayError::Changed)?;
        for (name, entries) in read??.into_parts()? {
            if let Some(group) = groups.get_mut(name.as_str()) {
                let applied = group.add(entries);
                applied.map_err(LogReplayError::in_group(&name))?;
            }
        }
    }
    for (name, group) in groups {
        let finished = group.replay.finish();
        finished.map_err(LogReplayError::in_group(name))?;
    }
    Ok(())
}

fn begin<'a>(
    restoration: &'a Restoration,
    group: &str,
    catalog: &FenceCatalog,
) -> io::Result<LogReplay<'a>> {
    let catalog = catalog.clone();
    if group == META_GROUP {
        let machine = MetaMachine::new(Arc::default(), catalog, watch::Sender::new(0));
        return restoration.replay(group, machine);
    }
    let state = ShardState::restore(group, catalog.clone(), &MemoryStore::default());
    restoration.replay(group, OfflineShard { state, catalog })
}

/// A group that gets entries.
struct ReplayedGroup<'a> {
    replay: LogReplay<'a>,
    history: &'a History,
    next: u64,
    /// The last entry to apply.
    end: u64,
    /// Entries that have come before their turn, by their indexes.
    early: BTreeMap<u64, v1::Entry>,
}

impl ReplayedGroup<'_> {
    fn add(&mut self, entries: Vec<v1::Entry>) -> io::Result<()> {
        for entry in entries {
            let id = id_of(&entry);
            if (self.next..=self.end).contains(&id.index) && self.history.has(id) {
                self.early.insert(id.index, entry);
            }
        }
        loop {
            let due = (self.next..).take(BATCH_MAX);
            let batch: Vec<v1::Entry> = due.map_while(|index| self.early.remove(&index)).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.next += batch.len() as u64;
            self.replay.apply(batch)?;
        }
    }
}

/// The state machine of a shard without clients, for which the effects would be.
struct OfflineShard {
    state: ShardState,
    catalog: FenceCatalog,
}

impl StateMachine for OfflineShard {
    type Reply = ();

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<()> {
        for committed in entries {
            match decode_entry(committed) {
                Ok(entry) => drop(self.state.apply(entry, &mut Store(writes), &mut Vec::new())),
                // The replicas have skipped it, too.
                Err(error) => {
                    tracing::error!(index = committed.index, %error, "Could not decode a log entry");
                }
            }
        }
        vec![(); entries.len()]
    }

    fn restore(&mut self, reader: &StateReader) {
        let shard = self.state.shard().to_owned();
        self.state = ShardState::restore(&shard, self.catalog.clone(), &StateSource(reader));
    }
}
