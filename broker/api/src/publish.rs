//! Publishes a message of the API, with the same limits as for clients.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_core::broker::{Broker, count_refused};
use meridian_core::decision::PublicationRefusal;
use meridian_core::router::{Owner, RoutedMessage, text};
use meridian_core::tenants::ClientTenant;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::topics;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::devices::without_internals;
use crate::http::request;

/// Room for the JSON around a payload, bytes: more than the longest topic needs.
const FRAME_BYTES_MAX: usize = 512 << 10;
/// Longest wait until this node has applied the positions that it has published.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A message. It has `payload` or `payload_base64`, not both.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Publish)]
struct PublishBody {
    /// Topic name without wildcards, not below `$`.
    topic: String,
    payload: Option<String>,
    #[schema(content_encoding = "base64")]
    payload_base64: Option<String>,
    /// Content type of the payload (MQTT 5.0): `application/x-protobuf` for fixes in protobuf.
    content_type: Option<String>,
    /// 0, the default, or 1.
    #[serde(default)]
    #[schema(maximum = 1)]
    qos: u8,
    #[serde(default)]
    retain: bool,
}

/// Publish a message; if it must be stored, the answer is sent when it is durable.
#[utoipa::path(
    post, path = "/api/v1/publish", operation_id = "publish",
    request_body = PublishBody,
    responses((status = 204, description = "The message was published"), (status = 503)),
)]
pub(super) async fn publish(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<(Extension<AuditedObject>, StatusCode), HttpProblem> {
    let packet_max = api.node.broker.session_limits.max_packet as usize;
    // Base64 makes four characters of three bytes; JSON text seldom needs more.
    let body = read_body(body, 2 * packet_max + FRAME_BYTES_MAX).await?;
    let now_ms = api.node.broker.dispatch.clocks.message_ms();
    let message = message(request::object(&body)?, packet_max, now_ms)?;
    if !api.node.broker.access.open().may_publish(&message.topic) {
        return Err(HttpProblem::forbidden("only the broker publishes to this topic").at("/topic"));
    }
    if !topics::is_covered(&api.node, caller.scope(), &message.topic) {
        return Err(HttpProblem::forbidden("the topic is not in one of your regions").at("/topic"));
    }
    require_own_devices(&api.node, caller.scope(), &message).await?;
    let object = AuditedObject(message.topic.as_str().to_owned());
    let published = publish_for(&api.node.broker, &caller, message).await;
    published.map(|()| (Extension(object), StatusCode::NO_CONTENT))
}

/// Refuses positions for devices of regions outside `scope`. Such a position would move its device,
/// with its description, to the caller.
async fn require_own_devices(
    node: &Node,
    scope: &Scope,
    message: &RoutedMessage,
) -> Result<(), HttpProblem> {
    if scope.has_all_regions() {
        return Ok(());
    }
    let tracking = &node.broker.tracking;
    let of_feed = tracking.reports(message);
    let messages = of_feed.iter().chain([message]);
    let devices = Vec::from_iter(messages.filter_map(|one| tracking.geo.input(&one.topic)));
    let key_of = |(region, device): &(&str, &str)| tracking.device_key(region, device).into_owned();
    let keys = Vec::from_iter(devices.iter().map(key_of));
    let states = DeviceStates::read(node, scope, &keys).await?;
    for ((region, device), key) in devices.into_iter().zip(&keys) {
        // Until its first position, a device is in the region of its description.
        #[expect(
            clippy::disallowed_methods,
            reason = "a hidden vehicle must refuse the position"
        )]
        let vehicle = node
            .vehicles()
            .of(region, device)
            .filter(|_| states.view(key).is_none());
        let described = vehicle
            .as_ref()
            .and_then(|vehicle| vehicle.region.as_deref());
        let is_outside = |region: &str| !scope.has_region(region);
        if is_outside(region) || states.is_hidden(key) || described.is_some_and(is_outside) {
            let detail =
                format!("device {device} is not in one of your regions: ask an admin to move it");
            return Err(HttpProblem::forbidden(detail).at("/topic"));
        }
    }
    Ok(())
}

/// Publishes a message. That of a tenant counts for its limits and its bill, as those of its
/// clients do.
async fn publish_for(
    broker: &Broker,
    caller: &Caller,
    mut message: RoutedMessage,
) -> Result<(), HttpProblem> {
    let join = |tenant| (broker.tenant_rates).join(Arc::clone(tenant), &broker.tenant_usage);
    let of_caller = caller.scope().tenant().map(join);
    let mut _reserved = None;
    if let Some(of_caller) = &of_caller {
        take_limits(broker, of_caller, &message).await?;
        if message.retain {
            message.owner = Owner {
                user: caller.scope().user().and_then(text),
                // The role of the caller has allowed it, so no access rule may purge it.
                has_rules: true,
            };
        }
        let reserved = broker.retained_quota.reserve(&message, &broker.shards);
        let reserved = reserved.await.map_err(|error| {
            without_internals(caller, HttpProblem::unavailable(error.to_string()))
        })?;
        _reserved = reserved.map_err(|_| {
            count_refused(PublicationRefusal::OverQuota);
            HttpProblem::too_many(match broker.memory.is_short() {
                true => "the node has no room for further retained messages",
                false => {
                    "you have reached limits.max_retained_per_user or \
                     limits.max_retained_bytes_per_tenant: clear some of your messages"
                }
            })
        })?;
    }
    let bytes = message.payload.len();
    let is_judged = message.qos > QoS::AtMostOnce && broker.tracking.reads(&message.topic);
    let judging = is_judged.then(|| broker.shards.map().of_topic(&message.topic));
    let published = broker.publish(message).await;
    published
        .map_err(|error| without_internals(caller, HttpProblem::unavailable(error.to_string())))?;
    if let Some(shard) = judging.map(|index| broker.shards.get(index))
        && !shard.leading.leads()
    {
        // The leader has answered. The caller's next request reads the replica of this node.
        let _is_stored_anyway = shard.catch_up(CATCH_UP_TIMEOUT).await;
    }
    if let Some(of_caller) = of_caller {
        of_caller.meter.received(bytes);
    }
    Ok(())
}

/// Counts a message against the limits of a tenant, or refuses it.
async fn take_limits(
    broker: &Broker,
    of_caller: &ClientTenant,
    message: &RoutedMessage,
) -> Result<(), HttpProblem> {
    let name = &of_caller.tenant.name;
    if let Some(ready) = of_caller.ready() {
        let detail = format!("tenant {name} publishes faster than its limit publish_rate");
        let wait = ready.saturating_duration_since(runtime::now());
        return Err(HttpProblem::too_many(detail).retry_after(wait));
    }
    let is_admitted = broker
        .admits_device(&of_caller.tenant, &message.topic)
        .await;
    if !is_admitted.map_err(|error| HttpProblem::unavailable(error.to_string()))? {
        count_refused(PublicationRefusal::TooManyDevices);
        return Err(HttpProblem::forbidden(format!(
            "tenant {name} has as many devices as its limit allows: delete one, or have the limit raised"
        )));
    }
    // If this message uses up the rate, the next one is refused.
    let _ready = of_caller.take_rate(&broker.tracking, message);
    Ok(())
}

fn message(
    publish: PublishBody,
    packet_max: usize,
    received_ms: i64,
) -> Result<RoutedMessage, HttpProblem> {
    let topic = Text::new(Bytes::from(publish.topic))
        .map_err(|error| HttpProblem::invalid("/topic", error.to_string()))?;
    let topic =
        TopicName::new(topic).map_err(|error| HttpProblem::invalid("/topic", error.to_string()))?;
    let (field, payload) = match (publish.payload, publish.payload_base64) {
        (payload, None) => ("/payload", payload.unwrap_or_default().into_bytes()),
        (None, Some(encoded)) => {
            let decoded = STANDARD.decode(encoded);
            let decoded = decoded
                .map_err(|error| HttpProblem::invalid("/payload_base64", error.to_string()))?;
            ("/payload_base64", decoded)
        }
        (Some(_), Some(_)) => {
            return Err(HttpProblem::invalid(
                "/payload",
                "use either payload or payload_base64, not both",
            ));
        }
    };
    let content_type = publish
        .content_type
        .map(|name| Text::new(Bytes::from(name)))
        .transpose()
        .map_err(|error| HttpProblem::invalid("/content_type", error.to_string()))?;
    // An identifier and a length come before it [MQTT-3.3.2.3.9].
    let properties = content_type.as_ref().map_or(0, |name| 3 + name.len());
    let packet = packet_bytes(topic.as_str().len(), properties, payload.len());
    if packet > packet_max {
        let detail = format!(
            "the message needs a packet of {packet} bytes; the limit is {packet_max} (limits.max_packet)"
        );
        return Err(HttpProblem::too_large(field, detail));
    }
    let qos = match publish.qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        other => {
            return Err(HttpProblem::invalid(
                "/qos",
                format!(
                    "must be 0 or 1, not {other}: repeated HTTP requests cannot be detected, so QoS 2 is not possible"
                ),
            ));
        }
    };
    Ok(RoutedMessage {
        topic,
        payload: payload.into(),
        qos,
        retain: publish.retain,
        properties: PublishProperties(content_type.map(|content_type| {
            Box::new(MessageProperties {
                content_type: Some(content_type),
                ..Default::default()
            })
        })),
        publisher: Text::from_static(""),
        owner: Owner::default(),
        received_ms,
    })
}

/// The size of a client's QoS 1 PUBLISH; `properties` is the size of its properties [MQTT-3.3].
fn packet_bytes(topic: usize, properties: usize, payload: usize) -> usize {
    let remaining = 2 + topic + 2 + length_bytes(properties) + properties + payload;
    1 + length_bytes(remaining) + remaining
}

/// A length takes a byte for each seven bits [MQTT-1.5.5].
fn length_bytes(length: usize) -> usize {
    (1..4).find(|bytes| length < 1 << (7 * bytes)).unwrap_or(4)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use meridian_mqtt::codec::{PACKET_BYTES_MAX, encode};
    use meridian_mqtt::packet::{Packet, PacketId, Publish as PublishPacket, Version};

    use super::*;

    #[test]
    fn a_message_counts_as_the_packet_that_it_would_be() {
        for payload in [
            0, 1, 121, 122, 123, 16_000, 16_375, 16_376, 16_377, 2_097_200,
        ] {
            let packet = Packet::Publish(PublishPacket {
                dup: false,
                qos: QoS::AtLeastOnce,
                retain: false,
                topic: meridian_core::router::topic("a"),
                packet_id: PacketId::new(1),
                topic_alias: None,
                subscription_ids: Vec::new(),
                properties: PublishProperties::default(),
                payload: Bytes::from(vec![0; payload]),
            });
            let mut out = BytesMut::new();
            encode(&packet, Version::V5, PACKET_BYTES_MAX, &mut out).unwrap();
            assert_eq!(packet_bytes(1, 0, payload), out.len(), "{payload}");
        }
    }
}
