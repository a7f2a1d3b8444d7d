//! Opens or resumes the session of a client in its home shard, and takes over its mailbox.
//!
//! `connect ─► **opening** ─► log of the home shard`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::agreed::LogVersion;
use meridian_core::broker::Broker;
use meridian_core::router::{Owner, RoutedMessage, ShardIndex};
use meridian_core::session::{ClientConnection, PREDECESSOR_TIMEOUT, SessionHandle, SessionHome};
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::packet::Connect;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use meridian_proto::NodeId;
use meridian_shard::{ConnectionEpoch, MayTakeOver, OpenedSession, Reply, log};

use super::link::{AcceptedClient, Logged};
use super::rights::ClientContext;

/// How often a CONNECT asks another node to read the rest of the connection that it takes over.
/// After that it takes the session over unconditionally, because several clients compete for it.
const DRAIN_REQUESTS_MAX: usize = 3;

/// How long a new session waits for its region's shard to open.
const NEW_SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two checks whether the shard is open.
const MOVED_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens the session. It is kept in the log of its home shard if some of it must survive the
/// connection, or already did.
pub(super) async fn open(
    broker: &Broker,
    context: &ClientContext,
    connect: &Connect,
    client_id: &Text,
) -> Result<(AcceptedClient, Option<OpenedSession>), ReasonCode> {
    let user = context.identity.user.as_ref().map(Text::as_str);
    // Only the user that owns a session may open it. The home shard has the last word. This
    // check spares the log, and covers sessions that are in no log.
    let known_handle = broker.registry.get(client_id);
    if let Some(handle) = &known_handle
        && let Some(owner) = handle.owner.get()
        && Some(&**owner) != user
    {
        return Err(ReasonCode::NotAuthorized);
    }
    let mut home = broker.shards.home_of(client_id);
    let shard = broker.shards.get(home);
    let longest_s = broker.session_limits.session_expiry_max_s;
    let expiry_s = connect.expiry_s().min(longest_s);
    let known = shard.session_heading(client_id).map(|it| it.is_persistent);
    let is_new = known != Some(true) && known_handle.is_none_or(|handle| !handle.is_persistent());
    if expiry_s > 0 && is_new && !has_room(broker, user) {
        return Err(ReasonCode::QuotaExceeded);
    }
    // In a cluster, a client id has one connection across all nodes, so the log records each of
    // them.
    let opened = if expiry_s > 0 || connect.will.is_some() || known.is_some() || !broker.is_alone {
        let will = will_to_log(broker, context, connect, client_id).await;
        let heard = drain_remote_connection(broker, client_id, home).await;
        let open = log::OpenSession {
            client_id: client_id.as_str().to_owned(),
            clean_start: connect.clean_start,
            expiry_s,
            owner: user.unwrap_or_default().to_owned(),
            will,
            node: broker.id.0,
            boot: broker.boot,
            heard: heard
                .map_or(MayTakeOver::Nothing, MayTakeOver::Drained)
                .to_log(),
            region: broker
                .shards
                .map()
                .client_region(client_id)
                .unwrap_or_default()
                .to_owned(),
            pointer_epoch: None,
        };
        let (opened_at, opened) = open_in_log(broker, client_id, user, open).await?;
        home = opened_at;
        Some(opened)
    } else {
        None
    };
    let is_persistent = opened
        .as_ref()
        .is_some_and(|opened| opened.present || expiry_s > 0);
    let link = take_mailbox(
        broker,
        context,
        connect,
        client_id,
        home,
        opened.as_ref(),
        is_persistent,
    );
    Ok((link, opened))
}

/// Whether one more session of `user` may outlive its connection.
fn has_room(broker: &Broker, user: Option<&str>) -> bool {
    let absent = broker.shards.absent_persistent(user.unwrap_or_default());
    (broker.registry).has_room(user, absent, broker.limits.session_quota())
}

/// Returns the will of the client as the log stores it.
async fn will_to_log(
    broker: &Broker,
    context: &ClientContext,
    connect: &Connect,
    client_id: &Text,
) -> Option<log::Will> {
    let will = connect.will.as_ref()?;
    let identity = &context.identity;
    let user = identity.user.as_ref().map(Text::as_str);
    // A user that leaves the file gets no removal mark.
    let needs_user = user.is_some_and(|user| broker.auth.is_in_file(user))
        && Box::pin(broker.tracking.log_format.has_begun(LogVersion::V7)).await;
    let message = RoutedMessage {
        topic: will.topic.clone(),
        payload: will.payload.clone(),
        qos: will.qos,
        retain: will.retain,
        properties: will.properties.clone(),
        publisher: client_id.clone(),
        owner: Owner::default(),
        received_ms: broker.dispatch.clocks.message_ms(),
    };
    let message = log::Message {
        needs_user,
        publisher_user: user.unwrap_or_default().to_owned(),
        publisher_rules: identity.rules.as_ref().map(|rules| {
            let json = rules.json().to_owned();
            Box::new(log::PublisherRules { json })
        }),
        ..message.to_message()
    };
    Some(log::Will {
        message: Some(message),
        delay_s: will.delay_s,
    })
}

/// Gives the mailbox of the session to this connection. `opened`: the session, if its home
/// shard knows it.
fn take_mailbox(
    broker: &Broker,
    context: &ClientContext,
    connect: &Connect,
    client_id: &Text,
    home: ShardIndex,
    opened: Option<&OpenedSession>,
    is_persistent: bool,
) -> AcceptedClient {
    let logged = opened.map(|opened| Logged {
        epoch: opened.epoch,
        connection_epoch: opened.connection_epoch,
    });
    let known_at = logged.map(|logged| SessionHome {
        shard: home,
        epoch: logged.epoch,
        has_queue: is_persistent,
    });
    let connection_epoch = logged.map(|logged| logged.connection_epoch);
    // A persistent session keeps its handle, and with it its subscriptions.
    let handle = broker
        .registry
        .get(client_id)
        .filter(|handle| is_persistent && handle.home == known_at)
        .unwrap_or_else(|| Arc::new(SessionHandle::new(client_id, known_at)));
    if let Some(user) = &context.identity.user {
        broker.registry.own(&handle, user);
    }
    let is_registered = broker
        .registry
        .replace(Arc::clone(&handle), &broker.dispatch.subscriptions);
    let connection = broker.assign_connection_id();
    handle.open(connection, connection_epoch);
    handle.set_client(ClientConnection {
        address: context.peer.address,
        listener: context.peer.listener.name(),
        version: connect.version,
        since_ms: runtime::wall_ms(),
    });
    // The client id may have connected to another node meanwhile. A later connection finds the
    // handle.
    let is_newest = connection_epoch.map_or(Some(true), |epoch| {
        (broker.shards.get(home)).with_session(client_id, |session| session.is_connected_by(epoch))
    });
    if !is_registered || is_newest != Some(true) {
        handle.evict();
    }
    // The session has ended or left the excerpt, so no effect would remove the handle.
    if is_newest.is_none() {
        broker
            .registry
            .remove(&handle, &broker.dispatch.subscriptions);
    }
    AcceptedClient {
        handle,
        connection,
        client_id: client_id.clone(),
        home,
        logged,
    }
}

/// Asks the node that has the client's connection, as far as this node knows, to read the packets
/// that have come on it. Returns the epoch of that connection, or `None` if no other node has one.
async fn drain_remote_connection(
    broker: &Broker,
    client_id: &Text,
    home: ShardIndex,
) -> Option<ConnectionEpoch> {
    let known = broker.shards.get(home).session_heading(client_id)?;
    let at = known.node.filter(|node| *node != broker.id.0)?;
    let connection_epoch = ConnectionEpoch(known.connection_epoch);
    broker
        .dispatch
        .peers
        .drain_connection(NodeId(at), client_id, PREDECESSOR_TIMEOUT)
        .await;
    Some(connection_epoch)
}

/// Publishes the delayed will of the client's last connection if its time has come. The shard looks
/// for such wills only now and then, and not at all without a leader. `OpenSession` deletes a will
/// that is still delayed [MQTT-3.1.3-9].
async fn publish_due_will(broker: &Broker, client_id: &Text, home: ShardIndex) {
    let shard = broker.shards.get(home);
    if shard
        .session_heading(client_id)
        .is_some_and(|session| session.has_delayed_will)
    {
        let tick = log::command::Body::Tick(log::Tick::default());
        shard.submit(tick).await;
    }
}

/// Opens the session in the log of its home shard. Returns that shard with the session.
async fn open_in_log(
    broker: &Broker,
    client_id: &Text,
    user: Option<&str>,
    mut open: log::OpenSession,
) -> Result<(ShardIndex, OpenedSession), ReasonCode> {
    let begun = runtime::now();
    let mut drain_requests = 0;
    loop {
        let present_home = broker.shards.get(broker.shards.home_of(client_id));
        let place = Box::pin(broker.place_session(client_id, user));
        let place = present_home.unless_isolated(place).await;
        let place = (place.and_then(Result::ok)).ok_or(ReasonCode::ServerUnavailable)?;
        let (home, shard) = (place.home, broker.shards.get(place.home));
        open.pointer_epoch = place.pointer_epoch;
        publish_due_will(broker, client_id, home).await;
        let body = log::command::Body::OpenSession(open.clone());
        let reply = shard.unless_isolated(shard.propose(body)).await;
        match reply.unwrap_or(Err(CommandRefusal::Unknown)) {
            Ok(Reply::Opened(opened)) => return Ok((home, *opened)),
            Ok(Reply::NotOwner) => return Err(ReasonCode::NotAuthorized),
            // The region of the session is just getting a shard of its own, or its pointer changed.
            Ok(Reply::Moved(_)) if runtime::since(begun) < NEW_SHARD_TIMEOUT => {
                runtime::sleep(MOVED_POLL_INTERVAL).await;
            }
            // This node's replica did not know of that connection yet.
            Ok(Reply::Unheard {
                node: at,
                connection_epoch,
            }) => {
                drain_requests += 1;
                open.heard = if drain_requests > DRAIN_REQUESTS_MAX {
                    MayTakeOver::Any.to_log()
                } else {
                    broker
                        .dispatch
                        .peers
                        .drain_connection(at, client_id, PREDECESSOR_TIMEOUT)
                        .await;
                    MayTakeOver::Drained(connection_epoch).to_log()
                };
            }
            Err(CommandRefusal::Unknown) => {
                broker.registry.unanswered(home, client_id);
                return Err(ReasonCode::ServerUnavailable);
            }
            Ok(_) | Err(_) => return Err(ReasonCode::ServerUnavailable),
        }
    }
}
