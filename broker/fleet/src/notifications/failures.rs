//! Shows the messages that were not delivered, with the causes that each reader may know.

use meridian_auth::Scope;
use meridian_base::problems::Problems;
use meridian_node::node::Node;
use serde::Serialize;
use utoipa::ToSchema;

use super::recipient::{Channel, RuleRecipient};

/// A recipient whose last message has failed.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct DeliveryFailure {
    pub recipient: RuleRecipient,
    /// The cause, in English.
    pub error: String,
}

impl DeliveryFailure {
    /// The failure with the cause that `scope` may read.
    pub(crate) fn shown_to(self, scope: &Scope) -> Self {
        DeliveryFailure {
            error: cause(scope, &self.recipient, self.error),
            recipient: self.recipient,
        }
    }
}

/// The result of a test for one recipient.
#[derive(Serialize, ToSchema)]
pub struct TestMessage {
    recipient: RuleRecipient,
    /// The cause of a failure, in English; null if the message was accepted.
    #[schema(required)]
    error: Option<String>,
}

impl TestMessage {
    pub(crate) fn new(
        scope: &Scope,
        recipient: RuleRecipient,
        error: Option<impl ToString>,
    ) -> Self {
        TestMessage {
            error: error.map(|error| cause(scope, &recipient, error.to_string())),
            recipient,
        }
    }
}

/// The cause of a failed mail names servers of the provider, so a tenant does not get it.
fn cause(scope: &Scope, recipient: &RuleRecipient, error: String) -> String {
    match scope.tenant().is_some() && recipient.channel == Channel::Mail {
        true => "the mail was not sent: check the address, or ask the operator of the cluster"
            .to_owned(),
        false => error,
    }
}

/// Shows failed messages as problems of this node. All users read those, so they have no cause,
/// which may name a recipient.
pub(crate) struct FailureReports {
    code: &'static str,
    noun: &'static str,
    problems: Problems,
    reported: Vec<String>,
}

impl FailureReports {
    pub(crate) fn new(code: &'static str, noun: &'static str, node: &Node) -> Self {
        FailureReports {
            code,
            noun,
            problems: node.cluster.problems.clone(),
            reported: Vec::new(),
        }
    }

    /// Reports the rules or schedules with these ids, and resolves all others.
    pub(crate) fn replace(&mut self, ids: Vec<String>) {
        for id in self.reported.iter().filter(|id| !ids.contains(id)) {
            self.problems.resolve(self.code, id);
        }
        for id in &ids {
            let reason = format!("a message of the {} {id} was not delivered", self.noun);
            let next_step = "read the cause in the dashboard or in the log, and correct the \
                recipient or the section `notifications`; the node tries again by itself";
            (self.problems).report(self.code, id, reason, next_step.to_owned());
        }
        self.reported = ids;
    }
}
