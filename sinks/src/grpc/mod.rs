//! Events to a custom receiver over gRPC, in any language. The file
//! `proto/schema/meridian/sink/sink.proto` defines the guarantees of both sides.
//!
//! `batch ─► requests below the usual size limit of servers ─► Write ─► response`. A receiver that
//! stores the cursors together with the events gets each event exactly once. For other receivers,
//! the broker stores the cursors.

mod codec;
mod connection;
mod options;
mod request;
mod sink;

/// Generated client and server code. The server is for receivers written in Rust.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    reason = "generated; the schema documents it"
)]
pub mod service {
    include!("../../../proto/generated/service/meridian.sink.v1.rs");
}

pub use options::GrpcOptions;
pub use sink::GrpcSink;
