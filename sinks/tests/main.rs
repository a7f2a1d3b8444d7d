//! The tests of the sinks, in one program, so that the client libraries are linked once.

#[path = "support/certificates.rs"]
mod certificates;
mod file;
mod grpc;
mod kafka;
mod mqtt;
mod objects;
mod pipeline;
#[path = "support/receiver.rs"]
mod receiver;
mod redis;
mod replay;
#[path = "support/s3.rs"]
mod s3;
mod support;
mod timescale;
mod webhook;

// For the S3 server, which the tests of other crates share.
use support::process::free_port;
