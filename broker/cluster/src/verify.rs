//! Compares all copies of a group at one entry of its log, while the group goes on.
//!
//! `API, every so often ─► **verify** ─► each replica's fingerprint`. A replica that differs from
//! most others stops its node, and the node does not start with these data again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::call::CallError;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{Fingerprint, FingerprintOf};
use tokio::sync::watch;

use super::copies::{is_session_shard, light_nodes};
use super::groups::LocalGroups;
use super::requests::{FingerprintsCall, final_refusal, refusal};

/// How long a replica may take to reach the entry, and on request also to read all its data.
pub const FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may read in a regular comparison. It reads with the time that the clients leave.
const REGULAR_READ_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long one question to another node may take.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node may be without a connection. One that has just started is dialled again within
/// a second.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two questions.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The error of a replica that still reads at the time limit.
const STILL_READING: &str = "the replica has not read all its data in time: try again when the \
                             node is less busy, or wait for the regular comparison";

/// The copies of a group at one entry of its log.
#[derive(Debug)]
pub struct ReplicaComparison {
    /// Index of the entry.
    pub index: u64,
    /// The fingerprint of each node, or the reason why there is none.
    pub replicas: BTreeMap<NodeId, Result<Fingerprint, String>>,
}

impl ReplicaComparison {
    /// Whether all were compared, and none differs.
    #[must_use]
    pub fn all_equal(&self) -> bool {
        let mut taken = self.replicas.values();
        let first = taken.next();
        first.is_some_and(|first| first.is_ok() && taken.all(|other| other == first))
    }

    /// Returns the hash that more than half of the replicas have, if there is one.
    fn majority(&self) -> Option<&str> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for taken in self.replicas.values().flatten() {
            *counts.entry(&taken.hash).or_default() += 1;
        }
        let found = counts
            .into_iter()
            .find(|(_, count)| 2 * count > self.replicas.len());
        found.map(|(hash, _)| hash)
    }

    /// Returns the replicas that differ from the majority, each with the hash of the majority.
    fn diverged(&self) -> Vec<(NodeId, &str)> {
        let Some(majority) = self.majority() else {
            return Vec::new();
        };
        let differs = |(node, taken): (&NodeId, &Result<Fingerprint, String>)| match taken {
            Ok(taken) if taken.hash != majority => Some((*node, majority)),
            _ => None,
        };
        self.replicas.iter().filter_map(differs).collect()
    }
}

/// Compares all copies of a group, and tells the nodes that differ from the majority to stop.
///
/// # Errors
/// The reason why there is nothing to compare.
pub async fn compare_replicas(
    groups: &LocalGroups,
    group: &str,
) -> Result<ReplicaComparison, String> {
    compare_within(groups, group, FINGERPRINT_TIMEOUT).await
}

#[runtime::boxed_future]
async fn compare_within(
    groups: &LocalGroups,
    group: &str,
    read_timeout: Duration,
) -> Result<ReplicaComparison, String> {
    let status = groups.status(group).ok_or("unknown group")?;
    let index = match status.leader {
        Some(leader) if leader == groups.id => take_fingerprints(groups, group).await?,
        Some(leader) => {
            let call = FingerprintsCall(group.to_owned());
            let taken = groups.peers.call(leader, call, ANSWER_TIMEOUT).await;
            taken.map_err(|error| error.to_string())?
        }
        None => return Err("the group has no leader at the moment: try again".to_owned()),
    };
    // The replica of a light node that does not vote is about to come or to go.
    let light = light_nodes(&groups.meta.lock());
    let stays = |node: &&NodeId| is_session_shard(group) || !light.contains(*node);
    let members = status
        .voters
        .keys()
        .chain(status.learners.keys().filter(stays));
    let taken = members.map(|node| async move {
        let taken = fingerprint_of(groups, *node, (group, index), read_timeout).await;
        (*node, taken)
    });
    let replicas = join_all(taken).await.into_iter().collect();
    let comparison = ReplicaComparison { index, replicas };
    let result = match (comparison.all_equal(), comparison.diverged().is_empty()) {
        (true, _) => "equal",
        (_, false) => "differs",
        (_, true) => "incomplete",
    };
    metrics::counter!("meridian_replicas_verified_total", "result" => result).increment(1);
    for (node, hash) in comparison.diverged() {
        tracing::error!(
            group,
            index,
            node = node.0,
            "A replica differs from the majority: stopping its node"
        );
        let diverged = v1::Diverged {
            group: group.to_owned(),
            index,
            hash: hash.to_owned(),
        };
        if node == groups.id {
            stop_if_diverged(groups, &diverged);
        } else if let Err(error) = groups.peers.call(node, diverged, ANSWER_TIMEOUT).await {
            // The replica is compared again the next time.
            tracing::warn!(group, node = node.0, %error, "Could not notify the node that its replica diverged; retrying at the next comparison");
        }
    }
    Ok(comparison)
}

/// Has all replicas of a group take their fingerprints, as its leader. Returns the index of the
/// entry at which they do.
pub(super) async fn take_fingerprints(groups: &LocalGroups, group: &str) -> Result<u64, String> {
    let taken = match groups.shards.named(group) {
        Some(shard) => shard.group.take_fingerprints().await,
        None => groups.meta.group().take_fingerprints().await,
    };
    taken.map_err(|error| error.to_string())
}

/// This node's own fingerprint.
pub(super) fn fingerprint(groups: &LocalGroups, group: &str, index: u64) -> FingerprintOf {
    match groups.shards.named(group) {
        Some(shard) => shard.group.fingerprint(index),
        None => groups.meta.group().fingerprint(index),
    }
}

/// Stops this node if its fingerprint is not that of most replicas: its data are then not to be
/// trusted.
pub(super) fn stop_if_diverged(groups: &LocalGroups, diverged: &v1::Diverged) {
    let v1::Diverged { group, index, hash } = diverged;
    if let FingerprintOf::Taken(own) = fingerprint(groups, group, *index)
        && own.hash != *hash
        && let Some(storage) = groups.backend.storage()
    {
        storage.mark_diverged(&format!(
            "its replica of {group} differs from the majority at entry {index} (hash {} instead of {hash})",
            own.hash
        ));
    }
}

async fn fingerprint_of(
    groups: &LocalGroups,
    node: NodeId,
    (group, index): (&str, u64),
    read_timeout: Duration,
) -> Result<Fingerprint, String> {
    let started = Instant::now();
    // When the replica has last said that it reads.
    let mut heard = started;
    let mut last = "the replica has not reached that entry".to_owned();
    while started.elapsed() < read_timeout && heard.elapsed() < FINGERPRINT_TIMEOUT {
        let at = v1::FingerprintAt {
            group: group.to_owned(),
            index,
        };
        let answer = if node == groups.id {
            answer_fingerprint(groups, &at).map_err(CallError::Refused)
        } else {
            groups.peers.call(node, at, ANSWER_TIMEOUT).await
        };
        match answer {
            Ok(taken) if !taken.hash.is_empty() => {
                return Ok(Fingerprint {
                    hash: taken.hash,
                    keys: taken.keys,
                    events: taken.events,
                });
            }
            Err(CallError::Refused(refusal)) if refusal.r#final => return Err(refusal.reason),
            Err(CallError::Refused(refusal)) => last = refusal.reason,
            Ok(_) => {
                heard = Instant::now();
                last = STILL_READING.to_owned();
            }
            Err(error) => {
                last = format!("the node does not answer: {error}");
                if heard.elapsed() > RECONNECT_TIMEOUT && !is_connected_to(groups, node) {
                    return Err(last);
                }
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(last)
}

/// Returns this node's fingerprint, as the answer to another node.
pub(super) fn answer_fingerprint(
    groups: &LocalGroups,
    at: &v1::FingerprintAt,
) -> Result<v1::Fingerprint, v1::Refusal> {
    let shard = groups.shards.named(&at.group);
    if shard.is_some_and(|shard| shard.group.is_vacant()) {
        return Err(final_refusal("the node has no replica at the moment"));
    }
    match fingerprint(groups, &at.group, at.index) {
        FingerprintOf::Unknown => Err(refusal("the replica has not reached that entry")),
        FingerprintOf::Pending => Ok(v1::Fingerprint::default()),
        FingerprintOf::Failed(reason) => Err(final_refusal(reason)),
        FingerprintOf::Taken(taken) => Ok(v1::Fingerprint {
            hash: taken.hash,
            keys: taken.keys,
            events: taken.events,
        }),
    }
}

fn is_connected_to(groups: &LocalGroups, node: NodeId) -> bool {
    let peers = groups.transport.peers();
    let peer = peers.iter().find(|peer| peer.node == node);
    peer.is_some_and(|peer| peer.connected)
}

/// Compares the copies of the groups that this node leads, at the interval `every`.
pub async fn run(groups: Arc<LocalGroups>, every: Duration, mut stop: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(every) => {}
            _ = stop.changed() => return,
        }
        for group in groups.names() {
            let leads = groups
                .status(&group)
                .is_some_and(|status| status.leader == Some(groups.id));
            if !leads {
                continue;
            }
            match compare_within(&groups, &group, REGULAR_READ_TIMEOUT).await {
                Ok(comparison) if comparison.all_equal() => {
                    tracing::info!(group, index = comparison.index, "All replicas are equal");
                }
                Ok(comparison) => {
                    tracing::warn!(
                        group,
                        ?comparison,
                        "Replicas differ, or could not be compared"
                    );
                }
                Err(reason) => tracing::warn!(group, reason, "Could not compare the replicas"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn comparison(hashes: &[Option<&str>]) -> ReplicaComparison {
        let replica = |hash: &Option<&str>| match hash {
            Some(hash) => Ok(Fingerprint {
                hash: (*hash).to_owned(),
                keys: 1,
                events: 1,
            }),
            None => Err("down".to_owned()),
        };
        ReplicaComparison {
            index: 7,
            replicas: (1..).map(NodeId).zip(hashes.iter().map(replica)).collect(),
        }
    }

    #[test]
    fn only_a_replica_that_differs_from_most_is_told_to_stop() {
        let equal = comparison(&[Some("a"), Some("a"), Some("a")]);
        assert!(equal.all_equal() && equal.diverged().is_empty());
        let one = comparison(&[Some("a"), Some("b"), Some("a")]);
        assert!(!one.all_equal());
        assert_eq!(one.diverged(), [(NodeId(2), "a")]);
        // Without a majority, no copy is known to be right.
        for undecided in [
            &[Some("a"), Some("b")][..],
            &[Some("a"), Some("b"), Some("c")],
            &[Some("a"), Some("b"), None],
            &[Some("a"), Some("a"), Some("b"), None],
        ] {
            let undecided = comparison(undecided);
            assert!(!undecided.all_equal() && undecided.diverged().is_empty());
        }
        assert!(!comparison(&[Some("a"), None, Some("a")]).all_equal());
        assert!(comparison(&[Some("a")]).all_equal());
    }
}
