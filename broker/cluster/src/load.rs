//! The load of the shards that this node leads, as rates.
//!
//! `counters of the leaders ─► **load** ─► the status of the node ─► balance`.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::shards::{LoadCounts, Shards};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A rate is the mean of so many samples.
pub(super) const SAMPLES: u32 = 6;
/// The busiest regions of a default shard that its report names.
const REPORTED_REGIONS_MAX: usize = 16;

/// The load of a shard, as its leader has measured it in up to a minute.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LeaderLoad {
    pub shard: String,
    /// Positions that devices have sent, also those that are in no log.
    pub fixes_per_s: f64,
    /// Growth of the log.
    pub bytes_per_s: f64,
    pub devices: u64,
    /// For a default shard: positions a second of its busiest regions.
    pub regions: BTreeMap<String, f64>,
}

/// The last samples of one shard.
struct LoadSamples {
    term: u64,
    taken: Instant,
    /// Each with the length of its period, the oldest first.
    counts: VecDeque<(Duration, LoadCounts)>,
}

/// Measures the shards that this node leads.
#[derive(Default)]
pub(super) struct LoadMeter {
    samples: Mutex<BTreeMap<String, LoadSamples>>,
    report: Mutex<Vec<LeaderLoad>>,
}

impl LoadMeter {
    /// Takes a sample of each shard. A period in which its leader has changed does not count.
    pub(super) fn sample(&self, shards: &Shards) {
        let (mut samples, now) = (self.samples.lock(), runtime::now());
        let mut before = std::mem::take(&mut *samples);
        let mut report = Vec::new();
        for shard in shards.iter() {
            let counted = shard.leader.load.take();
            if !shard.leading.leads() {
                continue;
            }
            let term = shard.group.status().term;
            let mut counts = VecDeque::new();
            if let Some(known) = before.remove(&shard.name).filter(|it| it.term == term) {
                counts = known.counts;
                if counts.len() >= SAMPLES as usize {
                    counts.pop_front();
                }
                counts.push_back((now.saturating_duration_since(known.taken), counted));
                let devices = shard.replica().map_or(0, |state| state.positions().len());
                report.push(LeaderLoad {
                    shard: shard.name.clone(),
                    devices: devices as u64,
                    ..rates(&counts)
                });
            }
            let sampled = LoadSamples {
                term,
                taken: now,
                counts,
            };
            samples.insert(shard.name.clone(), sampled);
        }
        *self.report.lock() = report;
    }

    /// The shards that this node has led for a whole sample.
    pub(super) fn report(&self) -> Vec<LeaderLoad> {
        self.report.lock().clone()
    }
}

fn rates(samples: &VecDeque<(Duration, LoadCounts)>) -> LeaderLoad {
    let period: Duration = samples.iter().map(|(period, _)| *period).sum();
    let seconds = period.as_secs_f64().max(0.001);
    let rate = |count: u64| (count as f64 / seconds * 10.0).round() / 10.0;
    let counts = || samples.iter().map(|(_, counts)| counts);
    let mut regions: BTreeMap<&str, u64> = BTreeMap::new();
    for (region, fixes) in counts().flat_map(|counts| &counts.regions) {
        *regions.entry(region).or_default() += fixes;
    }
    let mut regions = Vec::from_iter(regions);
    regions.sort_by_key(|(_, fixes)| std::cmp::Reverse(*fixes));
    let busiest = regions.into_iter().take(REPORTED_REGIONS_MAX);
    LeaderLoad {
        fixes_per_s: rate(counts().map(|counts| counts.fixes).sum()),
        bytes_per_s: rate(counts().map(|counts| counts.bytes).sum()),
        regions: (busiest.map(|(region, fixes)| (region.to_owned(), rate(fixes)))).collect(),
        ..LeaderLoad::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_the_mean_over_all_samples() {
        let sample = |seconds: u64, fixes: u64| {
            let counts = LoadCounts {
                fixes,
                bytes: 100 * fixes,
                regions: BTreeMap::from([("oulu".to_owned(), fixes / 2)]),
            };
            (Duration::from_secs(seconds), counts)
        };
        let load = rates(&VecDeque::from([sample(1, 30), sample(3, 10)]));
        assert_eq!((load.fixes_per_s, load.bytes_per_s), (10.0, 1000.0));
        assert_eq!(load.regions, BTreeMap::from([("oulu".to_owned(), 5.0)]));
    }
}
