//! How far the shards have come, on this node and on the nodes that store the other shards.
//!
//! `replicas ─► **progress** ─► export, copy of the log`.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{Storage, last_applied};

/// Why the nodes that store other shards do not serve this node.
#[derive(Debug, thiserror::Error)]
pub enum ShardSourceError {
    #[error("a shard was removed meanwhile")]
    ShardRemoved,
    /// The node has refused the question, or cannot be reached.
    #[error("{reason}")]
    Unanswered { reason: String },
    #[error("not all nodes have begun within {window:?}")]
    Late { window: Duration },
}

/// This node no longer stores the shard of this name.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the replica of {0} has left the node")]
pub(crate) struct ReplicaLeft(String);

/// The shards of a cluster, by the place from which this node reads them.
#[derive(Default)]
pub(crate) struct ShardSources {
    /// The shards with a replica here.
    pub(crate) own: Vec<String>,
    pub(crate) others: BTreeMap<NodeId, Vec<String>>,
}

impl ShardSources {
    /// Leaves out the shards of which this node knows no replica.
    pub(crate) fn of(shards: &Shards) -> Self {
        let mut sources = ShardSources::default();
        for shard in shards.iter() {
            let names = match shard.remote.source() {
                _ if shard.has_replica() => &mut sources.own,
                Some(source) => sources.others.entry(source).or_default(),
                None => continue,
            };
            names.push(shard.name.clone());
        }
        sources
    }

    /// The progress that the other nodes report. A node without an answer is left out.
    pub(crate) async fn progress_of_others(&self, shards: &Shards) -> Vec<v1::ShardsProgress> {
        let asked = self.others.iter().map(|(node, names)| async move {
            let query = v1::ReadProgress {
                shards: names.clone(),
            };
            let answer = ask::<Progress>(shards, *node, names, &query).await;
            answer.inspect_err(|error| tracing::debug!(%error, "Could not ask for the progress"))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Asks `node` about the shards `names`. After a failure, their other sources are preferred.
pub(crate) async fn ask<Q: Question>(
    shards: &Shards,
    node: NodeId,
    names: &[String],
    query: &Q::Query,
) -> Result<Q::Answer, ShardSourceError> {
    let asked = || names.iter().filter_map(|name| shards.named(name));
    let first = asked().next().ok_or(ShardSourceError::ShardRemoved)?;
    let answer = first.ask_node::<Q>(node, query, Respondent::Replica).await;
    answer.map_err(|reason| {
        asked().for_each(|shard| shard.remote.avoid(node));
        ShardSourceError::Unanswered { reason }
    })
}

/// The devices and the newest fences in the replicas of `names`, without their last entries.
pub(crate) fn contents(
    shards: &Shards,
    names: &[String],
) -> Result<v1::ShardsProgress, ReplicaLeft> {
    let mut progress = v1::ShardsProgress::default();
    for name in names {
        let state = shards.named(name).and_then(Shard::replica);
        let state = state.ok_or_else(|| ReplicaLeft(name.clone()))?;
        progress.devices += state.positions().len() as u64;
        progress.fences_revision = state.fences().revision.max(progress.fences_revision);
    }
    Ok(progress)
}

/// `names` without the `leaderless` shards whose replica is aside, and so has no [`contents`].
pub(crate) fn in_use(shards: &Shards, names: &[String], leaderless: &[String]) -> Vec<String> {
    let is_used = |name: &&String| {
        !leaderless.contains(name) || shards.named(name).is_some_and(Shard::has_replica)
    };
    names.iter().filter(is_used).cloned().collect()
}

/// Asks a node how far its replicas have come.
pub(crate) struct Progress(pub(crate) Storage);

impl Question for Progress {
    const NAME: &'static str = "backup-progress";
    type Query = v1::ReadProgress;
    type Answer = v1::ShardsProgress;

    async fn answer(
        &self,
        shards: &Shards,
        shard: &Shard,
        query: v1::ReadProgress,
    ) -> Result<v1::ShardsProgress, String> {
        let stored = StoredProgress(self.0.clone());
        let stored = stored.answer(shards, shard, query.clone()).await?;
        Ok(v1::ShardsProgress {
            last_entries: stored.last_entries,
            lacking_days: stored.lacking_days,
            ..contents(shards, &query.shards).map_err(|error| error.to_string())?
        })
    }
}

/// The same for any replica in its store, however old: it may be the last one of its shard.
pub(crate) struct StoredProgress(pub(crate) Storage);

impl Question for StoredProgress {
    const NAME: &'static str = "backup-stored-progress";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
    const INCLUDES_ASIDE: bool = true;
    type Query = v1::ReadProgress;
    type Answer = v1::ShardsProgress;

    async fn answer(
        &self,
        _shards: &Shards,
        _shard: &Shard,
        query: v1::ReadProgress,
    ) -> Result<v1::ShardsProgress, String> {
        let (storage, names) = (self.0.clone(), query.shards);
        runtime::blocking(move || {
            let last_entries = last_applied(&storage, &names).map_err(|error| error.to_string())?;
            let lacking = |name: &String| storage.reader(name).lacking_sections().len() as u64;
            Ok(v1::ShardsProgress {
                last_entries: last_entries.ok_or("a replica has no complete state")?,
                lacking_days: names.iter().map(lacking).sum(),
                ..Default::default()
            })
        })
        .await
    }
}
