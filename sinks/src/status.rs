//! The status of a sink, as operators see it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::replay::ReplayStatus;
use crate::sink::{Cursors, EventSource};

/// State of a sink.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum SinkState {
    /// The sink delivers events.
    Running,
    /// The destination failed, and the sink tries again.
    Retrying,
    /// The problem needs an operator. The sink still tries again, so that it continues after the
    /// problem is solved.
    Blocked,
    /// An operator has paused the sink.
    Paused,
}

impl SinkState {
    /// All states.
    pub(crate) const ALL: [SinkState; 4] = [
        SinkState::Running,
        SinkState::Retrying,
        SinkState::Blocked,
        SinkState::Paused,
    ];

    /// The name in the API and in metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            SinkState::Running => "running",
            SinkState::Retrying => "retrying",
            SinkState::Blocked => "blocked",
            SinkState::Paused => "paused",
        }
    }
}

/// The status of a sink.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = Sink)]
pub struct SinkStatus {
    /// The sink's name in the configuration.
    pub name: String,
    /// The sink's `type` in the configuration.
    #[serde(rename = "type")]
    pub kind: &'static str,
    /// The current state.
    pub state: SinkState,
    /// The distance to the end of the event logs.
    #[serde(flatten)]
    pub lag: Lag,
    /// Number of events that the destination has confirmed since the start.
    pub written: u64,
    /// Number of failed attempts since the start.
    pub failed: u64,
    /// Number of events since the start that the destination rejects permanently. They were stored
    /// as dead letters.
    pub dead_letters: u64,
    /// Number of log records that were dropped before the sink could read them.
    pub missed: u64,
    /// The last error; absent after the next success.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub last_error: Option<String>,
    /// Whether the next events of a shard wait for the second region. The destination has no fault
    /// then, and gets the events of other shards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub waits_for_standby: bool,
    /// A message about the destination for the operator although the sink works.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub notice: Option<String>,
    /// The most recent replay since the start.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub replay: Option<ReplayStatus>,
    /// For each shard, the first offset that the destination does not have.
    #[schema(value_type = std::collections::BTreeMap<String, u64>)]
    pub cursors: Cursors,
    /// The cursors that the destination has stored. They are lower if the sink has skipped records
    /// since.
    #[serde(skip)]
    pub(crate) confirmed: Cursors,
}

impl SinkStatus {
    pub(crate) fn new(name: &str, kind: &'static str) -> Self {
        SinkStatus {
            name: name.to_owned(),
            kind,
            state: SinkState::Running,
            lag: Lag::default(),
            written: 0,
            failed: 0,
            dead_letters: 0,
            missed: 0,
            last_error: None,
            waits_for_standby: false,
            notice: None,
            replay: None,
            cursors: Cursors::new(),
            confirmed: Cursors::new(),
        }
    }

    /// All events that may leave were written, and others wait for the second region.
    pub(crate) fn set_waiting_for_standby(&mut self, reason: String) {
        self.state = SinkState::Retrying;
        self.last_error = Some(reason);
        self.waits_for_standby = true;
    }

    /// The destination has confirmed a write, or nothing is to be written.
    pub(crate) fn set_running(&mut self) {
        self.state = SinkState::Running;
        self.last_error = None;
        self.waits_for_standby = false;
    }
}

/// The distance between a sink and the end of the event logs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, ToSchema)]
pub struct Lag {
    /// Number of log records that the sink has not processed yet.
    #[serde(rename = "lag_events")]
    pub events: u64,
    /// Age of the oldest of these records, seconds; 0 if there is none.
    #[serde(rename = "lag_seconds")]
    pub seconds: f64,
}

impl Lag {
    pub(crate) fn of<E: EventSource>(source: &E, cursors: &Cursors) -> Self {
        let (mut events, mut age_ms) = (0, 0);
        for shard in source.shards() {
            let (first, head) = source.bounds(&shard);
            let cursor = cursors.get(&shard).copied().unwrap_or(0).max(first);
            if cursor < head {
                events += head - cursor;
                let taken_ms = source.taken_at_ms(&shard, cursor);
                age_ms = taken_ms.map_or(age_ms, |taken_ms| {
                    age_ms.max(source.now_ms(&shard) - taken_ms)
                });
            }
        }
        Lag {
            events,
            seconds: age_ms as f64 / 1000.0,
        }
    }
}

/// Locks the status. A panic in another thread does not make the status invalid, so a poisoned lock
/// is ignored.
pub(crate) fn lock(status: &Mutex<SinkStatus>) -> MutexGuard<'_, SinkStatus> {
    status.lock().unwrap_or_else(PoisonError::into_inner)
}
