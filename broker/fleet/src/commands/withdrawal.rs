//! Takes a command out of the session in which it waits for its device.
//!
//! `find the unsent copy ─► note it ─► delete it in the log ─► check that the client has not
//! connected meanwhile ─► record`. Only then is it certain that the device never gets the command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_cluster::table::{TableError, key_of};
use meridian_core::delivery::queued_subscribers;
use meridian_core::session::Audience;
use meridian_core::shards::Shard;
use meridian_node::catch_up::{NoMetaLeader, catch_up};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::{Reply, log};

use super::message;
use super::record::{CommandRecipient, CommandRecord, CommandState};
use super::subscribers::{is_device, listens_elsewhere, subscribers};
use crate::named_device::{NamedDevice, NamedDeviceError};

/// Maximum wait for the leader of a home shard, and for a command on its way into a session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(2);
const SESSION_INTERVAL: Duration = Duration::from_millis(20);
/// Limit of [`CommandRecord::unsent_after`].
const NOTED_MAX: usize = 8;

/// Why a command was not withdrawn.
#[derive(Debug, thiserror::Error)]
pub enum WithdrawError {
    #[error("the device has no single command {id}")]
    Unknown { id: String },
    #[error("it is too late to withdraw the command: the device has received it")]
    Delivered,
    #[error(
        "it is too late to withdraw the command: it does not wait unsent in a session of the \
         device, so the device may have it"
    )]
    MayBeSent,
    #[error("the cluster has not confirmed that the command is withdrawn: try again")]
    Unconfirmed,
    #[error(transparent)]
    Device(#[from] NamedDeviceError),
    #[error(transparent)]
    NoLeader(#[from] NoMetaLeader),
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OperationError for WithdrawError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::Delivered | Self::MayBeSent => OperationErrorKind::Conflict,
            Self::Unconfirmed | Self::NoLeader(_) => OperationErrorKind::Unavailable,
            Self::Device(error) => error.kind(),
            Self::Table(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Device(error) => error.field(),
            _ => None,
        }
    }
}

/// Withdraws a single command. A repeated call succeeds, and keeps the time of the first one.
pub async fn withdraw(
    node: &Node,
    scope: &Scope,
    device: NamedDevice<'_>,
    id: &str,
) -> Result<Arc<CommandRecord>, WithdrawError> {
    let record_id = format!("{}/{id}", device.find(node, scope).await?.key);
    catch_up(node).await?;
    let unknown = || WithdrawError::Unknown { id: id.to_owned() };
    let commands = node.table::<CommandRecord>(scope);
    // An id with a slash could name the command of another device.
    let command = commands.get(&record_id).filter(|command| command.id == id);
    let command = command.ok_or_else(unknown)?;
    match command.state(wall_ms()) {
        CommandState::Withdrawn => return Ok(command),
        CommandState::Delivered | CommandState::Answered => return Err(WithdrawError::Delivered),
        CommandState::Queued | CommandState::Expired => {}
    }
    let copies = waiting_copies(node, &command, &record_id).await?;
    // By this note, a repeated call tells a deleted copy from one that was sent.
    let noted = |command: &CommandRecord| {
        let first = copies.iter().take(NOTED_MAX);
        let clients = first.map(|copy| (copy.deletion.client_id.clone(), copy.connection_epoch));
        Some(CommandRecord {
            unsent_after: clients.collect(),
            ..command.clone()
        })
    };
    commands.update(&record_id, noted).await?;
    for copy in copies {
        copy.delete(node).await?;
    }
    let withdrawn = |command: &CommandRecord| {
        command.withdrawn_ts.is_none().then(|| CommandRecord {
            withdrawn_ts: Some(wall_ms()),
            unsent_after: BTreeMap::new(),
            ..command.clone()
        })
    };
    (commands.update(&record_id, withdrawn).await?).ok_or_else(unknown)
}

/// The unsent copies of a command, if each session of its device has one. Those of other sessions
/// come last, and count because a bridge could still pass one on.
async fn waiting_copies<'a>(
    node: &'a Node,
    command: &CommandRecord,
    record_id: &str,
) -> Result<Vec<UnsentCopy<'a>>, WithdrawError> {
    let live = subscribers(node, command, record_id, Audience::Live);
    let listens_here = live.iter().any(|session| is_device(node, command, session));
    if listens_here || listens_elsewhere(node, command, &[]).await {
        return Err(WithdrawError::MayBeSent);
    }
    let key = key_of::<CommandRecord>(record_id);
    let (mut copies, mut has_device) = (Vec::new(), false);
    let message = message(command, record_id).ok_or(WithdrawError::MayBeSent)?;
    let queued = queued_subscribers(&node.shards, &node.broker.dispatch, &message).await;
    for session in queued.or(Err(WithdrawError::Unconfirmed))?.sessions {
        let filters = Vec::from_iter(session.filters.iter().filter_map(|it| it.parse().ok()));
        let recipient = CommandRecipient {
            client_id: &session.client_id,
            user: session.user.as_deref(),
            filters: &filters,
        };
        let is_own = command.is_device(node.broker.auth.cluster(), recipient);
        let noted = command.unsent_after.get(&*session.client_id).copied();
        match UnsentCopy::find(node, &session.client_id, &key, noted).await? {
            None if is_own => return Err(WithdrawError::MayBeSent),
            Some(copy) if is_own => copies.insert(0, copy),
            copy => copies.extend(copy),
        }
        has_device |= is_own;
    }
    has_device.then_some(copies).ok_or(WithdrawError::MayBeSent)
}

/// The message of a command in the queue of an offline client. No connection has sent it.
struct UnsentCopy<'a> {
    home: &'a Shard,
    deletion: log::Settle,
    /// The last connection of the client.
    connection_epoch: u64,
}

impl<'a> UnsentCopy<'a> {
    async fn find(
        node: &'a Node,
        client_id: &str,
        key: &str,
        noted_epoch: Option<u64>,
    ) -> Result<Option<Self>, WithdrawError> {
        let home = node.shards.get(node.shards.home_of(client_id));
        catch_up_with(node, home).await?;
        let (deadline, ids) = (runtime::now() + SESSION_TIMEOUT, [client_id.to_owned()]);
        loop {
            let found = node.shards.session_summaries(home, &ids, Some(key)).await;
            let found = found.or(Err(WithdrawError::Unconfirmed))?.pop();
            let Some(v1::SessionSummary {
                heading: Some(session),
                places,
                unsent_from,
                ..
            }) = found
            else {
                return Ok(None);
            };
            let is_unsent = match places.first() {
                _ if session.node.is_some() => false,
                Some(seq) => *seq >= unsent_from,
                None if noted_epoch.is_none() && runtime::now() < deadline => {
                    runtime::sleep(SESSION_INTERVAL).await;
                    continue;
                }
                None => noted_epoch == Some(session.connection_epoch),
            };
            return Ok(is_unsent.then(|| UnsentCopy {
                home,
                deletion: log::Settle {
                    client_id: client_id.to_owned(),
                    session_epoch: session.epoch,
                    settled: places,
                    ..Default::default()
                },
                connection_epoch: session.connection_epoch,
            }));
        }
    }

    async fn delete(self, node: &Node) -> Result<(), WithdrawError> {
        let (home, client_id) = (self.home, self.deletion.client_id.clone());
        let reply = home
            .propose(log::command::Body::Settle(self.deletion))
            .await;
        if !matches!(reply, Ok(Reply::Done)) {
            return Err(WithdrawError::Unconfirmed);
        }
        catch_up_with(node, home).await?;
        let last = home
            .session_heading(&client_id)
            .map(|session| session.connection_epoch);
        let has_stayed_away = last == Some(self.connection_epoch);
        has_stayed_away
            .then_some(())
            .ok_or(WithdrawError::MayBeSent)
    }
}

async fn catch_up_with(node: &Node, home: &Shard) -> Result<(), WithdrawError> {
    let is_current = node.shards.catch_up_sessions(home, SESSION_TIMEOUT).await;
    is_current.then_some(()).ok_or(WithdrawError::Unconfirmed)
}
