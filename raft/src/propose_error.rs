//! The reasons why a group does not apply a command.

use meridian_proto::NodeId;

/// Reason why a command was not applied, or may not have been.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// Not applied: this node does not lead the group.
    #[error("this node is not the leader of the group{}", .leader.map(|id| format!(": node {id} is")).unwrap_or_default())]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// Not applied: this node's disk has no room for it.
    #[error("the disk is nearly full")]
    NoSpace,
    /// Not applied: the group has stopped.
    #[error("the group has stopped")]
    Stopped,
    /// The outcome is unknown: the command may still be applied.
    #[error("the outcome of the command is unknown")]
    Unknown,
}
