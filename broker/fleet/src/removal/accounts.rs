//! Lets the data of a user or a tenant go with its account.
//!
//! The entry that removes the account also stores a *removal mark*. The request then removes the
//! data. The leader does so once more, also after a crash, and deletes the mark. No will of a
//! marked user is published, and a new user gets the name only after that last pass.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{RemovalMarks, TenantRecord};
use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead};
use meridian_core::agreed::LogVersion;
use meridian_node::accounts::{newest_revision, propose, record};
use meridian_node::node::Node;
use meridian_shard::accounts::{REMOVAL, TENANT, USER};
use meridian_shard::log;
use tokio::sync::MutexGuard;

use super::error::RemovalError;
use super::records::{self, RemovedOwner};
use super::sessions::{RemovalPass, SessionEnds};
use super::{scrub_plan, tenant};

/// A request leaves the rest of a removal to the leader after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Makes a change of the accounts. Returns false if another change came first. `turn` ends before
/// the data of removed accounts go, so that other tenants' changes do not wait for that.
pub async fn change_accounts(
    node: &Node,
    mut change: log::ChangeAccounts,
    turn: MutexGuard<'_, ()>,
) -> Result<bool, RemovalError> {
    let mut marks = node.broker.auth.cluster().removal_marks();
    let (mut removed, mut reused) = (RemovalMarks::new(), RemovalMarks::new());
    for account in &change.changes {
        if is_removal(node, account).await {
            removed.insert(account.key.clone(), change.based_on);
        } else {
            reused.extend(marks.remove_entry(&account.key));
        }
    }
    let freed = Box::pin(remove_data(node, &reused, RemovalPass::Last)).await;
    if !freed.map_err(|error| RemovalError::NameInUse(Box::new(error)))? {
        return Ok(false);
    }
    change.changes.extend(deletions(&reused));
    for (key, revision) in &removed {
        change.changes.push(record(REMOVAL, key, Some(revision)));
    }
    if !propose(node, change).await? {
        return Ok(false);
    }
    drop(turn);
    let first_pass = Box::pin(remove_data(node, &removed, RemovalPass::First));
    if let Ok(Err(error)) = runtime::timeout(REQUEST_TIMEOUT, first_pass).await {
        tracing::info!(%error, "The data of a removed account will be deleted later");
    }
    Ok(true)
}

async fn is_removal(node: &Node, account: &log::AccountChange) -> bool {
    match (&account.json, account.key.strip_prefix(USER)) {
        // The sessions belong to the user of the file, if there is one. A node of release 0.3
        // would give the name to a new user in spite of the mark.
        (None, Some(name)) => !node.broker.auth.is_in_file(name) && is_upgraded(node).await,
        (Some(json), _) if account.key.starts_with(TENANT) => {
            serde_json::from_slice(json).is_ok_and(|tenant: TenantRecord| tenant.removed)
        }
        _ => false,
    }
}

pub(super) async fn is_upgraded(node: &Node) -> bool {
    node.broker
        .tracking
        .log_format
        .may_write(LogVersion::V7)
        .await
}

fn deletions(marks: &RemovalMarks) -> Vec<log::AccountChange> {
    marks
        .keys()
        .map(|key| record(REMOVAL, key, None::<&u64>))
        .collect()
}

/// Those of `marks` that this node still has.
fn remaining(node: &Node, marks: &RemovalMarks) -> RemovalMarks {
    let mut present = node.broker.auth.cluster().removal_marks();
    present.retain(|key, revision| marks.get(key) == Some(revision));
    present
}

/// Removes the data of the marked accounts. Returns false if it must be repeated: a mark is gone,
/// or a node runs release 0.3.
async fn remove_data(
    node: &Node,
    marks: &RemovalMarks,
    pass: RemovalPass,
) -> Result<bool, RemovalError> {
    if marks.is_empty() || !is_upgraded(node).await {
        return Ok(marks.is_empty());
    }
    let names = |kind: &str| -> HashSet<String> {
        marks
            .keys()
            .filter_map(|key| Some(key.strip_prefix(kind)?.to_owned()))
            .collect()
    };
    let users = names(USER);
    if !users.is_empty() {
        let owner = RemovedOwner::users(&users);
        let sessions = SessionEnds::find(node, &owner, pass).await?;
        // Only a mark that outlasts the search proves that no session is one of a new user.
        newest_revision(node).await?;
        if remaining(node, marks) != *marks {
            return Ok(false);
        }
        records::remove(node, &owner).await?;
        sessions.propose().await?;
    }
    for name in names(TENANT) {
        let Some(tenant) = node.broker.auth.cluster().tenant(&name) else {
            return Ok(false);
        };
        SessionEnds::find(node, &RemovedOwner::tenant(&tenant), pass)
            .await?
            .propose()
            .await?;
        Box::pin(tenant::erase(node, &tenant)).await?;
    }
    scrub_plan::schedule(node).await?;
    Ok(true)
}

/// The duty to make the last pass of each removal.
pub(super) struct RemovalCompletion {
    node: Arc<Node>,
    /// The marks at the previous round. The other nodes have had time to learn of these.
    known: RemovalMarks,
}

impl RemovalCompletion {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        RemovalCompletion {
            node: Arc::clone(node),
            known: RemovalMarks::new(),
        }
    }
}

impl Duty for RemovalCompletion {
    const NAME: &'static str = "the data of removed users and tenants";
    const INTERVAL: Duration = Duration::from_secs(5);
    type Error = RemovalError;

    fn has_work(&mut self) -> bool {
        !self.node.broker.auth.cluster().removal_marks().is_empty()
    }

    async fn round(&mut self, _: &Lead) -> Result<(), RemovalError> {
        let node = &*self.node;
        let due = remaining(node, &self.known);
        self.known = node.broker.auth.cluster().removal_marks();
        // A tenant needs all nodes, and must not hold up the users.
        let (users, tenants): (RemovalMarks, _) =
            due.into_iter().partition(|(key, _)| key.starts_with(USER));
        for marks in [users, tenants] {
            if !marks.is_empty() && remove_data(node, &marks, RemovalPass::Last).await? {
                let change = log::ChangeAccounts {
                    based_on: newest_revision(node).await?,
                    changes: deletions(&remaining(node, &marks)),
                    keeps_revision: true,
                };
                // If another change comes first, the marks stay for the next round.
                propose(node, change).await?;
            }
        }
        Ok(())
    }
}
