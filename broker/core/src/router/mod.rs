//! Maps topics to shards.

mod current_map;
mod outgoing;
mod protobuf;
mod shard_map;
mod sharding;

pub use current_map::CurrentMap;
pub use outgoing::{
    Owner, RoutedMessage, alert_topic, correction_topic, fence_id, figures_topic, position_topic,
    qos, text, topic,
};
pub use shard_map::{MoveStage, Reach, SHARDS_MAX, ShardIndex, ShardMap, fnv1a};
pub use sharding::Sharding;
