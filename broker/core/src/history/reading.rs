//! Reads the history on a thread that may block, with all that this node had applied at the call.
//!
//! `own rows, remote rows ─► **reading** ─► API, repairs, closings`.

use std::sync::Arc;

use meridian_base::runtime;
use meridian_shard::Rows;
use meridian_shard::history::{ArchivedRows, HistoryReader, ShardRows};

use super::own_rows::{AskRows, SharedChunks, stored};
use super::remote_rows::{self, ReadPurpose, RemoteHistory};
use crate::router::ShardIndex;
use crate::shards::{Shards, StateSource};

/// Why the history cannot be read now. No text names a shard, because tenants read them.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("this node is replacing a shard: try again, or ask another node")]
    Replacing,
    #[error("the positions of that time are in the archive, which this node cannot read: {0}")]
    Archive(String),
    #[error("a part of the history is on other nodes, which have not answered: try again")]
    Unanswered,
    #[error("this node cannot start a thread to read the history ({0}): ask another node")]
    Thread(#[source] std::io::Error),
}

/// The shards of one read.
struct HistoryParts {
    shards: Arc<Shards>,
    /// Each shard, with its place among the remote ones if this node has no replica of it.
    places: Vec<(ShardIndex, Option<usize>)>,
    chunks: SharedChunks,
}

impl HistoryParts {
    fn read<T>(
        &self,
        remote: Option<&RemoteHistory>,
        read: impl FnOnce(&HistoryReader<'_>) -> T,
    ) -> Result<T, HistoryError> {
        let shards = self.places.iter().map(|(index, _)| self.shards.get(*index));
        let states: Vec<_> = (shards.clone())
            .map(|shard| StateSource(&shard.reader))
            .collect();
        let mut sources: Vec<Box<dyn Rows + '_>> = Vec::new();
        for ((_, place), state) in self.places.iter().zip(&states) {
            match remote.zip(*place) {
                Some((remote, at)) => sources.push(Box::new(remote.rows(at))),
                None => sources.push(Box::new(ArchivedRows::new(state, &*self.chunks))),
            }
        }
        let rows = shards.zip(&sources).map(|(shard, rows)| ShardRows {
            name: &shard.name,
            rows: &**rows,
        });
        let history = HistoryReader(rows.collect());
        let result = read(&history);
        match history.take_failure() {
            None => Ok(result),
            Some(_) if remote.is_some_and(RemoteHistory::has_silent_shard) => {
                Err(HistoryError::Unanswered)
            }
            Some(reason) => Err(HistoryError::Archive(reason)),
        }
    }
}

/// Calls `read` with the history of all shards. Another node is asked only for rows that it reads.
pub(super) async fn read_all<T: Send + 'static>(
    shards: &Arc<Shards>,
    left_out: &[ShardIndex],
    (question, purpose): (&AskRows, ReadPurpose),
    read: impl FnOnce(&HistoryReader<'_>) -> T + Send + 'static,
) -> Result<T, HistoryError> {
    let begun = runtime::now();
    let (mut places, mut replicas, mut remote) = (Vec::new(), Vec::new(), Vec::new());
    for shard in shards
        .iter()
        .filter(|shard| !left_out.contains(&shard.index))
    {
        let replica = shard.watch_replica();
        if shard.has_replica() {
            stored(shard, begun).await.ok_or(HistoryError::Replacing)?;
            places.push((shard.index, None));
            replicas.push(replica);
        } else {
            places.push((shard.index, Some(remote.len())));
            remote.push(shard);
        }
    }
    let parts = HistoryParts {
        shards: Arc::clone(shards),
        places,
        chunks: question.chunks(),
    };
    let result = if remote.is_empty() {
        runtime::blocking(move || parts.read(None, read)).await
    } else {
        let read = move |remote: &RemoteHistory| parts.read(Some(remote), read);
        let result = remote_rows::read((&**shards, &remote[..]), (question, purpose), read);
        result.await.map_err(HistoryError::Thread)?
    };
    // The rows of a replica that has gone meanwhile may have been deleted before they were read.
    match (replicas.iter()).all(|replica| matches!(replica.has_changed(), Ok(false))) {
        true => result,
        false => Err(HistoryError::Replacing),
    }
}
