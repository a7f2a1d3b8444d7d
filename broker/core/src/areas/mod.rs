//! Geo-subscriptions: the devices in a box, a circle or a fence, and how they change.
//!
//! `event logs ─► **areas** ─► connections, HTTP streams`. A client first gets the last reported
//! position of each device in its area, then each further one, and a notice when a device leaves.
//!
//! The members of a group (`$share/…`) divide the devices. Each node knows the connected members,
//! and selects the same one for a device.
//!
//! - `filter` reads the filters of clients.
//! - `members` calculates which devices entered, moved and left; pure code.
//! - `subscription` is the view of one client; `follower` keeps all of them up to date.
//! - `remembered` limits the devices in the areas of one client.
//! - `position_log` is the interface to the shards. `shard_positions` reads the replicas of this
//!   node, and for other shards it has `position_questions` and a `position_cache`.

#[cfg(test)]
mod fake_positions;
mod filter;
mod follower;
mod members;
mod position_cache;
mod position_log;
mod position_questions;
mod remembered;
mod shard_positions;
mod subscription;

pub use filter::{
    AreaError, AreaFilter, GroupMember, SubscribedArea, all_positions, position_topics,
};
pub use follower::{Areas, run};
pub use members::AreaChange;
pub use position_log::{AreaDevices, Events, LastPosition, NextLocation, NotFetched, PositionLog};
pub use remembered::{AreaDeviceCount, too_many_devices};
pub use shard_positions::ShardPositions;
pub use subscription::{AreaProgress, AreaSubscription, DeviceChange, Start};
