//! Past events, page by page: from the history, or from the event logs for a client that follows
//! them, and while the history is not ready.
//!
//! `request ─► paging ─► stored, or events and newest ─► page`.

pub mod alerts;
mod divided_period;
mod error;
pub(crate) mod event_log;
pub(crate) mod events;
pub mod figures;
pub(crate) mod nearby;
mod newest;
mod paging;
pub mod past_positions;
mod request;
pub mod stored;

pub use error::HistoryQueryError;
pub use paging::page;
pub use request::{EventOrder, EventPage, HistoryRequest, StoredEvents, TimeRange};
