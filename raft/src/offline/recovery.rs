//! Makes a node the only member of its groups, after most of its cluster is lost for good.
//!
//! `stopped node's store ─► **recovery** ─► every group with this node as its only member`. Entries
//! that only the lost nodes had are lost. All entries of this node count from now on, acknowledged
//! or not.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use meridian_proto::NodeId;
use openraft::entry::{EntryPayload, RaftEntry as _};
use openraft::impls::BasicNode;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _};
use openraft::{LogId, Membership, Vote};
use tokio::task::spawn_blocking;

use crate::codec::{ConsensusEntry, Id, ProposedPayload};
use crate::database::cluster_id::ClusterId;
use crate::replica::log_store::LogStore;
use crate::replica::machine::read_applied;
use crate::replica::snapshot;
use crate::replica::tombstone::Tombstone;
use crate::storage::{GroupInit, Storage};
use crate::stored_log::Mark;

/// A group in the store of a stopped node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedGroup {
    /// Its name.
    pub name: String,
    /// The last entry of the log on this node.
    pub last_index: u64,
    /// The last entry that is known to be on a majority.
    pub committed_index: u64,
    /// The voters.
    pub voters: BTreeSet<NodeId>,
    /// The voters and the learners, with their addresses.
    pub members: BTreeMap<NodeId, String>,
}

/// The groups of a store that no node has open.
///
/// # Errors
/// The store cannot be read.
pub async fn stopped_groups(storage: &Storage) -> io::Result<Vec<StoppedGroup>> {
    let mut groups = Vec::new();
    for name in names(storage)? {
        let (last, committed, members) = read(storage, &name).await?;
        groups.push(StoppedGroup {
            name,
            last_index: last.index(),
            committed_index: committed.map_or(0, |id| id.index()),
            voters: members.voter_ids().map(NodeId).collect(),
            members: (members.nodes())
                .map(|(id, node)| (NodeId(*id), node.addr.clone()))
                .collect(),
        });
    }
    Ok(groups)
}

/// The groups of the cluster of which the stopped `node` has no replica, or one that was still
/// catching up.
///
/// # Errors
/// The store cannot be read.
pub async fn lacking_groups(storage: &Storage, NodeId(node): NodeId) -> io::Result<Vec<String>> {
    let mut lacking = Vec::new();
    for name in storage.vacancies()? {
        complete_state(storage, &name).await?;
        let last = LogStore::open(storage, &name)?.last();
        let has_entries = last.is_some() && Tombstone(storage.tombstone(&name)?).is_passed_by(last);
        // A replica has caught up once it has the entry that has added its node.
        if !has_entries || read(storage, &name).await?.2.get_node(&node).is_none() {
            lacking.push(name);
        }
    }
    Ok(lacking)
}

/// Makes `node` the only member of every group, and assigns the data to a new cluster, which
/// replaces the one that the store names. `commands` holds, by group name, the first commands that
/// are applied to the group afterwards. Can be repeated after an interruption.
///
/// # Errors
/// The store cannot be read or written, or has [`lacking_groups`].
pub async fn recover_as_only_member(
    storage: &Storage,
    (NodeId(node), address): (NodeId, &str),
    commands: &BTreeMap<String, Vec<Bytes>>,
) -> io::Result<ClusterId> {
    let lacking = lacking_groups(storage, NodeId(node)).await?;
    if !lacking.is_empty() {
        let lacking = lacking.join(", ");
        return Err(io::Error::other(format!(
            "this node has no replica of {lacking}"
        )));
    }
    // The new cluster id comes first, so that no node of the old cluster can join after an
    // interruption.
    let id = storage.begin_new_cluster().map_err(io::Error::other)?;
    storage
        .set_group_init(GroupInit::Bootstrap)
        .map_err(io::Error::other)?;
    for name in names(storage)? {
        let (last, ..) = read(storage, &name).await?;
        let mut log = LogStore::open(storage, &name)?;
        let vote = log.read_vote().await?;
        let term = vote.map_or(0, |vote| vote.leader_id.term);
        let leader = LeaderId {
            term: term.max(last.committed_leader_id().term) + 1,
            node_id: node,
        };
        let members = BTreeMap::from([(node, BasicNode::new(address))]);
        let membership = Membership::new(vec![BTreeSet::from([node])], members);
        let alone = EntryPayload::Membership(membership.map_err(io::Error::other)?);
        let commands = commands.get(&name).into_iter().flatten();
        let commands = commands.map(|command| ProposedPayload::Command(command.clone()));
        let payloads = std::iter::once(alone).chain(commands.map(EntryPayload::Normal));
        let entries = (last.index() + 1..)
            .zip(payloads)
            .map(|(index, payload)| ConsensusEntry::new(LogId::new(leader, index), payload));
        log.write_offline(
            entries.collect(),
            &Vote {
                leader_id: leader,
                committed: true,
            },
        )
        .await?;
    }
    Ok(id)
}

/// Names of the groups that have a vote in this store.
fn names(storage: &Storage) -> io::Result<Vec<String>> {
    let names = storage.inner.read_logs(|logs| {
        let mut names = Vec::new();
        for name in logs.groups()? {
            names.extend(logs.mark(&name, Mark::Vote)?.map(|_| name));
        }
        io::Result::Ok(names)
    });
    names.map_err(|error| storage.inner.unreadable(error))
}

/// Completes a snapshot that the node was installing when it ended. The group continues behind the
/// last entry of its state, so the log before that is deleted if it does not reach so far.
async fn complete_state(storage: &Storage, group: &str) -> io::Result<()> {
    let (of, name) = (storage.clone(), group.to_owned());
    let finished = spawn_blocking(move || snapshot::finish_interrupted(&of, &name)).await;
    finished.map_err(io::Error::other)??;
    let mut log = LogStore::open(storage, group)?;
    let (applied, _) = read_applied(storage, group)?;
    match applied {
        Some(last) if log.last() < applied => log.purge(last).await,
        _ => Ok(()),
    }
}

/// The last entry, the last entry that is known to be committed, and the latest membership in the
/// log.
async fn read(
    storage: &Storage,
    group: &str,
) -> io::Result<(Id, Option<Id>, Membership<u64, BasicNode>)> {
    complete_state(storage, group).await?;
    let mut log = LogStore::open(storage, group)?;
    let (applied, membership) = read_applied(storage, group)?;
    let state = log.get_log_state().await?;
    let committed = log.read_committed().await?.max(applied);
    let mut members = membership.membership().clone();
    let from = applied.map_or(0, |id| id.index() + 1);
    for entry in log.try_get_log_entries(from..).await? {
        if let EntryPayload::Membership(later) = entry.payload {
            members = later;
        }
    }
    let last = state.last_log_id.max(applied).ok_or_else(|| {
        io::Error::other(format!(
            "{group} has no entries on this node, so it cannot be recovered from this node"
        ))
    })?;
    Ok((last, committed, members))
}
