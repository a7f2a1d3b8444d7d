//! Events to a custom receiver over gRPC, in any language. The file
//! `proto/schema/meridian/sink/sink.proto` defines the guarantees of both sides.
//!
//! `batch ─► requests below the usual size limit of servers ─► Write ─► response`. A receiver that
//! stores the cursors together with the events gets each event exactly once. For other receivers,
//! the broker stores the cursors.

mod call;
mod connection;
mod options;
mod request;
mod sink;

pub use options::GrpcOptions;
pub use sink::GrpcSink;
