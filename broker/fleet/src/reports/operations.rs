//! Saves and tests schedules for a caller. [`crate::saved`] lists, finds and removes them.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime::join_all;
use meridian_core::agreed::LogVersion;
use meridian_node::node::Node;

use super::compose::{ComposeError, compose, send};
use super::schedule::{ReportKind, ReportSchedule};
use super::sent::SentReports;
use crate::notifications::{
    Channels, DeliveryFailure, NotificationOptions, RuleRecipient, TestMessage,
};
use crate::saved::{RuleMistake, SavedSettings, SavedSettingsError, WantedSettings, fence_id};

/// Adds or replaces a schedule. `options` must have a mail server.
pub async fn save_schedule(
    node: &Node,
    scope: &Scope,
    options: &NotificationOptions,
    id: &str,
    schedule: ReportSchedule,
) -> Result<Arc<SavedSettings<ReportSchedule>>, SavedSettingsError> {
    let mut wanted = WantedSettings::new(node, scope, id, schedule)?;
    wanted.settings.check(options)?;
    // A leader of release 0.3 could not read the schedule, and would send nothing.
    let format = &node.broker.tracking.log_format;
    if wanted.settings.report == ReportKind::Drivers && !format.may_write(LogVersion::V7).await {
        let detail = "can be `drivers` only when all nodes run release 0.4 and have connected";
        return Err(RuleMistake::new("/report", detail).into());
    }
    if let Some(tenant) = &wanted.tenant
        && !wanted.settings.fence.is_empty()
    {
        wanted.settings.fence = fence_id(node, tenant, &wanted.settings.fence);
    }
    wanted.save(node, scope).await
}

/// The recipients of a schedule whose last mails have failed.
pub fn schedule_failures(
    node: &Node,
    scope: &Scope,
    saved: &SavedSettings<ReportSchedule>,
) -> Vec<DeliveryFailure> {
    let sent = node.records(Scope::cluster(), |records| SentReports::of(records, saved));
    let failures = sent.failures().into_iter();
    failures.map(|failure| failure.shown_to(scope)).collect()
}

/// Sends the report of the last whole period now. The scheduled mails stay as they are.
pub async fn test_schedule(
    node: &Arc<Node>,
    scope: &Scope,
    channels: &Channels,
    saved: &SavedSettings<ReportSchedule>,
) -> Vec<TestMessage> {
    let schedule = &saved.settings;
    let mail = &match schedule.period(wall_ms(), 0) {
        Some(period) => compose(node, schedule, period).await,
        None => Err(ComposeError::InvalidClock),
    };
    let sends = schedule.recipients.iter().map(|to| async move {
        let sent = send(channels, saved.tenant(), mail, to).await;
        TestMessage::new(scope, RuleRecipient::by_mail(to), sent.err())
    });
    join_all(sends).await
}
