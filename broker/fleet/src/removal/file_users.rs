//! Ends the sessions of the users that have left the users files of all nodes.
//!
//! Each node lists the names of its file in its data directory. A name leaves that list only when
//! its removal is complete, so a crash, or a change while the node is stopped, hides no removal. A
//! node that finds the name in the file of another node leaves the removal to that node.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_auth::Users;
use meridian_base::runtime;
use meridian_core::router::topic;
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_files::{access, durable};
use meridian_node::accounts::newest_revision;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::long_work;

use super::accounts::is_upgraded;
use super::error::RemovalError;
use super::records::RemovedOwner;
use super::scrub_plan;
use super::sessions::{RemovalPass, SessionEnds};

const LIST_FILE: &str = "file-users.json";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A file must be unchanged for so long, because a program may write it in several steps.
const SETTLING_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// Names in one question.
const NAMES_MAX: usize = 10_000;

/// Those of some users that the file of a node has.
pub(super) struct UsersInFile(pub(super) Weak<Node>);

impl Question for UsersInFile {
    const NAME: &'static str = "file_users";
    type Query = v1::FileUsers;
    type Answer = v1::FileUsers;

    async fn answer(
        &self,
        _: &Shards,
        _: &Shard,
        mut users: Self::Query,
    ) -> Result<Self::Answer, String> {
        let node = self.0.upgrade().ok_or("the node is stopping")?;
        users.names.retain(|name| node.broker.auth.is_in_file(name));
        Ok(users)
    }
}

#[derive(Debug, thiserror::Error)]
enum FileUserError {
    #[error("{LIST_FILE} in the data directory: {0}")]
    List(#[from] io::Error),
    #[error("node {node} has not told whether its file has them: {reason}")]
    Unanswered { node: NodeId, reason: String },
    #[error("not all nodes are upgraded")]
    NotUpgraded,
    #[error(transparent)]
    Removal(#[from] RemovalError),
}

/// Follows the users file of this node, until the node stops.
pub(super) async fn follow(node: Arc<Node>) {
    let list = node.cluster.data_dir.join(LIST_FILE);
    while let Some(users) = node.broker.auth.file_users() {
        let result = settle(&node, &list, &users).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "Could not end the sessions of removed file users yet");
        }
        let tried = runtime::now();
        while is_in_force(&node, &users) && (result.is_ok() || runtime::since(tried) < RETRY_DELAY)
        {
            runtime::sleep_interval(POLL_INTERVAL).await;
        }
    }
    // A node without a file proves its users in another way, and they keep their sessions.
    if let Err(error) = std::fs::remove_file(&list)
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, file = %list.display(), "Could not delete the list of users");
    }
}

fn is_in_force(node: &Node, users: &Arc<Users>) -> bool {
    node.broker
        .auth
        .file_users()
        .is_some_and(|present| Arc::ptr_eq(&present, users))
}

/// Completes the removals in this version of the file, unless another version comes first.
async fn settle(node: &Node, list: &Path, users: &Arc<Users>) -> Result<(), FileUserError> {
    let mut gone = long_work(usize::MAX, || add_to_list(list, users))?;
    if gone.is_empty() {
        return Ok(());
    }
    runtime::sleep(SETTLING_DELAY).await;
    if !is_upgraded(node).await {
        return Err(FileUserError::NotUpgraded);
    }
    keep_unknown(node, &mut gone).await?;
    while !gone.is_empty() {
        let ends = SessionEnds::find(node, &RemovedOwner::users(&gone), RemovalPass::Last).await?;
        // Only a name that is still unknown proves that no session is one of a new user.
        let count = gone.len();
        keep_unknown(node, &mut gone).await?;
        if !is_in_force(node, users) {
            return Ok(());
        }
        if gone.len() == count {
            ends.propose().await?;
            scrub_plan::schedule(node)
                .await
                .map_err(RemovalError::from)?;
            tracing::info!(
                count,
                "Ended the sessions of users that have left the users file"
            );
            break;
        }
    }
    Ok(long_work(usize::MAX, || write_list(list, users.names()))?)
}

/// Keeps the names that neither the cluster nor the file of another node has.
async fn keep_unknown(node: &Node, names: &mut HashSet<String>) -> Result<(), FileUserError> {
    newest_revision(node).await.map_err(RemovalError::from)?;
    names.retain(|name| node.broker.auth.cluster().user(name).is_none());
    let mut others = Vec::from_iter(node.cluster.meta.lock().nodes().keys().copied());
    others.retain(|id| *id != node.id);
    // A question needs a shard, and each node has those of the topics without a region.
    let any = topic(UsersInFile::NAME).expect("a word is a topic");
    let shard = node.shards.get(node.shards.map().next_of_topic(&any));
    for other in others {
        let open = Vec::from_iter(names.iter().cloned());
        for part in open.chunks(NAMES_MAX) {
            let query = v1::FileUsers {
                names: part.to_vec(),
            };
            let known = shard
                .ask_node::<UsersInFile>(other, &query, Respondent::Replica)
                .await;
            let known = known.map_err(|reason| FileUserError::Unanswered {
                node: other,
                reason,
            })?;
            for name in known.names {
                names.remove(&name);
            }
        }
    }
    Ok(())
}

/// Adds `users` to the list, and returns the other names in it.
fn add_to_list(list: &Path, users: &Users) -> io::Result<HashSet<String>> {
    let mut others: HashSet<String> = match std::fs::read(list) {
        Ok(json) if !json.is_empty() => serde_json::from_slice(&json)?,
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => HashSet::new(),
    };
    if users.names().filter(|name| !others.remove(*name)).count() > 0 {
        write_list(list, users.names().chain(others.iter().map(String::as_str)))?;
    }
    Ok(others)
}

fn write_list<'a>(list: &Path, names: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let former = access::private(list).create(true).open(list)?;
    durable::replace_with(list, &former, |file| {
        Ok(serde_json::to_writer(file, &Vec::from_iter(names))?)
    })
}
