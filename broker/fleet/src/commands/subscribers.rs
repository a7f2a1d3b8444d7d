//! Finds the sessions that have subscribed to a command, and those of its device among them.

use std::sync::Arc;

use meridian_core::session::{Audience, MessageSource, SessionHandle};
use meridian_node::node::Node;
use meridian_shard::Offset;

use super::message;
use super::record::{CommandRecipient, CommandRecord};

/// The sessions that would get the command now. This node knows the queued ones of all nodes.
pub(crate) fn subscribers(
    node: &Node,
    command: &CommandRecord,
    record_id: &str,
    audience: Audience,
) -> Vec<Arc<SessionHandle>> {
    let mut sessions = Vec::new();
    if let Some(message) = message(command, record_id) {
        // Leaves out a subscription that is not in place in the shard yet.
        let source = MessageSource::Event {
            shard: node.shards.map().of_topic(&message.topic),
            offset: Offset(u64::MAX),
        };
        let subscriptions = &node.broker.dispatch.subscriptions;
        subscriptions.recipients(&message, source, audience, |one| sessions.push(one.session));
    }
    sessions
}

/// Whether a PUBACK of the session would count for the command.
pub(crate) fn is_device(node: &Node, command: &CommandRecord, session: &SessionHandle) -> bool {
    let filters = Vec::from_iter(session.filters.lock().iter().cloned());
    let recipient = CommandRecipient {
        client_id: &session.client_id,
        user: session.owner.get().map(|user| &**user),
        filters: &filters,
    };
    command.is_device(node.broker.auth.cluster(), recipient)
}
