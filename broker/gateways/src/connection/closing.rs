//! Closes a connection: the last packet, the end of the session, and the report to its home shard.

use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_auth::ClientIdentity;
use meridian_base::runtime;
use meridian_core::accounts::{allows_will, is_removed};
use meridian_core::broker::Broker;
use meridian_core::router::ShardIndex;
use meridian_core::session::Mail;
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::session::WillAction;
use meridian_shard::log;

use super::conversation::{ConnectionEnd, Conversation};
use super::link::AcceptedClient;
use super::packets::PacketStream;
use super::read_limits::ConnectionRates;
use super::stream::ClientStream;
use super::submission::submit;
use super::{groups, unsent_retained};

/// Interval at which the end of a session is reported again to a shard that takes no commands.
const CLOSE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a closing connection may take to accept its last packet.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes what is left, ends the session, and closes.
pub(super) async fn finish(
    conversation: &mut Conversation,
    packets: &mut PacketStream<impl ClientStream>,
    rates: &mut ConnectionRates,
) {
    // A client that sent DISCONNECT may be back as soon as the socket is closed. By then, its
    // session must know of the DISCONNECT and have no will [MQTT-3.14.4-3].
    let is_in_order = |ended: &ConnectionEnd| ended.will == WillAction::Discard;
    if conversation.ended.as_ref().is_some_and(is_in_order) {
        Box::pin(end_session(conversation, rates)).await;
    }
    let last = packets.shut_down(&conversation.broker.counters);
    // A client that takes no more data loses its last packet. The broker does not wait longer
    // for it.
    let _slow = runtime::timeout(LINGER_TIMEOUT, last).await;
    Box::pin(end_session(conversation, rates)).await;
    // Reads what the client had sent meanwhile. If unread data were left at the close, the
    // system would reset the connection, and the client could lose the last packet.
    let drained = packets.discard_input(&conversation.broker.counters);
    let _slow = runtime::timeout(LINGER_TIMEOUT, drained).await;
}

/// Reports to the home shard how the connection ended.
async fn end_session(conversation: &mut Conversation, rates: &mut ConnectionRates) {
    let settled = conversation.settle_last();
    submit(&conversation.broker, settled).await;
    let Some(accepted) = conversation.accepted.take() else {
        return;
    };
    let (link, parts) = *accepted;
    let (broker, session) = (&conversation.broker, &conversation.session);
    rates.count_published(broker);
    if let Some(devices) = parts.publications.devices {
        let ended = conversation.ended.as_ref();
        let on_purpose = ended.is_some_and(|ended| ended.will == WillAction::Discard);
        devices.leave(broker, link.connection, on_purpose);
    }
    let mut shared_delivery = parts.shared.unfinished(session);
    // A newer connection with this client id announces itself here, and waits until the mailbox
    // is closed.
    let is_overtaken = !link.handle.belongs_to(link.connection);
    if !is_overtaken {
        let unsent_from = parts.queue.unsent_from(session);
        let ended = allowed_end(
            broker,
            &conversation.context.identity,
            conversation.ended.take(),
        );
        close_session(broker, &link, ended, unsent_from).await;
    }
    let scans = parts.subscriptions.scans;
    Box::pin(unsent_retained::keep(scans, &link, broker)).await;
    let rest = link.handle.close(link.connection);
    if !is_overtaken && !link.handle.is_persistent() {
        broker
            .registry
            .remove(&link.handle, &broker.dispatch.subscriptions);
    }
    let mut successors = Vec::new();
    for mail in rest.into_iter().flatten() {
        match mail {
            Mail::Successor(sender) => successors.push(sender),
            other => shared_delivery.extend(other.into_shared_delivery()),
        }
    }
    shared_delivery.extend(link.handle.take_left());
    drop(successors);
    // Only now, because the session is no longer a member.
    groups::give_to_others(&broker.dispatch, shared_delivery).await;
}

/// The end of a connection, without the will and the session that its user may no longer have. The
/// leader of the home shard may learn of that later than this node.
fn allowed_end(
    broker: &Broker,
    identity: &ClientIdentity,
    ended: Option<ConnectionEnd>,
) -> ConnectionEnd {
    let mut ended = ended.unwrap_or(ConnectionEnd {
        will: WillAction::Publish,
        session_expiry_s: 0,
    });
    if let Some(user) = &identity.user
        && !broker.auth.holds(identity)
    {
        // A password is the only proof without an expiry that can be withdrawn.
        if !allows_will(&broker.auth, user, identity.expires().is_none()) {
            ended.will = WillAction::Discard;
        }
        if is_removed(broker.auth.cluster(), user) {
            ended.session_expiry_s = 0;
        }
    }
    ended
}

async fn close_session(
    broker: &Arc<Broker>,
    link: &AcceptedClient,
    ended: ConnectionEnd,
    unsent_from: u64,
) {
    if let Some(logged) = link.logged {
        let close = log::CloseSession {
            client_id: link.client_id.as_str().to_owned(),
            connection_epoch: logged.connection_epoch.0,
            publish_will: ended.will == WillAction::Publish,
            expiry_s: ended.session_expiry_s,
            unsent_from: Some(unsent_from),
        };
        let home = broker.shards.get(link.home);
        let body = log::command::Body::CloseSession(close.clone());
        match home.propose(body).await {
            Err(CommandRefusal::Unavailable) => {
                let broker = Arc::downgrade(broker);
                let _detached = runtime::spawn(close_later(broker, link.home, close));
            }
            // Done, or still on its way with an unknown outcome.
            Ok(_) | Err(CommandRefusal::Unknown | CommandRefusal::Moved) => {}
        }
    }
}

/// Reports the end of a connection again to a shard that took no commands. Otherwise its session
/// would count as connected for ever.
async fn close_later(broker: Weak<Broker>, home: ShardIndex, close: log::CloseSession) {
    loop {
        runtime::sleep(CLOSE_RETRY_DELAY).await;
        let Some(broker) = broker.upgrade() else {
            return;
        };
        let body = log::command::Body::CloseSession(close.clone());
        match broker.shards.get(home).propose(body).await {
            Err(CommandRefusal::Unavailable) => {}
            Ok(_) | Err(CommandRefusal::Unknown | CommandRefusal::Moved) => return,
        }
    }
}
