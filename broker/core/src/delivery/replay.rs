//! Past events for subscriptions that begin at a time, or behind an event.
//!
//! `SUBSCRIBE ─► **start** ─► offsets ─► **reader** ─► pages ─► the connection`.

mod new_shards;
mod reader;
mod start;

pub use new_shards::add_new_shards;
pub use reader::{ReplayPage, ReplayReader};
pub use start::{ReplayRefusal, ReplayStart};
