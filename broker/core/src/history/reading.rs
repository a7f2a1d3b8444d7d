//! Reads the history on a thread that may block, with all that this node had applied at the call.
//!
//! `own rows, remote rows ─► **reading** ─► API, repairs, closings`.

use std::sync::Arc;

use meridian_base::runtime;
use meridian_shard::Rows;
use meridian_shard::history::{ArchivedRows, HistoryReader, ShardRows};

use super::own_rows::{AskRows, SharedChunks, StoredReplica, stored};
use super::present_rows::PresentRows;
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
    /// Each shard, with its replica on this node, and its place among the remote ones if some of
    /// its rows are not here.
    places: Vec<(ShardIndex, Option<StoredReplica>, Option<usize>)>,
    chunks: SharedChunks,
}

impl HistoryParts {
    fn read<T>(
        &self,
        remote: Option<&RemoteHistory>,
        read: impl FnOnce(&HistoryReader<'_>) -> T,
    ) -> Result<T, HistoryError> {
        let shards = self
            .places
            .iter()
            .map(|(index, ..)| self.shards.get(*index));
        let states: Vec<_> = (shards.clone())
            .map(|shard| StateSource(&shard.reader))
            .collect();
        let mut sources: Vec<Box<dyn Rows + '_>> = Vec::new();
        for ((_, replica, place), state) in self.places.iter().zip(&states) {
            let own = ArchivedRows::new(state, &*self.chunks);
            let other = remote.zip(*place).map(|(remote, at)| remote.rows(at));
            match (replica, other) {
                (_, None) => sources.push(Box::new(own)),
                (None, Some(other)) => sources.push(Box::new(other)),
                (Some(StoredReplica { lacking, .. }), Some(other)) => {
                    sources.push(Box::new(PresentRows {
                        own,
                        lacking,
                        other,
                    }));
                }
            }
        }
        let rows = shards.zip(&sources).map(|(shard, rows)| ShardRows {
            name: &shard.name,
            rows: &**rows,
        });
        let history = HistoryReader(rows.collect());
        let result = read(&history);
        let mut replicas = self.places.iter().flat_map(|(_, replica, _)| replica);
        if !replicas.all(StoredReplica::has_stayed) {
            return Err(HistoryError::Replacing);
        }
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
    let (mut places, mut remote) = (Vec::new(), Vec::new());
    for shard in shards
        .iter()
        .filter(|shard| !left_out.contains(&shard.index))
    {
        let replica = match shard.has_replica() {
            true => Some(stored(shard, begun).await.ok_or(HistoryError::Replacing)?),
            false => None,
        };
        let needs_source = replica.as_ref().is_none_or(|own| !own.lacking.is_empty());
        places.push((shard.index, replica, needs_source.then_some(remote.len())));
        remote.extend(needs_source.then_some(shard));
    }
    let parts = HistoryParts {
        shards: Arc::clone(shards),
        places,
        chunks: question.chunks(),
    };
    if remote.is_empty() {
        runtime::blocking(move || parts.read(None, read)).await
    } else {
        let read = move |remote: &RemoteHistory| parts.read(Some(remote), read);
        let result = remote_rows::read((&**shards, &remote[..]), (question, purpose), read);
        result.await.map_err(HistoryError::Thread)?
    }
}
