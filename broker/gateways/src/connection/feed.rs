//! Publications about devices that their topics do not name, such as those of a gateway.
//!
//! `PUBLISH ─► **feed** ─► the message, and the positions of each device ─► their shards`. The
//! message goes to subscribers as it came, and the positions are judged as if the devices had
//! published them. The client gets its answer when all are in the log.

use std::sync::Arc;

use meridian_mqtt::packet::{PacketId, Publish};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Matched;
use tokio::sync::oneshot;

use super::crossing::Crossing;
use super::devices::carrier;
use super::publish::Submission;
use super::{Connection, Stream, submit};
use meridian_base::runtime;
use meridian_core::router::Outgoing;
use meridian_core::session::{ConnectionId, Mail, SessionHandle};
use meridian_core::shards::{FixesItem, FixesPublish, FixesWaiter, Refused};

/// The outcome of one device's positions.
type Outcome = oneshot::Receiver<Result<(), Refused>>;

impl<S: Stream> Connection<S> {
    /// Publishes a message to a feed, and the positions in it.
    pub(super) async fn publish_feed(&mut self, publish: Publish) {
        let (id, resend) = (publish.packet_id, publish.dup);
        let reports = self.reports(&publish);
        let awaited = id.filter(|_| !reports.is_empty());
        self.context.awaited.extend(awaited);
        if let Some(topic) = publish.topic.clone() {
            let map = self.broker.shards.map_without_hold(&topic).await;
            let submission = self.publish(publish, &map);
            submit(&self.broker, submission).await;
        }
        let mut outcomes = Vec::new();
        for report in reports {
            outcomes.extend(self.report(report, awaited.is_some(), resend).await);
        }
        if let (Some(id), Some(link)) = (awaited, &self.link) {
            let publisher = (Arc::clone(&link.handle), link.connection);
            let _detached = runtime::spawn(answer(publisher, id, outcomes));
        }
    }

    /// The positions in a message, if the client may publish it.
    fn reports(&self, publish: &Publish) -> Vec<Outgoing> {
        let (Some(topic), Some(link)) = (&publish.topic, &self.link) else {
            return Vec::new();
        };
        if !self.context.rights.may_publish(topic) {
            return Vec::new();
        }
        let message = self.outgoing(link, topic.clone(), publish.clone(), true);
        self.broker.tracking.reports(&message)
    }

    /// Submits the positions of one device. Returns the receiver of their outcome, if the client
    /// waits for it.
    async fn report(
        &mut self,
        message: Outgoing,
        is_awaited: bool,
        resend: bool,
    ) -> Option<Outcome> {
        let broker = Arc::clone(&self.broker);
        let map = broker.shards.map_without_hold(&message.topic).await;
        let shard = map.of_topic(&message.topic);
        let topic = message.topic.clone();
        let (region, device) = broker.tracking.geo.input(&topic)?;
        self.context.published_about(device, &broker);
        let link = self.link.as_mut()?;
        let device = link.locate(&broker, shard, region, device);
        link.published.add(shard);
        let (done, outcome) = oneshot::channel();
        let waiter = match is_awaited {
            true => FixesWaiter::Part {
                publisher: Some((Arc::clone(&link.handle), link.connection)),
                done,
            },
            false => FixesWaiter::None,
        };
        let fixes = Box::new(FixesPublish {
            device: device.key,
            item: FixesItem {
                message,
                once: None,
                resend,
                connection: None,
                carrier: carrier(&broker, link.connection),
                part: None,
            },
            is_redirected: false,
            waiter,
        });
        let submission = match device.crossing {
            None => Submission::Fixes(shard, fixes),
            Some((region, before)) => {
                let crossing = Crossing {
                    region,
                    before,
                    fixes,
                };
                Submission::Crossing(shard, Box::new(crossing))
            }
        };
        // Parts of a large message are routed one by one.
        let map = (!submission.may_need_parts()).then_some(map);
        submit(&broker, Some(submission)).await;
        drop(map);
        is_awaited.then_some(outcome)
    }

    /// Answers a publication that is in the log. A message to a feed is answered the second time:
    /// when the message and the positions in it are there.
    pub(super) fn committed(&mut self, id: PacketId) {
        let mut awaited = self.context.awaited.iter();
        match awaited.position(|awaited| *awaited == id) {
            Some(at) => {
                self.context.awaited.swap_remove(at);
            }
            None => self.session.published(id, Ok(Matched::Some)),
        }
    }
}

/// Tells the connection when all positions of a message are in the log. If some are not, the client
/// has to send the message again, over a new connection: the message itself may be in the log.
async fn answer(
    (session, connection): (Arc<SessionHandle>, ConnectionId),
    id: PacketId,
    outcomes: Vec<Outcome>,
) {
    for outcome in outcomes {
        if !matches!(outcome.await, Ok(Ok(()))) {
            return session.refuse(connection, ReasonCode::ServerUnavailable);
        }
    }
    session.notify(connection, Mail::Published(id));
}
