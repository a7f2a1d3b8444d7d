//! Tells the operator about consumers that will soon lose events of a shard, or lose them now.
//!
//! `leader of the shard ─► **lag alarm** ─► metric, log, problems`.

use meridian_base::problems::Problems;

/// The code of the problem.
const CONSUMER_BEHIND: &str = "consumer_behind";
/// Client ids in one line of the log.
const LOGGED_MAX: usize = 5;
/// Reports for which a loss still counts while consumers stay near the limit. Events are deleted in
/// batches, and the alarm must not fall between two of them.
const LOSS_HOLD_REPORTS: u8 = 60;
const NEXT_STEP: &str = "find the consumers with `meridian client list --lagging`; start them or \
    make them faster, end an abandoned session with `meridian client kick --end-session ID`, or \
    raise the limit that they have reached: max_unread_bytes, max_unread_age, max_queued, \
    max_queued_bytes or max_memory in [limits]";

/// The values of the metric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum AlarmLevel {
    #[default]
    Clear = 0,
    Near = 1,
    Losing = 2,
}

/// The alarm of one shard. Its problem ends when the alarm is dropped.
pub(super) struct LagAlarm {
    problems: Problems,
    shard: String,
    level: AlarmLevel,
    loss_reports_left: u8,
}

impl LagAlarm {
    /// An alarm that reports to the problems of a node.
    pub(super) fn new(problems: Problems) -> Self {
        LagAlarm {
            problems,
            shard: String::new(),
            level: AlarmLevel::Clear,
            loss_reports_left: 0,
        }
    }

    /// Takes, once a second, some client ids that are `near` a limit, and some that are `losing`
    /// events. Two empty lists end the alarm at once.
    pub(super) fn report(&mut self, shard: &str, near: &[String], losing: &[String]) {
        let (level, loss_reports_left) = match (near, losing, self.loss_reports_left) {
            ([], [], _) => (AlarmLevel::Clear, 0),
            (_, [], 0) => (AlarmLevel::Near, 0),
            (_, [], left) => (AlarmLevel::Losing, left - 1),
            _ => (AlarmLevel::Losing, LOSS_HOLD_REPORTS),
        };
        let has_risen = level > self.level;
        (self.level, self.loss_reports_left) = (level, loss_reports_left);
        shard.clone_into(&mut self.shard);
        metrics::gauge!("meridian_consumer_lag_alarm", "shard" => shard.to_owned())
            .set(f64::from(level as u8));
        let (consumers, state) = match level {
            AlarmLevel::Clear => return self.problems.resolve(CONSUMER_BEHIND, shard),
            AlarmLevel::Near => (near, "will soon lose"),
            AlarmLevel::Losing => (losing, "are losing"),
        };
        if has_risen {
            let clients = &consumers[..consumers.len().min(LOGGED_MAX)];
            tracing::warn!(shard, ?clients, "Consumers {state} events");
        }
        // Without client ids, because each role may read the problems.
        let reason = format!(
            "consumers {state} events of the shard {shard}, because they are too far behind"
        );
        (self.problems).report(CONSUMER_BEHIND, shard, reason, NEXT_STEP.to_owned());
    }
}

impl Drop for LagAlarm {
    fn drop(&mut self) {
        if self.level != AlarmLevel::Clear {
            let shard = std::mem::take(&mut self.shard);
            self.report(&shard, &[], &[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::telemetry::render_alone;

    use super::*;

    #[test]
    fn the_alarm_stays_up_between_two_deletions() {
        let problems = Problems::default();
        let mut alarm = LagAlarm::new(problems.clone());
        let ids = ["billing".to_owned()];
        alarm.report("hel", &ids, &ids);
        for _ in 0..LOSS_HOLD_REPORTS {
            alarm.report("hel", &ids, &[]);
        }
        assert!(problems.remedies()[0].reason.contains("are losing"));
        let text = render_alone(|| alarm.report("hel", &ids, &[]));
        assert!(text.contains("lag_alarm{shard=\"hel\"} 1\n"), "{text}");
        assert!(problems.remedies()[0].reason.contains("will soon lose"));
    }

    #[test]
    fn the_problem_ends_with_the_lag_or_with_the_shard() {
        let problems = Problems::default();
        let mut alarm = LagAlarm::new(problems.clone());
        let ids = ["billing".to_owned()];
        alarm.report("hel", &[], &ids);
        alarm.report("hel", &[], &[]);
        assert_eq!(problems.remedies(), []);
        alarm.report("hel", &ids, &[]);
        assert_eq!(problems.remedies().len(), 1);
        drop(alarm);
        assert_eq!(problems.remedies(), []);
    }
}
