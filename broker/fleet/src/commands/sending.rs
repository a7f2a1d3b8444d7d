//! Sends a command to one device.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableError;
use meridian_core::delivery::queued_subscribers;
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;

use super::message;
use super::record::CommandRecord;
use super::request::{IdSuffix, NewCommand, NewCommandError};
use crate::named_device::{NamedDevice, NamedDeviceError};

/// Why a command was not sent, or may not have been.
#[derive(Debug, thiserror::Error)]
pub enum SendCommandError {
    #[error(transparent)]
    Command(#[from] NewCommandError),
    #[error(transparent)]
    Device(#[from] NamedDeviceError),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error("the command was not sent ({0}): try again")]
    Unsent(#[source] CommandRefusal),
    #[error("it is unknown whether the command was sent: look at its fate before you repeat it")]
    Unconfirmed,
}

impl OperationError for SendCommandError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Command(error) => error.kind(),
            Self::Device(error) => error.kind(),
            Self::Table(error) => error.kind(),
            Self::Unsent(_) | Self::Unconfirmed => OperationErrorKind::Unavailable,
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Command(error) => error.field(),
            Self::Device(error) => error.field(),
            Self::Table(_) | Self::Unsent(_) | Self::Unconfirmed => None,
        }
    }
}

/// Stores a command and publishes it. Removes the record if the command certainly was not sent.
pub async fn send(
    node: &Node,
    scope: &Scope,
    device: NamedDevice<'_>,
    new: NewCommand,
    suffix: IdSuffix,
) -> Result<Arc<CommandRecord>, SendCommandError> {
    let expiry_ms = new.check()?;
    let found = device.find(node, scope).await?;
    let sent_ts = node.broker.dispatch.clocks.message_ms();
    let mut command = CommandRecord {
        id: suffix.id_at(sent_ts),
        device: device.name.to_owned(),
        region: found.view.region,
        name: new.name,
        payload: new.payload,
        by: scope.author(),
        sent_ts,
        expires_ts: sent_ts + expiry_ms,
        ..CommandRecord::default()
    };
    let record_id = command.record_id(&found.key);
    let message = message(&command, &record_id).ok_or(NewCommandError::Topic)?;
    let queued = queued_subscribers(&node.shards, &node.broker.dispatch, &message).await;
    let unsent = SendCommandError::Unsent(CommandRefusal::Unavailable);
    command.has_session = queued.or(Err(unsent))?.is_wanted;
    let commands = node.table::<CommandRecord>(scope);
    // The record comes first, so that each receipt finds it.
    let command = commands.insert_new(&record_id, command).await?;
    match node.broker.publish(message).await {
        Ok(()) => Ok(command),
        Err(CommandRefusal::Unknown) => Err(SendCommandError::Unconfirmed),
        Err(refusal) => {
            commands.remove(&record_id).await?;
            Err(SendCommandError::Unsent(refusal))
        }
    }
}
