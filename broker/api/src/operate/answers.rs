//! The answers of the routes for operators, which the commands read with the same types.
//!
//! The commands also call nodes of release 0.3, so a member that is added must be optional.

pub use super::ShardAnswer;
pub use super::clients::{ClientAnswer, ClientDetails, PastConnectionAnswer};
pub use super::cluster::ShardComparison;
pub use super::node_answer::NodeAnswer;
pub use super::regions::{RegionAnswer, RegionState};
pub use super::shard_recovery::{RECOVERY_FAILED, RECOVERY_RUNS, ShardRecoveryPlan};
pub use super::sinks::{SinkTest, SinkTestResult};
pub use super::trace::TraceLine;
