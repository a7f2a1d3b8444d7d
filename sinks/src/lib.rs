//! Delivers events to external systems: the [`Sink`] trait, the pipeline that drives every sink,
//! and the sinks.
//!
//! `event log ─► **pipeline** ─► sink ─► confirmed ─► cursor`. Each sink reads the event log from
//! its own cursor. The cursor moves only after the destination has confirmed the events, and a sink
//! that fails or hangs does not delay the others. The crate knows events, but no MQTT sessions.

mod any;
mod batch;
mod clock;
mod cursor_store;
mod dead_letters;
mod driver;
pub mod file;
mod filter;
mod foreign_cursors;
pub mod grpc;
mod hex;
pub mod json;
pub mod kafka;
pub mod mqtt;
pub mod objects;
mod pipeline;
mod pipeline_options;
pub mod redis;
mod replay;
mod replay_retry;
mod secret;
mod sink;
mod staggered;
mod status;
mod stream;
mod template;
pub mod timescale;
pub mod webhook;

pub use any::AnySink;
pub use cursor_store::CursorStore;
pub use dead_letters::DeadLetters;
pub use filter::Filter;
pub use kafka::tokens::{AccessTokens, ClientCredentials, TokenSource};
pub use meridian_events::TopicSelector;
pub use meridian_http_client as http;
pub use pipeline::Pipeline;
pub use pipeline_options::PipelineOptions;
pub use replay::{ReplayBound, ReplayError, ReplayRange, ReplayRequest, ReplayState, ReplayStatus};
pub use secret::ConfiguredSecret;
#[allow(deprecated, reason = "sinks with the earlier name keep working")]
pub use sink::FarSide;
pub use sink::{
    Confirmed, Content, Cursors, DestinationScope, Event, EventRecord, EventSource, Growth,
    ReadError, Record, Sink, SinkError,
};
pub use staggered::first_success;
pub use status::{Lag, SinkState, SinkStatus};
pub use stream::{TlsFiles, resolve};
