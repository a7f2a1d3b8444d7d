//! The way by which the messages of the notifier leave the node.

use meridian_node::node::Node;

use super::queue::DueMessage;
use super::retry::RetryPause;
use super::rule::AlertRule;
use crate::saved::SavedSettings;

/// Delivers the messages of rules: to the channels of the configuration, or to a simulation.
pub trait RuleTransport: Send + Sync + 'static {
    /// The backlog of the rule keeps its text, and users read it.
    type Error: std::error::Error + Send;

    /// Returns when the message is accepted. It needs a time limit, because the next messages to
    /// the recipient wait for it. The future is dropped when the lead ends.
    fn send(
        &self,
        node: &Node,
        rule: &SavedSettings<AlertRule>,
        due: &DueMessage,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// The pause before a message that has failed with this error is tried again.
    fn pause_after(&self, _error: &Self::Error) -> RetryPause {
        RetryPause::Growing
    }
}
