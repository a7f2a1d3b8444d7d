//! HTTP requests from the broker to external servers, with the same limits for all of them.
//!
//! Requests follow no redirect, use no proxy from the environment, and connect to no forbidden
//! address. A certificate must be signed by the configured authorities.

mod address;
mod answer;
mod client;
mod error;
mod request;
mod target;

pub use address::{is_loopback_name, refuse_metadata_address};
pub use answer::{ServerAnswer, reason};
pub use client::{HttpClient, HttpClientLimits};
pub use error::HttpSendError;
pub use request::OutgoingRequest;
pub use target::HttpTarget;
