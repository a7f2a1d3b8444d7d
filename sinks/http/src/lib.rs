//! HTTP requests from the broker to external servers, with the same limits for all of them.
//!
//! Requests follow no redirect, use no proxy from the environment, and connect to no forbidden
//! address. A certificate must be signed by the configured authorities.

mod address;
mod answer;
mod target;

pub use address::{is_loopback_name, refuse_metadata_address};
pub use answer::{reason, retry_after};
pub use target::HttpTarget;
