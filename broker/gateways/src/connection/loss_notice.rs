//! Tells a client which events its session has lost.
//!
//! `record of the session ─► **loss notice** ─► client`. A client gets only topics to which it has
//! subscribed [MQTT-3.3.2-3], so the record keeps the losses until it has.

use meridian_base::runtime;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::session::Delivery;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::{event_id, log};
use serde_json::json;

use super::scope::SessionScope;

/// Each client may subscribe to this topic, which is only about its own session.
pub(super) const LOSS_TOPIC: &str = "$SYS/session/lost";
/// The handle of a notice's delivery.
pub(super) const NOTICE_HANDLE: u64 = u64::MAX;

/// The last notice of a connection. Most have none.
#[derive(Default)]
pub(super) struct LossNotice(Option<Box<SentNotice>>);

struct SentNotice {
    lost: Vec<log::LostEvents>,
    is_acknowledged: bool,
}

impl LossNotice {
    /// Sends a notice, unless the client has this one or still has to acknowledge another. Returns
    /// the QoS with which it was sent.
    pub(super) fn send(
        &mut self,
        scope: &mut SessionScope<'_>,
        lost: Vec<log::LostEvents>,
    ) -> Option<QoS> {
        let last = self.0.as_ref();
        if lost.is_empty() || last.is_some_and(|last| !last.is_acknowledged || last.lost == lost) {
            return None;
        }
        let (subscriptions, filter) = (
            &scope.broker.dispatch.subscriptions,
            TopicFilter::from_static(LOSS_TOPIC),
        );
        let options = subscriptions.get(&scope.link.handle, &filter)?.options;
        let qos = options.qos.min(QoS::AtLeastOnce);
        let delivery = Delivery {
            topic: TopicName::from_static(LOSS_TOPIC),
            payload: payload(&lost).into(),
            qos,
            retain: false,
            properties: PublishProperties::default(),
            subscription_ids: options.subscription_id.into_iter().collect(),
            expires: None,
            packet_id: None,
            handle: NOTICE_HANDLE,
        };
        scope.session.deliver(delivery, runtime::now()).ok()?;
        let is_acknowledged = false;
        self.0 = Some(Box::new(SentNotice {
            lost,
            is_acknowledged,
        }));
        Some(qos)
    }

    /// The client has the last notice. Returns its losses.
    pub(super) fn acknowledged(&mut self) -> Vec<log::LostEvents> {
        self.0.as_mut().map_or_else(Vec::new, |last| {
            last.is_acknowledged = true;
            last.lost.clone()
        })
    }
}

fn payload(lost: &[log::LostEvents]) -> String {
    let of_shard = |lost: &log::LostEvents| {
        json!({
            "shard": lost.source,
            "count": lost.count,
            "first_event_id": event_id(&lost.source, lost.first_offset),
            "last_event_id": event_id(&lost.source, lost.last_offset),
            "from_ts": 1000 * lost.first_s,
            "to_ts": 1000 * lost.last_s + 999,
        })
    };
    let lost: Vec<_> = lost.iter().map(of_shard).collect();
    json!({"schema": "meridian.lost.v1", "lost": lost}).to_string()
}
