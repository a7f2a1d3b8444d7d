//! Admits nodes that ask to join the cluster.

use std::time::Duration;

use meridian_base::secret::{Secret, same};
use meridian_core::call::call_address;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{MetaReply, MetaState, log};

use super::groups::LocalGroups;
use super::meta_log::entry_of;
use super::requests::StatusCall;

/// How long the node that asks may take to say that it has no data.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a node cannot be admitted as it has asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Objection {
    /// It does not know the join token.
    Token,
    /// Its number belongs to another node, or did.
    NumberTaken,
}

/// The cluster's entry for `member`, which has the entry `known` now. Operators set two of its
/// marks and its role, not the node itself.
pub(super) fn described(
    member: &log::ClusterNode,
    known: Option<&log::ClusterNode>,
) -> log::ClusterNode {
    log::ClusterNode {
        draining: known.is_some_and(|known| known.draining),
        leaving: known.is_some_and(|known| known.leaving),
        copies: known.unwrap_or(member).copies,
        ..member.clone()
    }
}

/// The change that admits `member`, which may be in the cluster already. `own` is the number of the
/// node that admits it.
fn admission(
    meta: &MetaState,
    own: NodeId,
    member: &log::ClusterNode,
    knows_token: bool,
) -> Result<log::MetaEntry, Objection> {
    let id = NodeId(member.id);
    let known = meta.nodes().get(&id);
    let is_member = known.is_some_and(|known| known.incarnation == member.incarnation);
    if !is_member && !knows_token {
        return Err(Objection::Token);
    }
    if !is_member && (known.is_some() || meta.is_removed(id) || id == own) {
        return Err(Objection::NumberTaken);
    }
    Ok(entry_of(described(member, known)))
}

/// Whether `given` is the join token of the cluster, if it has one.
pub(super) fn knows_token(join_token: Option<&Secret<String>>, given: &str) -> bool {
    join_token.is_none_or(|wanted| same(wanted.expose().as_bytes(), given.as_bytes()))
}

/// Takes a node into the cluster, or returns the reason for the refusal.
pub(crate) async fn admit(
    groups: &LocalGroups,
    join_token: Option<&Secret<String>>,
    member: log::ClusterNode,
    token: &str,
) -> Result<Vec<log::ClusterNode>, v1::Refusal> {
    let refuse = |reason: String, is_final| v1::Refusal {
        reason,
        r#final: is_final,
        ..Default::default()
    };
    let knows_token = knows_token(join_token, token);
    let admitted = groups
        .meta
        .update(|meta| admission(meta, groups.id, &member, knows_token));
    match admitted.await {
        Ok(Ok(MetaReply::Done)) => Ok(groups.meta.lock().nodes().values().cloned().collect()),
        Ok(Ok(_)) => Err(refuse(
            "a node with this number was just removed; trying again".to_owned(),
            false,
        )),
        Ok(Err(Objection::Token)) => {
            let reason = "cluster.join_token of this node differs from that of the cluster";
            Err(refuse(reason.to_owned(), true))
        }
        Ok(Err(Objection::NumberTaken)) => Err(give_number(groups, &member).await),
        Err(error) => Err(refuse(error.to_string(), false)),
    }
}

/// Gives a free number to a node without data whose own is taken. A member at the same address
/// has lost its data, so it is removed.
async fn give_number(groups: &LocalGroups, member: &log::ClusterNode) -> v1::Refusal {
    let status = call_address(
        &groups.transport,
        &member.address,
        StatusCall,
        ANSWER_TIMEOUT,
    )
    .await;
    if !status.is_ok_and(|status| status.id().is_none()) {
        let id = member.id;
        return v1::Refusal {
            reason: format!(
                "the number {id} belongs to a member or former member with other data, so the data of this node \
                 cannot be used in the cluster: start the node with an empty data directory"
            ),
            r#final: true,
            ..Default::default()
        };
    }
    // An earlier member at this address may still be leaving.
    let lost = {
        let meta = groups.meta.lock();
        let mut nodes = meta.nodes().values();
        nodes
            .find(|node| node.address == member.address && !node.leaving)
            .cloned()
    };
    if let Some(lost) = lost {
        tracing::warn!(
            node = lost.id,
            address = lost.address,
            "Node restarted without its data; adding it as a new node"
        );
        let leaves = |member: &mut log::ClusterNode| member.leaving = true;
        if groups
            .meta
            .change_member(NodeId(lost.id), leaves)
            .await
            .is_err()
        {
            let reason = "a member with the same address must be removed first, which needs a majority of the nodes";
            return v1::Refusal {
                reason: reason.to_owned(),
                ..Default::default()
            };
        }
    }
    // Two nodes that ask at the same time get different numbers, unless they have the same one.
    // Then only the first of them is admitted with the new one, too.
    v1::Refusal {
        free_number: groups.meta.lock().highest_number() + member.id,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::{MemoryStore, replacing, still_replaces};

    use super::*;

    const OWN: NodeId = NodeId(1);

    fn node(id: u64, incarnation: u64) -> log::ClusterNode {
        log::ClusterNode {
            id,
            incarnation,
            ..Default::default()
        }
    }

    #[test]
    fn of_two_new_nodes_with_one_number_that_ask_at_the_same_time_only_the_first_gets_it() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let (first, second) = (node(4, 7), node(4, 8));
        // Two members admit them, and know neither.
        let asked = [&first, &second].map(|node| {
            let entry = admission(&meta, OWN, node, true).unwrap();
            replacing(&meta, entry)
        });
        let admitted = asked.map(|mut entry| {
            let is_made = still_replaces(&meta, &mut entry);
            if is_made {
                meta.apply(&entry, &mut store);
            }
            is_made
        });
        assert_eq!(admitted, [true, false]);
        assert_eq!(meta.nodes()[&NodeId(4)], first);
        let again = admission(&meta, OWN, &second, true);
        assert_eq!(again, Err(Objection::NumberTaken));
    }

    #[test]
    fn a_member_stays_drained_when_it_reports_itself_and_needs_no_token() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let drained = log::ClusterNode {
            draining: true,
            ..node(4, 7)
        };
        meta.apply(&entry_of(drained.clone()), &mut store);
        let reported = admission(&meta, OWN, &node(4, 7), false);
        assert_eq!(reported, Ok(entry_of(drained)));
        let unknown = admission(&meta, OWN, &node(5, 9), false);
        assert_eq!(unknown, Err(Objection::Token));
    }
}
