//! Writes checked changes of the accounts into the meta group.
//!
//! `API, rehash ─► **accounts** ─► meta group ─► all nodes`.

pub mod rehash;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;
use meridian_shard::{MetaReply, log};
use serde::Serialize;

use crate::catch_up::{NoMetaLeader, catch_up};
use crate::node::Node;

/// How often this node waits for its own copy of a change. A large one takes seconds to apply.
const CATCH_UP_ATTEMPTS_MAX: usize = 5;

/// Why a change of the accounts is not known to be stored.
#[derive(Debug, thiserror::Error)]
pub enum AccountChangeError {
    #[error(transparent)]
    NoLeader(#[from] NoMetaLeader),
    #[error(
        "it is unknown whether the accounts have changed ({0}): look at them, and repeat the \
         request"
    )]
    Unknown(#[source] CommandRefusal),
}

impl OperationError for AccountChangeError {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

/// The change that sets a record, or deletes it.
pub fn record(kind: &str, name: &str, value: Option<&impl Serialize>) -> log::AccountChange {
    let json = value.map(|value| serde_json::to_vec(value).expect("an account is valid JSON"));
    log::AccountChange {
        key: [kind, name].concat(),
        json: json.map(|json| json.into_boxed_slice().into()),
    }
}

/// Catches up, and returns the revision for a plan that is made afterwards.
pub async fn newest_revision(node: &Node) -> Result<u64, AccountChangeError> {
    catch_up(node).await?;
    Ok(node.cluster.meta.lock().accounts.0)
}

/// Returns false if another change came first.
pub async fn propose(node: &Node, change: log::ChangeAccounts) -> Result<bool, AccountChangeError> {
    let entry = log::MetaEntry {
        change_accounts: Some(Box::new(change)),
        ..Default::default()
    };
    let meta = &node.cluster.meta;
    let reply = meta
        .change(entry)
        .await
        .map_err(AccountChangeError::Unknown)?;
    if reply != MetaReply::Done {
        return Ok(false);
    }
    // The change is made, also if this node does not get it in time.
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        if meta.catch_up().await {
            break;
        }
    }
    Ok(true)
}
