//! Makes the mail of one period from the history, and gives it to the mail server.

use std::panic::{AssertUnwindSafe, catch_unwind};

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;
use meridian_queries::history::stored;

use super::error::ReportError;
use super::letter::ReportLetter;
use super::places::PlaceNames;
use super::read::histories;
use super::schedule::{ReportPeriod, ReportSchedule};
use super::tables::{ReportScope, ReportTable};
use crate::notifications::{ChannelError, Channels, OutgoingMail, Wording};
use crate::saved::SavedKind as _;

/// Why a recipient has not got a report.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReportMailError<'a> {
    #[error("{0}")]
    NotMade(&'a ReportError),
    #[error(transparent)]
    NotSent(ChannelError),
}

/// Sends the result of [`compose`] to one recipient.
pub(super) async fn send<'a>(
    channels: &Channels,
    mail: &'a Result<OutgoingMail, ReportError>,
    to: &str,
) -> Result<(), ReportMailError<'a>> {
    let mail = mail.as_ref().map_err(ReportMailError::NotMade)?;
    let sent = channels.send_mail(to, mail).await;
    sent.map_err(ReportMailError::NotSent)
}

/// Makes the mail of a period.
pub(super) async fn compose(
    node: &Node,
    schedule: &ReportSchedule,
    period: ReportPeriod,
) -> Result<OutgoingMail, ReportError> {
    let scope = Scope::of_owner(None, &schedule.visible_regions());
    let histories = histories(node, &scope, schedule, period).await?;
    let fences = VisibleFences::read(node, &scope);
    let complete_ms = stored::complete_since_ms(node).filter(|ms| *ms > period.since_ms);
    let schedule = schedule.clone();
    let write = move || {
        let words = Wording::new(schedule.language, schedule.units, schedule.zone());
        let places = PlaceNames::new(&fences);
        let scope = ReportScope {
            period,
            fence: &schedule.fence,
            places: &places,
            words: &words,
        };
        let table = ReportTable::new(schedule.report, &histories, &scope);
        let (kind, first, last) = (schedule.report.as_str(), period.first, period.last);
        let note = |key: &str, name: &str, value: &str| words.text(key, &[(name, value)]);
        let fence = places.fence_name(&schedule.fence);
        let notes = [
            complete_ms.map(|ms| note("history.since", "time", &words.time(ms))),
            Some(note(
                "message.vehicles",
                "count",
                &histories.len().to_string(),
            )),
            (!fence.is_empty()).then(|| note("report.inFence", "fence", fence)),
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
        };
        letter.into_mail()
    };
    // A defect that one report meets would otherwise end each leader in turn.
    let written = runtime::blocking(|| catch_unwind(AssertUnwindSafe(write))).await;
    Ok(written.map_err(|_| ReportError::Panicked)??)
}
