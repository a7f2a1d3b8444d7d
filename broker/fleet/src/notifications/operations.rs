//! Saves and tests rules for a caller. [`crate::saved`] lists, finds and removes them.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::runtime::join_all;
use meridian_core::agreed::LogVersion;
use meridian_node::node::Node;

use super::backlog::failures_of;
use super::failures::{DeliveryFailure, TestMessage};
use super::options::NotificationOptions;
use super::queue::DueMessage;
use super::recipient::Channel;
use super::rule::AlertRule;
use super::transport::RuleTransport;
use crate::saved::{RuleMistake, SavedSettings, SavedSettingsError, WantedSettings, fence_id};

/// Adds or replaces a rule. `options` must have the channels of its recipients.
pub async fn save_rule(
    node: &Node,
    scope: &Scope,
    options: &NotificationOptions,
    id: &str,
    rule: AlertRule,
) -> Result<Arc<SavedSettings<AlertRule>>, SavedSettingsError> {
    let wanted = wanted_rule(node, scope, id, rule)?;
    wanted.settings.check(options)?;
    let format = &node.broker.tracking.log_format;
    if wanted.settings.needs_release_0_4() && !format.may_write(LogVersion::V7).await {
        return Err(SavedSettingsError::MixedReleases);
    }
    wanted.save(node, scope).await
}

/// The rule with the regions and the fences of its owner.
pub(super) fn wanted_rule(
    node: &Node,
    scope: &Scope,
    id: &str,
    rule: AlertRule,
) -> Result<WantedSettings<AlertRule>, SavedSettingsError> {
    let mut wanted = WantedSettings::new(node, scope, id, rule)?;
    if let Some(tenant) = &wanted.tenant {
        // First, because the other checks would tell which services exist.
        refuse_services(&wanted.settings)?;
        for fence in &mut wanted.settings.fences {
            *fence = fence_id(node, tenant, fence);
        }
    }
    Ok(wanted)
}

/// A service writes to the chats of the provider, or at its cost.
fn refuse_services(rule: &AlertRule) -> Result<(), RuleMistake> {
    for (field, recipients) in [
        ("/recipients", rule.recipients.as_slice()),
        ("/escalation/recipients", rule.further_recipients()),
    ] {
        let mut channels = recipients.iter().map(|recipient| recipient.channel);
        if let Some(at) = channels.position(|channel| channel == Channel::Service) {
            let detail = "a rule of a tenant may use only the channels page, mail and browser";
            return Err(RuleMistake::new(format!("{field}/{at}"), detail));
        }
    }
    Ok(())
}

/// The recipients of a rule whose last messages have failed.
pub fn rule_failures(
    node: &Node,
    scope: &Scope,
    rule: &SavedSettings<AlertRule>,
) -> Vec<DeliveryFailure> {
    let failures = node
        .records(Scope::cluster(), |records| failures_of(records, rule))
        .into_iter();
    failures.map(|failure| failure.shown_to(scope)).collect()
}

/// Sends each recipient of a rule and of its escalation a message which says that it is a test.
pub async fn test_rule(
    node: &Node,
    scope: &Scope,
    transport: &impl RuleTransport,
    rule: &SavedSettings<AlertRule>,
) -> Vec<TestMessage> {
    let mut recipients = rule.settings.recipients.clone();
    for further in rule.settings.further_recipients() {
        if !recipients.contains(further) {
            recipients.push(further.clone());
        }
    }
    let sends = recipients.into_iter().map(|recipient| async move {
        let test = DueMessage {
            recipient,
            is_escalation: false,
            count: 0,
            listed: Vec::new(),
        };
        let sent = transport.send(node, rule, &test).await;
        TestMessage::new(scope, test.recipient, sent.err())
    });
    join_all(sends).await
}
