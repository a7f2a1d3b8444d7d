//! Past events, page by page: from the history, or from the event logs for a client that follows
//! them, and while the history is not ready.
//!
//! `request ─► paging ─► stored, or events and newest ─► page`.

mod error;
pub mod event_log;
pub mod events;
pub mod nearby;
mod newest;
mod paging;
mod request;
pub mod stored;

pub use error::HistoryQueryError;
pub use paging::page;
pub use request::{EventOrder, EventPage, HistoryRequest, StoredEvents, TimeRange};
