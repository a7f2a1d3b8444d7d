//! The traffic of this node during the last hour, and its use of processors and memory.
//!
//! `counters, /proc ─► **activity** ─► GET cluster/activity of any node`. The samples are only in
//! memory, and are sent only when an operator asks.

use std::collections::VecDeque;
use std::num::NonZero;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::{cpu, memory, runtime};
use meridian_core::tracking::Tracking;
use meridian_proto::cluster::v1;
use parking_lot::Mutex;

/// The period of one sample. Nodes of neighbouring releases must agree on it.
pub const ACTIVITY_INTERVAL: Duration = Duration::from_secs(5);
/// The samples of one hour.
pub const ACTIVITY_SAMPLES_MAX: usize = 720;

/// The counters of the node at one moment.
struct ActivityReading {
    at: Instant,
    /// Fixes, and messages that were received, sent and dropped.
    totals: [u64; 4],
    connections: u64,
    cpu: Option<Duration>,
}

#[derive(Default)]
struct ActivitySamples {
    /// Oldest first, without gaps.
    samples: VecDeque<v1::ActivitySample>,
    /// The end of the newest sample's period, and the reading that has closed it.
    last: Option<(Instant, ActivityReading)>,
    busy_cores: Option<f64>,
}

impl ActivitySamples {
    fn age(&self) -> Option<Duration> {
        self.last.as_ref().map(|(end, _)| runtime::since(*end))
    }

    /// Adds a sample for each period that has ended. There are several if the process has stalled.
    fn add(&mut self, reading: ActivityReading) {
        let Some((mut end, before)) = self.last.take() else {
            self.last = Some((reading.at, reading));
            return;
        };
        let seconds = (reading.at - before.at).as_secs_f64();
        // The fixes of a removed shard leave the total.
        let growth = |at: usize| reading.totals[at].saturating_sub(before.totals[at]);
        let [fixes_per_s, received_per_s, sent_per_s, dropped_per_s] =
            std::array::from_fn(|at| growth(at) as f64 / seconds);
        while end + ACTIVITY_INTERVAL <= reading.at {
            end += ACTIVITY_INTERVAL;
            if self.samples.len() == ACTIVITY_SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back(v1::ActivitySample {
                fixes_per_s,
                received_per_s,
                sent_per_s,
                dropped_per_s,
                connections: reading.connections,
            });
        }
        let times = reading.cpu.zip(before.cpu);
        self.busy_cores = times.map(|(now, then)| now.saturating_sub(then).as_secs_f64() / seconds);
        self.last = Some((end, reading));
    }
}

/// See the module.
pub struct ActivityMeter {
    tracking: Arc<Tracking>,
    taken: Mutex<ActivitySamples>,
}

impl ActivityMeter {
    pub(super) fn new(tracking: &Arc<Tracking>) -> Self {
        ActivityMeter {
            tracking: Arc::clone(tracking),
            taken: Mutex::default(),
        }
    }

    /// Takes a sample if one is due. Call it several times in each [`ACTIVITY_INTERVAL`].
    pub fn measure(&self) {
        let mut taken = self.taken.lock();
        if taken.age().is_some_and(|age| age < ACTIVITY_INTERVAL) {
            return;
        }
        let (counters, shards) = (&self.tracking.dispatch.counters, &self.tracking.shards);
        taken.add(ActivityReading {
            at: runtime::now(),
            totals: [
                shards
                    .iter()
                    .map(|shard| shard.leader.load.fixes_total())
                    .sum(),
                counters.received_by_qos().iter().sum(),
                counters.sent_by_qos().iter().sum(),
                counters.dropped_total(),
            ],
            connections: counters.connections().max(0).unsigned_abs(),
            cpu: cpu::used(),
        });
    }

    /// The samples, and the present use of the machine.
    pub fn report(&self) -> v1::NodeActivity {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        let memory_max = self.tracking.dispatch.memory.bytes_max();
        let taken = self.taken.lock();
        let age_ms = taken.age().unwrap_or_default().as_millis();
        v1::NodeActivity {
            samples: taken.samples.iter().copied().collect(),
            age_ms: u32::try_from(age_ms).unwrap_or(u32::MAX),
            busy_cores: taken.busy_cores,
            cores: cores as u64,
            memory_bytes: memory::taken(),
            memory_max_bytes: (memory_max < u64::MAX).then_some(memory_max),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_period_has_one_sample_also_after_a_stall_and_an_hour_is_kept() {
        let (start, mut taken) = (runtime::now(), ActivitySamples::default());
        let mut read = |seconds: u64, total: u64| {
            taken.add(ActivityReading {
                at: start + Duration::from_secs(seconds),
                totals: [total; 4],
                connections: 1,
                cpu: Some(Duration::from_secs(seconds) / 2),
            });
            let rates = taken.samples.iter().map(|sample| sample.sent_per_s);
            (rates.collect::<Vec<_>>(), taken.busy_cores)
        };
        assert_eq!(read(0, 100), (vec![], None));
        assert_eq!(read(6, 160), (vec![10.0], Some(0.5)));
        assert_eq!(read(15, 178).0, [10.0, 2.0, 2.0]);
        assert_eq!(read(20, 0).0, [10.0, 2.0, 2.0, 0.0]);
        assert_eq!(read(9000, 0).0.len(), ACTIVITY_SAMPLES_MAX);
    }
}
