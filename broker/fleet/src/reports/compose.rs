//! Makes the mail of one period from the history, and gives it to the mail server.

use std::collections::HashSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_shard::DeviceKeys;

use super::days::ReportDays;
use super::error::ReportError;
use super::letter::ReportLetter;
use super::query::{ReportQuery, ReportVehicles};
use super::read::calculate;
use super::rows::{FleetReport, VehicleReport};
use super::schedule::{ReportPeriod, ReportSchedule};
use super::tables::ReportTable;
use crate::notifications::{
    ChannelError, Channels, MailLane, MessageLanguage, OutgoingMail, RetryPause, VehicleChoice,
    Wording,
};
use crate::saved::SavedKind as _;

/// Why the mail of a report was not made.
#[derive(Debug, thiserror::Error)]
pub(super) enum ComposeError {
    #[error("the clock of the node shows no valid date")]
    InvalidClock,
    #[error(transparent)]
    Report(#[from] ReportError),
    #[error(transparent)]
    Attachment(#[from] csv::Error),
    #[error("the calculation of the report has panicked: report this defect, with the log")]
    Panicked,
}

/// Why a recipient has not got a report.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReportMailError<'a> {
    #[error("{0}")]
    NotMade(&'a ComposeError),
    #[error(transparent)]
    NotSent(ChannelError),
}

impl ReportMailError<'_> {
    /// Whether the server will refuse the same mail again.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, Self::NotSent(error) if error.pause() == RetryPause::Refused)
    }
}

/// Sends the result of [`compose`] to one recipient.
pub(super) async fn send<'a>(
    channels: &Channels,
    tenant: Option<&str>,
    mail: &'a Result<OutgoingMail, ComposeError>,
    to: &str,
) -> Result<(), ReportMailError<'a>> {
    let mail = mail.as_ref().map_err(ReportMailError::NotMade)?;
    let sent = channels
        .send_mail(MailLane::new(tenant, false), to, mail)
        .await;
    sent.map_err(ReportMailError::NotSent)
}

/// Makes the mail of a period.
pub(super) async fn compose(
    node: &Arc<Node>,
    schedule: &ReportSchedule,
    period: ReportPeriod,
) -> Result<OutgoingMail, ComposeError> {
    let scope = Scope::of_owner(None, &schedule.visible_regions());
    let query = ReportQuery {
        kind: schedule.report,
        days: ReportDays {
            since_ms: period.since_ms,
            until_ms: period.until_ms,
            zone: schedule.zone(),
        },
        vehicles: ReportVehicles::Matching(VehicleChoice {
            devices: &schedule.devices,
            groups: &schedule.groups,
            regions: &schedule.regions,
        }),
        fence: Some(schedule.fence.clone()).filter(|id| !id.is_empty()),
    };
    let mail = Box::pin(async {
        let report = calculate(node, &scope, query).await?;
        let (schedule, keys) = (schedule.clone(), node.cluster.agreed.device_keys());
        Ok(runtime::blocking(move || write(&report, &schedule, period, keys)).await?)
    });
    // A defect that one report meets would otherwise end each leader in turn.
    let mail = AssertUnwindSafe(mail).catch_unwind().await;
    mail.unwrap_or(Err(ComposeError::Panicked))
}

fn write(
    report: &FleetReport,
    schedule: &ReportSchedule,
    period: ReportPeriod,
    keys: DeviceKeys,
) -> csv::Result<OutgoingMail> {
    let prefixes = schedule.regions.iter().map(|region| keys.prefix(region));
    let is_of_one_tenant = prefixes.collect::<HashSet<_>>().len() == 1;
    let id_of = |vehicle: &VehicleReport| match keys.tenant(&vehicle.region) {
        // All keys of the tenant begin with its name.
        Some(_) if is_of_one_tenant => vehicle.device.clone(),
        _ => keys.key(&vehicle.region, &vehicle.device).into_owned(),
    };
    let words = Wording::new(schedule.language, schedule.units, schedule.zone());
    let table = ReportTable::new(schedule.report, report, id_of, &words);
    let (kind, first, last) = (schedule.report.as_str(), period.first, period.last);
    let note = |key: &str, name: &str, value: &str| words.text(key, &[(name, value)]);
    let notes = [
        (report.log_since).map(|ms| note("history.since", "time", &words.time(ms))),
        Some(note(
            "message.vehicles",
            "count",
            &report.vehicle_count.to_string(),
        )),
        (report.fence_name.as_ref()).map(|fence| note("report.inFence", "fence", fence)),
        Some(words.text(&format!("report.{kind}.rule"), &[])),
        Some(words.zone_note()),
        (table.rows.is_empty()).then(|| words.text("report.empty", &[])),
    ];
    let days = match first == last {
        true => first.to_string(),
        false => format!("{first} – {last}"),
    };
    let title = words.text(&format!("report.{kind}"), &[]);
    let letter = ReportLetter {
        title: format!("{} – {title}, {days}", schedule.name),
        notes: notes.into_iter().flatten().collect(),
        file_name: format!("{kind}_{}.csv", period.name()),
        table: &table,
        words: &words,
        has_decimal_comma: schedule.language != MessageLanguage::En,
    };
    letter.into_mail()
}
