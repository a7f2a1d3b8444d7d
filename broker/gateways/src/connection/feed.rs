//! Publications about devices that their topics do not name, such as those of a gateway.
//!
//! `PUBLISH ─► **feed** ─► the message, and the positions of each device ─► their shards`. The
//! message goes to subscribers as it came, and the positions are judged as if the devices had
//! published them. The client gets its answer when all are in the log.

use std::sync::Arc;

use meridian_base::runtime;
use meridian_core::router::RoutedMessage;
use meridian_core::session::{ConnectionId, Mail, SessionHandle};
use meridian_core::shards::{CommandRefusal, FixesItem, FixesWaiter};
use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::{PacketId, Publish};
use meridian_mqtt::reason::ReasonCode;
use tokio::sync::oneshot;

use super::devices::carrier;
use super::publish::Publishing;
use super::submission::{ShardSubmission, submit};

/// The outcome of one device's positions.
type FeedOutcome = oneshot::Receiver<Result<QuietZone, CommandRefusal>>;

/// Publishes a message to a feed, and the positions in it. `may_repeat`: the message may be one
/// that a bridge repeats. Such a message comes here also if its topic names its device.
pub(super) async fn publish(mut publishing: Publishing<'_>, publish: Publish, may_repeat: bool) {
    let (broker, link) = (publishing.scope.broker, publishing.scope.link);
    let (id, resend) = (publish.packet_id, publish.dup);
    let (tracking, accounts) = (&broker.tracking, broker.auth.cluster());
    let reports = match allowed_message(&publishing, &publish) {
        Some(message) if may_repeat && tracking.is_repetition(&message, resend, accounts).await => {
            publishing.publish_waiting(publish, true).await;
            return;
        }
        Some(message) => broker.reports(&message).await,
        None => Ok(Vec::new()),
    };
    let Ok(reports) = reports else {
        return publishing.scope.disconnect_unavailable();
    };
    let awaited = id.filter(|_| !reports.is_empty());
    publishing.publications.awaited.extend(awaited);
    if !publishing.publish_waiting(publish, false).await {
        return;
    }
    let mut outcomes = Vec::new();
    for message in reports {
        outcomes.extend(report(&mut publishing, message, awaited.is_some(), resend).await);
    }
    if let Some(id) = awaited {
        let publisher = (Arc::clone(&link.handle), link.connection);
        let _detached = runtime::spawn(answer(publisher, id, outcomes));
    }
}

/// The message with the positions, if the client may publish it.
fn allowed_message(publishing: &Publishing<'_>, publish: &Publish) -> Option<RoutedMessage> {
    let context = publishing.scope.context;
    let topic = publish
        .topic
        .as_ref()
        .filter(|topic| context.rights.may_publish(topic))
        .filter(|_| context.may_ask_for_response(&publish.properties))?;
    Some(publishing.outgoing(topic.clone(), publish.clone(), true))
}

/// Submits the positions of one device. Returns the receiver of their outcome, if the client
/// waits for it.
async fn report(
    publishing: &mut Publishing<'_>,
    message: RoutedMessage,
    is_awaited: bool,
    resend: bool,
) -> Option<FeedOutcome> {
    let (broker, link) = (publishing.scope.broker, publishing.scope.link);
    let map = broker.shards.map_without_hold(&message.topic).await;
    let shard = map.of_topic(&message.topic);
    let topic = message.topic.clone();
    let (region, device) = broker.tracking.geo.input(&topic)?;
    let tenant = publishing.scope.context.tenant.as_ref();
    publishing.rates.published_about(device, tenant, broker);
    let device = publishing.locate(shard, region, device);
    publishing.publications.published.add(shard);
    let (done, outcome) = oneshot::channel();
    let waiter = match is_awaited {
        true => FixesWaiter::Part {
            publisher: Some((Arc::clone(&link.handle), link.connection)),
            done,
        },
        false => FixesWaiter::None,
    };
    let item = FixesItem {
        message,
        once: None,
        resend,
        connection: None,
        carrier: carrier(broker, link.connection),
        part: None,
        presumes_home: device.presumes_home,
        may_wait: false,
    };
    let submission = ShardSubmission::of_fixes(shard, device, item, waiter);
    // Parts of a large message are routed one by one.
    let map = (!submission.may_need_parts()).then_some(map);
    submit(broker, Some(submission)).await;
    drop(map);
    is_awaited.then_some(outcome)
}

/// Tells the connection when all positions of a message are in the log. If some are not, the client
/// has to send the message again, over a new connection: the message itself may be in the log.
async fn answer(
    (session, connection): (Arc<SessionHandle>, ConnectionId),
    id: PacketId,
    outcomes: Vec<FeedOutcome>,
) {
    for outcome in outcomes {
        if !matches!(outcome.await, Ok(Ok(_))) {
            return session.refuse(connection, ReasonCode::ServerUnavailable);
        }
    }
    session.notify(connection, Mail::Published(id));
}
