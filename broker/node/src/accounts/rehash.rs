//! Replaces the password hashes of other products by ours.
//!
//! `right password ─► foreign hashes ─► **rehash** ─► meta group`. One password is hashed at a
//! time, so that a fleet that connects for the first time takes one processor of a node.

use std::sync::Arc;

use meridian_auth::{ClusterUser, ProvedPassword, password};
use meridian_base::runtime;
use meridian_shard::{accounts, log};

use super::{AccountChangeError, newest_revision, propose, record};
use crate::node::Node;

/// Hashes in one entry of the log: less than a second of work.
const BATCH_MAX: usize = 32;
/// How often a batch is proposed while changes of admins overtake it.
const PROPOSALS_MAX: usize = 5;

/// Replaces hashes until the node stops.
pub fn start(node: &Arc<Node>) {
    node.spawn(replace_foreign_hashes(Arc::clone(node)));
}

/// A hash that could not be replaced waits for the next sign-in.
async fn replace_foreign_hashes(node: Arc<Node>) {
    loop {
        let mut hashed = Vec::new();
        for proved in node.broker.auth.foreign_hashes().take(BATCH_MAX).await {
            if unchanged_user(&node, &proved).is_none() {
                continue;
            }
            let hash = move || Ok::<_, String>((password::hash(proved.password.expose())?, proved));
            match runtime::blocking(hash).await {
                Ok(pair) => hashed.push(pair),
                Err(error) => tracing::warn!(error, "Could not hash a password"),
            }
        }
        if let Err(error) = replace(&node, &hashed).await {
            tracing::warn!(%error, "Could not replace imported password hashes");
        }
    }
}

/// The user, if it still has the hash that the password was verified with.
fn unchanged_user(node: &Node, proved: &ProvedPassword) -> Option<ClusterUser> {
    let user = node.broker.auth.cluster().user(&proved.user)?;
    (user.hash == *proved.hash.expose()).then_some(user)
}

async fn replace(
    node: &Node,
    hashed: &[(String, ProvedPassword)],
) -> Result<(), AccountChangeError> {
    let with_new_hash = |(hash, proved): &(String, ProvedPassword)| {
        let mut user = unchanged_user(node, proved)?;
        user.hash = hash.as_str().into();
        Some(record(accounts::USER, &proved.user, Some(&user)))
    };
    for _ in 0..PROPOSALS_MAX {
        let based_on = newest_revision(node).await?;
        let change = log::ChangeAccounts {
            changes: hashed.iter().filter_map(with_new_hash).collect(),
            based_on,
            keeps_revision: true,
        };
        if change.changes.is_empty() || propose(node, change).await? {
            break;
        }
    }
    let auth = &node.broker.auth;
    for (hash, proved) in hashed {
        if auth.has_hash(&proved.user).as_deref() == Some(hash.as_str()) {
            let password = proved.password.expose();
            auth.verified().remember(&proved.user, hash, password);
        }
    }
    Ok(())
}
