//! The one way to do work that only one node of the cluster may do: the leader of the meta group.
//!
//! `lead ─► confirmation by a majority ─► **round** ─► pause`. A duty keeps its progress in the
//! meta group, so that the next leader continues. See `docs/internals/add-a-record.md`.

mod lead;

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use lead::{Lead, LeadError};
use meridian_base::problems::Problems;
use meridian_base::runtime;

use crate::meta_log::MetaLog;

/// A duty whose rounds all fail for this long is a problem of the node.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(60);
/// The code of that problem.
const DUTY_FAILED: &str = "duty_failed";

/// Work of the leader of the meta group.
pub trait Duty: Send + 'static {
    /// Names the work in the log and in the status, such as `jobs`.
    const NAME: &'static str;
    /// The least time from the beginning of one round to that of the next one.
    const INTERVAL: Duration;
    type Error: std::error::Error + Send;

    /// Whether a round is needed, by this node's own state. Without work, no other node is asked.
    fn has_work(&mut self) -> bool;

    /// Does the work that is due. The future is dropped when the lead ends.
    fn round(&mut self, lead: &Lead) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Forgets the state and the problems that belong to a lead. Called while this node does not
    /// lead, and always between two rounds of different terms.
    fn stand_by(&mut self) {}
}

/// Runs the rounds of `duty` whenever this node leads the meta group.
pub async fn run<D: Duty>(mut duty: D, meta: Arc<MetaLog>, problems: Problems) {
    let mut failures = DutyFailures {
        name: D::NAME,
        problems,
        since: None,
    };
    let (mut term, mut begun) = (None, runtime::now());
    loop {
        runtime::sleep_interval(D::INTERVAL.saturating_sub(runtime::since(begun))).await;
        begun = runtime::now();
        let is_leader = meta.group().is_leader();
        if is_leader && !duty.has_work() {
            failures.end();
            continue;
        }
        let lead = match is_leader {
            true => Lead::confirm(&meta).await,
            false => None,
        };
        let earlier = std::mem::replace(&mut term, lead.as_ref().map(Lead::term));
        if term.is_none() || earlier.is_some() && earlier != term {
            duty.stand_by();
            failures.end();
        }
        let Some(lead) = lead else { continue };
        tokio::select! {
            biased;
            () = lead.ended() => {}
            done = Box::pin(duty.round(&lead)) => match done {
                Ok(()) => failures.end(),
                Err(error) => failures.add(&error, runtime::now()),
            },
        }
    }
}

/// The rounds of one duty that have failed in a row.
struct DutyFailures {
    name: &'static str,
    problems: Problems,
    since: Option<Instant>,
}

impl DutyFailures {
    fn add(&mut self, error: &dyn Display, now: Instant) {
        let duty = self.name;
        tracing::info!(duty, %error, "A duty of the leader continues later");
        if now - *self.since.get_or_insert(now) >= FAILURE_AGE_MAX {
            // More users read the status than the log, and the cause may name a tenant's data.
            let reason = format!("the leader's work on {duty} has failed for over a minute");
            let next_step = "search the log of this node for `duty` to find the cause; the node \
                             tries again by itself";
            self.problems
                .report(DUTY_FAILED, duty, reason, next_step.to_owned());
        }
    }

    fn end(&mut self) {
        if self.since.take().is_some() {
            self.problems.resolve(DUTY_FAILED, self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_last_are_a_problem() {
        let (problems, begun) = (Problems::default(), runtime::now());
        let mut failures = DutyFailures {
            name: "jobs",
            problems: problems.clone(),
            since: None,
        };
        failures.add(&"no leader", begun);
        failures.end();
        failures.add(&"no leader", begun + FAILURE_AGE_MAX);
        assert_eq!(problems.remedies(), []);
        failures.add(&"no leader", begun + 2 * FAILURE_AGE_MAX);
        assert_eq!(problems.remedies()[0].code, DUTY_FAILED);
        failures.end();
        assert_eq!(problems.remedies(), []);
    }
}
