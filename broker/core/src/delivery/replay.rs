//! Past events for subscriptions that begin at a time, or behind an event.
//!
//! `SUBSCRIBE ─► **start** ─► offsets ─► **reader** ─► pages ─► the connection`.

mod reader;
mod start;

pub use reader::{ReplayPage, ReplayReader};
pub use start::{ReplayRefusal, ReplayStart};
