//! Forwards events to another MQTT broker, and subscribes there for a bridge.
//!
//! `pipeline ─► **mqtt** ─► PUBLISH, QoS 1, confirmed by PUBACK ─► cursor`. Delivery is at least
//! once and in order; `event_id` identifies duplicates. The sink uses this project's own codec,
//! which reports why a packet is refused. A client library that sends messages again by itself
//! would compete with the pipeline's retries.

mod bridge;
mod connection;
mod flight;
mod options;
mod pace;
mod sink;
mod subscriber;
mod topic;

pub use bridge::BridgePrefixes;
pub use options::MqttOptions;
pub use sink::MqttSink;
pub use subscriber::{MqttSubscriber, SubscriberEvent, SubscriberOptions};
