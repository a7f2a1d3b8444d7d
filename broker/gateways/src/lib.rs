//! The ways into the broker: listeners, MQTT connections, and devices over HTTP and CoAP.
//!
//! `socket ─► listener ─► connection or ingest ─► meridian-core`.

pub mod connection;
mod frequency;
pub mod http;
pub mod ingest;
pub mod listener;
