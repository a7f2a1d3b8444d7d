//! Problems of the sinks of one node.

use meridian_sinks::{SinkState, SinkStatus};
use serde::Deserialize;

use super::answer::ProblemSeverity::{Notice, Risk, Stopped};
use super::answer::{ClusterProblem, ProblemCode as Code};

/// Lag of a sink above which it is a problem.
const SINK_LAG_MAX_S: f64 = 60.0;

/// The members of a [`SinkStatus`] that show how well the sink works, as `GET sinks` names them.
#[derive(Deserialize)]
pub struct SinkCondition {
    pub name: String,
    pub state: SinkState,
    pub lag_events: u64,
    pub lag_seconds: f64,
    pub written: u64,
    pub missed: u64,
    pub last_error: Option<String>,
    pub notice: Option<String>,
    #[serde(default)]
    pub waits_for_standby: bool,
}

impl From<SinkStatus> for SinkCondition {
    fn from(sink: SinkStatus) -> Self {
        SinkCondition {
            name: sink.name,
            state: sink.state,
            lag_events: sink.lag.events,
            lag_seconds: sink.lag.seconds,
            written: sink.written,
            missed: sink.missed,
            last_error: sink.last_error,
            notice: sink.notice,
            waits_for_standby: sink.waits_for_standby,
        }
    }
}

pub(super) fn sink_state(sink: &SinkCondition) -> Option<ClusterProblem> {
    let name = &sink.name;
    let lag_s = sink.lag_seconds;
    let failing = |code: Code, severity, state: &str| {
        let said = sink.last_error.as_deref().or(sink.notice.as_deref());
        let cause = said.map_or(String::new(), |said| format!(" ({said})"));
        let line =
            format!("the sink {name} {state}{cause}: `meridian sink test {name}` tries it again");
        code.is(severity, line).advising(said)
    };
    let problem = match sink.state {
        SinkState::Blocked => failing(Code::SinkBlocked, Stopped, "is blocked"),
        SinkState::Retrying if sink.waits_for_standby => {
            let line = format!(
                "the sink {name} waits, because no node of the second region answers: start those \
                 nodes, or repair the network; if they have taken over, stop this region"
            );
            Code::SinkWaitsForStandby.is(Risk, line)
        }
        SinkState::Retrying => failing(Code::SinkRetrying, Risk, "cannot write to its destination"),
        SinkState::Paused => {
            let events = sink.lag_events;
            let line = format!(
                "the sink {name} is paused (unread events: {events}): run `meridian sink resume \
                 {name}` before the log reaches its limits"
            );
            Code::SinkPaused.is(Notice, line).counting(events, None)
        }
        _ if lag_s > SINK_LAG_MAX_S => {
            let line = format!(
                "the sink {name} is {lag_s:.0} s behind: its destination is too slow for the \
                 present rate of events"
            );
            Code::SinkBehind.is(Risk, line).lasting(1000.0 * lag_s)
        }
        _ => return None,
    };
    Some(problem.named([name]))
}

pub(super) fn sink_missed(sink: &SinkCondition) -> Option<ClusterProblem> {
    let missed = Some(sink.missed).filter(|missed| *missed > 0)?;
    let name = &sink.name;
    let line = format!(
        "events were deleted before the sink {name} read them ({missed}): raise \
         limits.max_unread_bytes or limits.max_unread_age"
    );
    let problem = Code::SinkMissed.is(Notice, line).named([name]);
    Some(problem.counting(missed, None))
}
