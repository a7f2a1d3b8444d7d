//! Reads the history on a thread that may block, with all that this node had applied at the call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::history::{ArchivedRows, ChunkSource, HistoryReader, ShardRows};
use meridian_shard::{ShardState, log};

use crate::shards::{Shard, Shards, StateSource};

/// How long the store may take to get what the state has. It needs milliseconds, unless a snapshot
/// replaces it.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// The chunks of the archive, for any thread.
pub type SharedChunks = Arc<dyn ChunkSource + Send + Sync>;

/// Why the history cannot be read now.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("this node is replacing a shard: try again, or ask another node")]
    Replacing,
    #[error("the positions of that time are in the archive, which this node cannot read: {0}")]
    Archive(String),
}

/// The archive of a node that has no folder for it.
struct NoArchive;

impl ChunkSource for NoArchive {
    fn chunk(&self, _: &str) -> Result<Arc<log::ArchiveChunk>, String> {
        Err("its configuration lacks the section [backup] of the other nodes".to_owned())
    }
}

/// Waits until the store of a shard has all that its state has. `None` if that takes too long.
async fn stored(shard: &Shard, begun: Instant) -> Option<()> {
    let applied = shard.state.lock().progress();
    while ShardState::progress_in(&StateSource(&shard.reader)) < applied && !shard.is_removed() {
        if runtime::since(begun) >= STORE_TIMEOUT {
            return None;
        }
        runtime::sleep(Duration::from_millis(1)).await;
    }
    Some(())
}

/// Calls `read` with the rows of one shard, without those of its archive. `None` while a snapshot
/// replaces them.
pub async fn read_stored<T: Send + 'static>(
    shard: &Shard,
    read: impl FnOnce(ShardRows<'_>) -> T + Send + 'static,
) -> Option<T> {
    stored(shard, runtime::now()).await?;
    let (name, reader) = (shard.name.clone(), shard.reader.clone());
    let read = move || {
        let (name, rows) = (&name, &StateSource(&reader));
        read(ShardRows { name, rows })
    };
    Some(runtime::blocking(read).await)
}

/// Calls `read` with the history of all shards.
pub(super) async fn read_all<T: Send + 'static>(
    (shards, chunks): (Arc<Shards>, Option<SharedChunks>),
    read: impl FnOnce(&HistoryReader<'_>) -> T + Send + 'static,
) -> Result<T, HistoryError> {
    let begun = runtime::now();
    for shard in shards.iter() {
        stored(shard, begun).await.ok_or(HistoryError::Replacing)?;
    }
    let read = move || {
        let chunks = chunks.unwrap_or_else(|| Arc::new(NoArchive));
        let states = shards
            .iter()
            .map(|shard| (&shard.name, StateSource(&shard.reader)));
        let states: Vec<_> = states.collect();
        let sources = states
            .iter()
            .map(|(name, state)| (name, ArchivedRows::new(state, &*chunks)));
        let sources: Vec<_> = sources.collect();
        let rows = sources.iter().map(|(name, rows)| ShardRows { name, rows });
        let history = HistoryReader(rows.collect());
        let result = read(&history);
        let failure = history.take_failure().map(HistoryError::Archive);
        failure.map_or(Ok(result), Err)
    };
    runtime::blocking(read).await
}
