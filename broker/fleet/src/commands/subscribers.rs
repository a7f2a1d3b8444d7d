//! Finds the sessions that have subscribed to a command, and those of its device among them.

use std::sync::Arc;
use std::time::Duration;

use meridian_cluster::SubscriptionsCall;
use meridian_core::session::{Audience, MessageSource, SessionHandle};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::Offset;

use super::message;
use super::record::{CommandRecipient, CommandRecord};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The sessions that would get the command now, among those that this node knows.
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

/// Whether another client than this one is connected as the device, and so may have the command.
pub(super) async fn has_other_client(
    node: &Node,
    command: &CommandRecord,
    record_id: &str,
    client_id: &str,
) -> bool {
    // The id of a CoAP client may lack the name of its tenant.
    let tenant = node.broker.auth.cluster().tenant_of_region(&command.region);
    let whole_id = tenant.map(|tenant| tenant.own_id(client_id));
    let own = [client_id, whole_id.as_deref().unwrap_or(client_id)];
    let audiences = [Audience::Live, Audience::Queued];
    let sessions = audiences.map(|audience| subscribers(node, command, record_id, audience));
    let is_here = sessions.iter().flatten().any(|session| {
        session.is_online()
            && !own.contains(&&*session.client_id)
            && is_device(node, command, session)
    });
    is_here || listens_elsewhere(node, command, &own).await
}

/// Whether the device is connected to another node, and subscribes to the command there. A silent
/// node does not count, since no command could be withdrawn while one node is down.
pub(super) async fn listens_elsewhere(
    node: &Node,
    command: &CommandRecord,
    ignored_clients: &[&str],
) -> bool {
    let asked = SubscriptionsCall(v1::SearchSubscriptions {
        topics: Some(command.topic()),
        limit: u32::MAX,
        ..Default::default()
    });
    let peers = &node.broker.dispatch.peers;
    let answers = peers.call_all(asked, ANSWER_TIMEOUT).await.into_iter();
    let found = answers.filter_map(|(_, answer)| answer.ok());
    found.flat_map(|found| found.subscriptions).any(|one| {
        let filter = one.filter.parse().ok();
        let recipient = CommandRecipient {
            client_id: &one.client_id,
            user: Some(one.user.as_str()).filter(|user| !user.is_empty()),
            filters: filter.as_slice(),
        };
        one.node.is_some()
            && !ignored_clients.contains(&one.client_id.as_str())
            && command.is_device(node.broker.auth.cluster(), recipient)
    })
}
