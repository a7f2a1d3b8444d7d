//! CoAP without sockets (RFC 7252): one client's requests, and the notifications for it.
//!
//! `datagram ─► message ─► **exchange** ─► request`, and back. No code here uses a socket or a
//! clock. The library `coap-lite` reads and writes the messages. This crate adds the rules for
//! datagrams that are lost, doubled or late.
#![forbid(unsafe_code)]

mod allowance;
mod block;
mod exchange;
mod message;
mod outbox;
mod repeats;
mod transfer;

pub use exchange::{Exchange, ExchangeEvent, ExchangeOptions};
pub use message::{CoapRequest, Method, Notification, RequestId, Response, Status};

#[cfg(test)]
mod tests;
