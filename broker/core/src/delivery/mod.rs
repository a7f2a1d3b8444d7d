//! Delivers committed events to subscribers.
//!
//! `apply ─► **effects** ─► **dispatch** ─► mailboxes`, on each node, for live subscribers.
//! `event log ─► **handover** ─► home shards`, on the leader, for queues of persistent sessions.
//!
//! - `following` gets the events of shards without a replica here from other nodes.
//! - `choices` and `redelivery` choose the members of shared subscriptions.
//! - `items` decides whether a queue gets a copy of a message, or a reference to its event.
//! - `queue_upkeep` runs the leader's work on references: `ref_expiry` with its `lag_alarm` and
//!   `stuck_homes`, `orphans` with `recalls`, and `absent_members`. `moving_groups` keeps new
//!   events behind the orphans.
//! - `replay` reads past events for a subscription.
//! - `routes` keeps the subscriptions of this node equal to those in the state of the shards.
//! - `follow_ups` does the work that `apply` leaves for the leader, such as that of `wills`.

mod absent_members;
mod backlog_budget;
mod choices;
mod client_cursor;
mod dispatch;
mod effects;
mod follow_ups;
mod following;
mod handover;
mod homes;
mod items;
mod lag_alarm;
mod lanes;
mod missed_events;
mod moving_groups;
mod offline_queue;
mod orphans;
mod parts;
mod purge;
mod queue_fill;
mod queue_upkeep;
mod queued_subscribers;
mod recalls;
mod redelivery;
mod ref_expiry;
mod replay;
mod routes;
mod stuck_homes;
mod wills;

pub use dispatch::Dispatch;
pub use effects::{ShardEffects, end_subscribers};
pub(crate) use follow_ups::has_light_nodes;
pub use follow_ups::{FollowUp, FollowUps, run as run_follow_ups};
pub use following::{Following, RetainedScanQuestion};
pub use handover::run as run_handover;
pub use offline_queue::OfflineQueueLimit;
pub use purge::run as run_purge;
pub(crate) use queue_upkeep::QueueUpkeep;
pub use queued_subscribers::queued_subscribers;
pub use redelivery::{RedeliveryQueue, ReturnedMessage, run as run_redeliveries};
pub use replay::{ReplayPage, ReplayReader, ReplayRefusal, ReplayStart, add_new_shards};
pub use routes::SessionRoutes;
