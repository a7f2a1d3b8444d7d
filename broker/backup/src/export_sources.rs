//! Chooses the replica from which a backup reads each shard.
//!
//! `replicas of all nodes ─► **sources** ─► export`. A shard with a leader is read with all its
//! acknowledged changes, or the backup fails. Of a shard without one, the backup takes what is
//! left.

use std::cmp::Reverse;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::shards::{Question as _, Respondent, Shard};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::Storage;
use meridian_shard::META_GROUP;

use crate::progress::{Progress, ShardSources, StoredProgress};
use crate::stream::BackupGaps;

/// How long a replica may take to catch up with its leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the meta group may take to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts to reach that leader.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The sources of one backup.
#[derive(Default)]
pub(crate) struct ExportSources {
    pub(crate) shards: ShardSources,
    /// Without days: the export finds those.
    pub(crate) gaps: BackupGaps,
    /// Whether a chosen replica still copies days.
    pub(crate) lacks_days: bool,
}

/// A replica that has answered.
#[derive(Debug, Clone, Copy)]
struct SourceReplica {
    node: NodeId,
    lacking_days: u64,
    last_index: u64,
}

impl SourceReplica {
    /// The lowest rank is the best. Without a leader, a replica may lag by any number of entries,
    /// which no older backup has.
    fn rank(&self, has_leader: bool) -> impl Ord + use<> {
        let newest = Reverse(self.last_index);
        ((!has_leader).then_some(newest), self.lacking_days, newest)
    }
}

impl ExportSources {
    /// `None` if a shard has a leader, but no replica that has caught up with it answers.
    pub(crate) async fn choose(node: &Node, storage: &Storage) -> Option<Self> {
        let (question, mut sources) = (Progress(storage.clone()), Self::default());
        let shards: Vec<&Shard> = node.shards.iter().collect();
        let found = join_all(shards.iter().map(|shard| source_of(node, shard, &question)));
        let catch_up = || async { node.cluster.meta.catch_up().await.then_some(()).ok_or(()) };
        let meta = runtime::retry_until(runtime::now() + ELECTION_TIMEOUT, RETRY_DELAY, catch_up);
        let (found, meta) = tokio::join!(found, meta);
        if meta.is_err() {
            sources.gaps.leaderless.insert(META_GROUP.to_owned());
        }
        for (shard, (has_leader, replica)) in shards.into_iter().zip(found) {
            let name = shard.name.clone();
            if !has_leader && replica.is_none() {
                sources.gaps.missing.insert(name);
                continue;
            }
            if !has_leader {
                sources.gaps.leaderless.insert(name.clone());
            }
            let replica = replica?;
            sources.lacks_days |= replica.lacking_days > 0;
            match replica.node == node.id {
                true => sources.shards.own.push(name),
                false => sources
                    .shards
                    .others
                    .entry(replica.node)
                    .or_default()
                    .push(name),
            }
        }
        Some(sources)
    }

    pub(crate) fn are_whole(&self) -> bool {
        self.gaps.is_empty() && !self.lacks_days
    }
}

/// Returns whether a shard has a leader, and its best replica.
async fn source_of(
    node: &Node,
    shard: &Shard,
    question: &Progress,
) -> (bool, Option<SourceReplica>) {
    let has_leader = node.shards.catch_up_with(shard, CATCH_UP_TIMEOUT).await || {
        let nothing = v1::ReadProgress::default();
        let asked = node
            .shards
            .ask(shard, question, nothing, Respondent::Leader);
        asked.await.is_ok()
    };
    let ask = |id| ask_replica(node, shard, question, id, has_leader);
    let usual = (shard.has_replica().then_some(node.id)).or_else(|| shard.remote.source());
    if let Some(usual) = usual.filter(|_| has_leader)
        && let Some(replica) = ask(usual).await.filter(|of| of.lacking_days == 0)
    {
        return (true, Some(replica));
    }
    // Without a leader, no report says which nodes have replicas.
    let mut members: Vec<NodeId> = node.cluster.meta.lock().nodes().keys().copied().collect();
    members.retain(|id| *id != node.id);
    members.insert(0, node.id);
    let replicas = join_all(members.into_iter().map(ask)).await;
    let replicas = replicas.into_iter().flatten();
    let best = replicas.min_by_key(|of| of.rank(has_leader));
    (has_leader, best)
}

/// `None` if the node `id` has no replica that a backup can use.
async fn ask_replica(
    node: &Node,
    shard: &Shard,
    question: &Progress,
    id: NodeId,
    has_leader: bool,
) -> Option<SourceReplica> {
    let query = v1::ReadProgress {
        shards: vec![shard.name.clone()],
    };
    let stored = StoredProgress(question.0.clone());
    let answer = match (id == node.id, has_leader) {
        (true, true) if !shard.catch_up(CATCH_UP_TIMEOUT).await => return None,
        (true, _) => stored.answer(&node.shards, shard, query).await,
        (false, true) => {
            shard
                .ask_node::<Progress>(id, &query, Respondent::CurrentReplica)
                .await
        }
        (false, false) => {
            shard
                .ask_node::<StoredProgress>(id, &query, Respondent::Replica)
                .await
        }
    };
    let note = |reason: &String| tracing::debug!(shard = shard.name, reason, "Not a source");
    let progress = answer.inspect_err(note).ok()?;
    Some(SourceReplica {
        node: id,
        lacking_days: progress.lacking_days,
        last_index: progress.last_entries.get(&shard.name)?.index,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_count_before_days_only_without_a_leader() {
        let [whole, newer] = [(0, 5), (1, 9)].map(|(lacking_days, last_index)| SourceReplica {
            node: NodeId(1),
            lacking_days,
            last_index,
        });
        assert!(newer.rank(false) < whole.rank(false));
        assert!(whole.rank(true) < newer.rank(true));
    }
}
