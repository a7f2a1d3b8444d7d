//! Commands to one device, with their fate: queued, delivered, answered or expired.
//!
//! `request ─► record in the meta group ─► message to the device`. The message has the key of
//! its record as Correlation Data, by which the connection of the device finds its PUBACK.
//! `fate` records that, and the answer. `jobs` sends one command to many devices.

mod fate;
pub mod record;

use std::collections::HashSet;
use std::sync::Arc;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::command_receipts::answer_topic;
use meridian_core::router::{Owner, RoutedMessage, topic};
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_node::node::Node;
use meridian_shard::{facts, log};
use record::CommandRecord;

/// The meta group has not confirmed a change of the commands or the jobs.
#[derive(Debug, thiserror::Error)]
#[error("the cluster could not change its list of commands ({0}): try again")]
pub struct CommandListError(#[from] CommandRefusal);

impl OperationError for CommandListError {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

/// Records the fates of the commands to this node's clients, until the node stops.
pub fn start(node: &Arc<Node>) {
    node.spawn(fate::record_receipts(Arc::clone(node)));
}

/// The message of the command whose record has this key.
pub fn message(command: &CommandRecord, key: &str) -> Option<RoutedMessage> {
    let expiry_ms = u64::try_from(command.expires_ts - command.sent_ts).ok()?;
    let expiry_s = u32::try_from(expiry_ms.div_ceil(1000)).ok()?;
    let answers = answer_topic(&command.region, &command.device, &command.id);
    let properties = MessageProperties {
        message_expiry_s: Some(expiry_s),
        response_topic: Some(topic(&answers)?),
        correlation_data: Some(key.to_owned().into()),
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

/// Changes a fact of a command or a job, and waits until this node has the change.
pub async fn change(node: &Node, fact: log::MetaEntry) -> Result<(), CommandListError> {
    node.cluster
        .meta
        .change_fact(fact)
        .await
        .map_err(CommandListError)
}

/// Deletes the records of the commands to the devices with these keys.
pub async fn erase(node: &Node, devices: &HashSet<String>) -> Result<(), CommandListError> {
    let keys: Vec<String> = {
        let meta = node.cluster.meta.lock();
        let all = meta
            .facts()
            .entries_below(facts::COMMAND)
            .map(|(key, _)| key);
        let is_meant = |key: &&str| record::device_of(key).is_some_and(|of| devices.contains(of));
        all.filter(is_meant).map(str::to_owned).collect()
    };
    for key in keys {
        change(node, facts::delete(&key)).await?;
    }
    Ok(())
}
