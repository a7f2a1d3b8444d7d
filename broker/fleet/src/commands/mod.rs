//! Commands to one device, with their fate: queued, delivered, answered, expired or withdrawn.
//!
//! `request ─► record in the meta group ─► message to the device`. The message has the key of
//! its record as Correlation Data, by which the connection of the device finds its PUBACK.
//! `fate` records that, and the answer. `jobs` sends one command to many devices.

mod fate;
pub(crate) mod record;
mod request;
mod sending;
pub(crate) mod subscribers;
mod withdrawal;

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::{TableError, TableRecord as _, key_of};
use meridian_core::command_receipts::answer_topic;
use meridian_core::condition_check::ConditionCheck;
use meridian_core::router::{Owner, RoutedMessage, topic};
use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_node::node::Node;
pub use record::{CommandRecord, CommandState};
pub use request::{IdSuffix, NewCommand, NewCommandError};
pub use sending::{SendCommandError, send};
pub use withdrawal::{WithdrawError, withdraw};

use crate::named_device::{NamedDevice, NamedDeviceError};

/// The message of a command with conditions expires this soon, seconds. It could otherwise wait
/// behind the connection: for a client that acknowledges nothing, or in another broker.
const CHECKED_EXPIRY_S: u32 = 10;

/// The meta group has not confirmed that devices are erased from the commands or the jobs.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct CommandListError(#[from] TableError);

impl OperationError for CommandListError {
    fn kind(&self) -> OperationErrorKind {
        self.0.kind()
    }
}

/// Records the fates of the commands to this node's clients, until the node stops.
pub fn start(node: &Arc<Node>) {
    node.spawn(fate::record_receipts(Arc::clone(node)));
}

/// The message of the command whose record has this id.
pub(crate) fn message(command: &CommandRecord, record_id: &str) -> Option<RoutedMessage> {
    let expiry_ms = u64::try_from(command.expires_ts - command.sent_ts).ok()?;
    let expiry_s = u32::try_from(expiry_ms.div_ceil(1000)).ok()?;
    let check = command.check();
    let expiry_s = check.map_or(expiry_s, |_| expiry_s.min(CHECKED_EXPIRY_S));
    let answers = answer_topic(&command.region, &command.device, &command.id);
    let properties = MessageProperties {
        message_expiry_s: Some(expiry_s),
        response_topic: Some(topic(&answers)?),
        correlation_data: Some(key_of::<CommandRecord>(record_id).into()),
        user: check.map_or_else(Vec::new, ConditionCheck::to_properties),
        ..Default::default()
    };
    Some(RoutedMessage {
        topic: topic(&command.topic())?,
        payload: command.payload.clone().into(),
        qos: QoS::AtLeastOnce,
        retain: false,
        properties: PublishProperties(Some(Box::new(properties))),
        publisher: Text::from_static(""),
        owner: Owner::default(),
        received_ms: command.sent_ts,
    })
}

/// The last commands to a device, also those of jobs, newest first.
pub async fn list(
    node: &Node,
    scope: &Scope,
    device: NamedDevice<'_>,
) -> Result<Vec<Arc<CommandRecord>>, NamedDeviceError> {
    let key = device.find(node, scope).await?.key;
    // A scope may cover the command of a job without covering that job.
    let mut commands = node.records(Scope::cluster(), |all| record::of_device(all, &key));
    commands.retain(|command| scope.covers(&command.owner()));
    commands.reverse();
    commands.truncate(record::OF_DEVICE_MAX);
    Ok(commands)
}
