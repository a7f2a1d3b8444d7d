//! An MQTT broker that knows the positions of devices.
//!
//! Composes the parts: connections, sessions, router, shards, delivery. The path of one PUBLISH is
//! `listener` ─► `connection` ─► `router` ─► `shards` (the log) ─► `delivery` ─► subscribers and
//! sinks. It never turns back.

pub mod admin;
pub mod agreed;
pub mod areas;
pub mod audit;
pub mod auth;
pub mod backup;
mod bridge_state;
pub mod broker;
pub mod bucket;
pub mod certificates;
pub mod cli;
pub mod client_trace;
pub mod clock;
pub mod cluster;
pub mod config;
pub mod connection;
pub mod counters;
mod dead_letters;
pub mod delivery;
pub mod descriptors;
pub mod device_rates;
pub mod geo;
mod http;
pub mod ingest;
pub mod limit_log;
pub mod listener;
pub mod log_pace;
mod log_queue;
pub mod memory;
pub mod node;
mod offset;
pub mod peer;
pub mod problems;
pub mod push;
pub mod references;
pub mod reload;
mod replicas;
pub mod request_headers;
pub mod router;
pub mod runtime;
pub mod secret;
pub mod server;
pub mod session;
pub mod shards;
pub mod sinks;
mod small_file;
mod spans;
pub mod startup;
pub mod sys;
pub mod telemetry;
pub mod throttle;
pub mod tls;
pub mod tracking;

pub use meridian_access as access;
