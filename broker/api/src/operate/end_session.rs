//! Ends a client's session at an operator's request, for any owner.
//!
//! A session with an owner keeps all other users out for as long as it lasts. So if another user
//! took a device's client id, the device can connect again only when the session has ended.

use meridian_base::runtime;
use meridian_core::shards::{CommandRefusal, SessionPlace};
use meridian_mqtt::reason::ReasonCode;
use meridian_node::node::Node;
use meridian_shard::{MayTakeOver, Reply, log};

/// The session may change its owner or its shard between the lookup and the command.
const ATTEMPTS_MAX: usize = 10;
/// Pause between two attempts.
const RETRY_DELAY: std::time::Duration = std::time::Duration::from_millis(50);

/// Disconnects the client and ends its session, with its subscriptions and its queue. Returns
/// whether there was one.
///
/// In the log this is a client that connects as the session's owner with a clean start, and then
/// ends the session with its disconnect. Nodes of earlier releases understand that, too.
///
/// # Errors
/// [`CommandRefusal`]: the session's shard cannot take commands now.
pub(crate) async fn end_session(node: &Node, client_id: &str) -> Result<bool, CommandRefusal> {
    // No client connects by this id to this node meanwhile.
    let _turn = node.broker.registry.turn(client_id).await;
    let session = node.broker.registry.get(client_id);
    let was_connected =
        session.is_some_and(|session| session.end(ReasonCode::AdministrativeAction));
    for _ in 0..ATTEMPTS_MAX {
        let SessionPlace {
            home,
            pointer_epoch,
        } = node.shards.place_of_session(client_id);
        let shard = node.shards.get(home);
        // An excerpt gets the headings of new sessions late.
        if !shard.has_replica()
            && !node
                .shards
                .catch_up_sessions(shard, super::ANSWER_TIMEOUT)
                .await
        {
            return Err(CommandRefusal::Unavailable);
        }
        let Some(session) = shard.session_heading(client_id) else {
            return Ok(was_connected);
        };
        let open = log::OpenSession {
            client_id: client_id.to_owned(),
            pointer_epoch,
            clean_start: true,
            owner: session.owner,
            node: node.id.0,
            boot: node.broker.boot,
            heard: MayTakeOver::Any.to_log(),
            region: node
                .shards
                .map()
                .client_region(client_id)
                .unwrap_or_default()
                .to_owned(),
            ..Default::default()
        };
        let opened = match shard.propose(log::command::Body::OpenSession(open)).await {
            Ok(Reply::Opened(opened)) => opened,
            Ok(_) | Err(CommandRefusal::Moved) => {
                runtime::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(error) => {
                // If the command takes effect later, the node closes what it opened.
                node.broker.registry.unanswered(home, client_id);
                return Err(error);
            }
        };
        let close = log::CloseSession {
            client_id: client_id.to_owned(),
            connection_epoch: opened.connection_epoch.0,
            ..Default::default()
        };
        let closed = shard.propose(log::command::Body::CloseSession(close)).await;
        if let Err(error) = closed {
            node.broker.registry.unanswered(home, client_id);
            return Err(error);
        }
        return Ok(true);
    }
    Err(CommandRefusal::Unavailable)
}
