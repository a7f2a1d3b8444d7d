//! The sessions that a node knows: their mailboxes, and the subscriptions that fill them.

mod backlog;
mod client_connection;
mod connection_id;
mod filters;
mod handle;
mod levels;
mod mail;
mod registry;
mod route;
mod shared;
mod shared_delivery;
mod subscriptions;

use std::time::Duration;

pub use backlog::{Backlog, BacklogSnapshot, SLOW_AFTER_MS};
pub use client_connection::ClientConnection;
pub use connection_id::{ConnectionId, ConnectionIds};
pub use filters::Filters;
pub use handle::{MailboxLimits, MailboxRefusal, SessionHandle, SessionHome, TakenMail};
pub use levels::{Levels, SubscribedLevels};
pub use mail::Mail;
pub use registry::{PerUser, Registry, SessionQuota};
pub use route::{MessageSource, Route, RouteOptions};
pub use shared::{Division, SharedStrategy, has_device};
pub use shared_delivery::SharedDelivery;
pub use subscriptions::{Audience, Recipient, Subscriptions};

/// How long a CONNECT waits for an earlier connection of the client. That one reads the packets it
/// has received, and has its end logged, which may take the election of a new leader.
pub const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);
