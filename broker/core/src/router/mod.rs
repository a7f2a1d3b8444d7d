//! Maps topics to shards.

mod current_map;
mod outgoing;
mod protobuf;
mod shard_map;
mod sharding;

pub use current_map::CurrentMap;
pub use outgoing::{Owner, RoutedMessage, alert_topic, position_topic};
pub use outgoing::{fence_id, qos, text, topic};
pub use shard_map::fnv1a;
pub use shard_map::{MoveStage, Reach, SHARDS_MAX, ShardIndex, ShardMap};
pub use sharding::Sharding;
