//! Sends the reports that are due while this node leads the meta group.
//!
//! The meta group has the periods that each recipient has got, so the next leader sends only the
//! rest. A leader that dies between a mail and that record causes a second copy, which has the
//! `Message-ID` of the first one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_cluster::table::{Records, delete_entry, put_entry};
use meridian_node::node::Node;
use meridian_shard::{MetaState, log};

use super::compose::{ReportMailError, compose, send};
use super::schedule::ReportSchedule;
use super::sent::SentReports;
use crate::notifications::{Channels, FailureReports, OutgoingMail, count};
use crate::saved::{self, SavedKind as _, SavedSettings};

/// Runs the sender until the node stops.
pub fn start(node: &Arc<Node>, channels: Arc<Channels>) {
    node.start_duty(ReportSender {
        node: Arc::clone(node),
        channels,
        problems: FailureReports::new("report_failed", ReportSchedule::NOUN, node),
    });
}

struct ReportSender {
    node: Arc<Node>,
    channels: Arc<Channels>,
    problems: FailureReports,
}

impl Duty for ReportSender {
    const NAME: &'static str = "reports";
    const INTERVAL: Duration = Duration::from_secs(2);
    type Error = LeadError;

    fn has_work(&mut self) -> bool {
        let (mut failing, mut is_due) = (Vec::new(), false);
        for saved in self.schedules() {
            let sent = self.sent(&saved);
            is_due |= !sent.due(&saved, wall_ms()).is_empty();
            failing.extend((!sent.errors.is_empty()).then(|| saved.id.clone()));
        }
        self.problems.replace(failing);
        is_due || self.node.records(Scope::cluster(), next_deletion).is_some()
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), LeadError> {
        for saved in self.schedules() {
            self.send_due(lead, &saved).await?;
        }
        let mut delete = |meta: &MetaState| next_deletion(Records::new(meta, Scope::cluster()));
        while lead.change(&mut delete).await? {}
        Ok(())
    }

    fn stand_by(&mut self) {
        self.problems.replace(Vec::new());
    }
}

impl ReportSender {
    /// The schedules that are in force.
    fn schedules(&self) -> Vec<Arc<SavedSettings<ReportSchedule>>> {
        let accounts = self.node.broker.auth.cluster();
        let all = saved::list::<ReportSchedule>(&self.node, Scope::cluster()).into_iter();
        all.filter_map(|saved| saved.in_force(accounts)).collect()
    }

    fn sent(&self, saved: &SavedSettings<ReportSchedule>) -> SentReports {
        self.node
            .records(Scope::cluster(), |records| SentReports::of(records, saved))
    }

    async fn send_due(
        &self,
        lead: &Lead,
        saved: &SavedSettings<ReportSchedule>,
    ) -> Result<(), LeadError> {
        let mut due = self.sent(saved).due(saved, wall_ms());
        if due.is_empty() {
            return Ok(());
        }
        // First, so that no mail leaves while its result cannot be stored.
        let begin = |sent: &mut SentReports| {
            // A result whose write was not confirmed may have been applied since.
            due = sent.due(saved, wall_ms());
            if !due.is_empty() {
                (sent.attempts, sent.attempt_ms) = (sent.attempts + 1, wall_ms());
            }
        };
        change(lead, saved, begin).await?;
        let mut failed = BTreeSet::new();
        for (period, recipients) in due {
            let identity = Some(format!(
                "{} {} {}",
                saved.id,
                saved.created_ms,
                period.name()
            ));
            let mail = compose(&self.node, &saved.settings, period).await;
            let mail = mail.map(|mail| OutgoingMail { identity, ..mail });
            for to in recipients {
                let result = send(&self.channels, saved.tenant(), &mail, &to).await;
                count("report", if result.is_ok() { "sent" } else { "failed" });
                let is_refused = result.as_ref().is_err_and(ReportMailError::is_permanent);
                let error = result.err().map(|error| error.to_string());
                if let Some(error) = &error {
                    tracing::warn!(schedule = saved.id, error, "A report was not delivered");
                    failed.insert(to.clone());
                }
                let record = |sent: &mut SentReports| match &error {
                    None => {
                        sent.add(&to, period);
                        (sent.errors).retain(|known, _| *known != to || failed.contains(&to));
                    }
                    Some(error) => {
                        sent.errors.insert(to.clone(), error.clone());
                        if is_refused {
                            sent.refused_ms.insert(to.clone(), wall_ms());
                        }
                    }
                };
                change(lead, saved, record).await?;
            }
        }
        if failed.is_empty() {
            change(lead, saved, |sent| sent.attempts = 0).await?;
        }
        Ok(())
    }
}

/// Changes the stored progress of a schedule.
async fn change(
    lead: &Lead,
    saved: &SavedSettings<ReportSchedule>,
    mut change: impl FnMut(&mut SentReports) + Send,
) -> Result<(), LeadError> {
    let mut plan = |meta: &MetaState| {
        let mut sent = SentReports::of(Records::new(meta, Scope::cluster()), saved);
        change(&mut sent);
        Some(put_entry(&saved.id, &sent))
    };
    lead.change(&mut plan).await.map(drop)
}

/// The entry that deletes the progress of one removed schedule, if there is any.
fn next_deletion(records: Records<'_>) -> Option<log::MetaEntry> {
    let mut ids = records.below::<SentReports>("").map(|(id, _)| id);
    let removed = ids.find(|id| records.get::<SavedSettings<ReportSchedule>>(id).is_none());
    removed.map(delete_entry::<SentReports>)
}
