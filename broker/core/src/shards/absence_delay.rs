//! Delays the alerts for silent devices by the time in which a node was overloaded.
//!
//! `overload ─► **absence delay** ─► reports of the nodes ─► leader ─► each entry`.
//!
//! An overloaded node refuses connections, and reads the others late. A device is then silent
//! without being offline. Any node may keep it waiting, so the longest delay of all nodes counts.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_shard::log;

use super::Shards;

/// Longest delay. A cluster that is always overloaded must still report devices that are gone.
const DELAY_MAX: Duration = Duration::from_secs(300);
/// An overload may be forgotten this long after its end.
const OVERLOAD_LIFETIME: Duration = DELAY_MAX.saturating_mul(2);

/// The recent spans of time in which this node was overloaded, oldest first.
#[derive(Debug, Default)]
pub(super) struct Overloads(VecDeque<Range<Instant>>);

impl Overloads {
    /// Adds the newest span.
    pub(super) fn add(&mut self, new: Range<Instant>) {
        self.0.retain(|old| new.end - old.end < OVERLOAD_LIFETIME);
        self.0.push_back(new);
    }

    /// The time of overload in a silence up to `now` whose other time adds up to `allowed`.
    fn delay(&self, allowed: Duration, now: Instant) -> Duration {
        let mut delay = Duration::ZERO;
        for span in self.0.iter().rev() {
            if now - span.end > allowed.saturating_add(delay) {
                break;
            }
            delay += span.end - span.start;
        }
        delay.min(DELAY_MAX)
    }
}

/// The delays of other nodes. A node that fails or starts again forgets its overloads, and the
/// devices that it has kept waiting still need their whole time to return.
#[derive(Debug, Default)]
pub struct ReportedDelays {
    last_ms: BTreeMap<NodeId, u32>,
    /// The last delays of nodes that have stopped serving, with the time at which that was noticed.
    orphaned_ms: Vec<(u32, Instant)>,
}

impl ReportedDelays {
    /// Takes the delays of the nodes that serve now. Returns the longest one that counts.
    pub fn longest_ms(
        &mut self,
        delays_ms: BTreeMap<NodeId, u32>,
        settings: &log::Settings,
    ) -> u32 {
        let last_ms = std::mem::replace(&mut self.last_ms, delays_ms).into_iter();
        let gone = last_ms.filter(|(node, _)| !self.last_ms.contains_key(node));
        (self.orphaned_ms).extend(gone.map(|(_, delay_ms)| (delay_ms, runtime::now())));
        let allowed = allowed_silence(settings);
        (self.orphaned_ms).retain(|(delay_ms, at)| *delay_ms > 0 && runtime::since(*at) <= allowed);
        let orphaned_ms = self.orphaned_ms.iter().map(|(delay_ms, _)| delay_ms);
        *self.last_ms.values().chain(orphaned_ms).max().unwrap_or(&0)
    }
}

impl Shards {
    /// The delay that the overloads of this node call for, in milliseconds.
    pub fn own_absence_delay_ms(&self, settings: &log::Settings) -> u32 {
        let delay = (self.overloads.lock()).delay(allowed_silence(settings), runtime::now());
        u32::try_from(delay.as_millis()).unwrap_or(u32::MAX)
    }

    /// Sets the delay for the entries that this node proposes as a leader.
    pub fn set_absence_delay(&self, delay_ms: u32) {
        // The replicas of release 0.3 would ignore the delay, and so differ from the others.
        if self.have_format_7.load(Ordering::Acquire) {
            for shard in self.iter() {
                (shard.leader.absence_delay_ms).store(delay_ms, Ordering::Relaxed);
            }
        }
    }
}

/// The shortest silence after which a device is offline.
fn allowed_silence(settings: &log::Settings) -> Duration {
    let limits_ms = [
        settings.offline_after_leaving_ms,
        settings.offline_after_silence_ms,
    ];
    let shortest_ms = limits_ms.into_iter().flatten().min().unwrap_or(0);
    Duration::from_millis(shortest_ms.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The delay at `now_s` for a silence of 30 s, after overloads between these seconds.
    fn delay_s(overloads_s: &[(u64, u64)], now_s: u64) -> u64 {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let seconds = overloads_s.iter().flat_map(|(from, to)| *from..*to);
        let mut overloads = Overloads::default();
        seconds.for_each(|second| overloads.add(at(second)..at(second + 1)));
        overloads
            .delay(Duration::from_secs(30), at(now_s))
            .as_secs()
    }

    #[test]
    fn a_device_gets_its_whole_time_outside_of_overloads() {
        assert_eq!(delay_s(&[], 100), 0);
        assert_eq!(delay_s(&[(90, 91)], 100), 1);
        assert_eq!(delay_s(&[(0, 100)], 100), 100);
        assert_eq!(delay_s(&[(0, 100)], 130), 100);
        assert_eq!(delay_s(&[(0, 100)], 131), 0);
        assert_eq!(delay_s(&[(0, 10), (30, 90)], 100), 70);
        assert_eq!(delay_s(&[(0, 9), (30, 90)], 100), 60);
    }

    #[test]
    fn a_lasting_overload_delays_alerts_by_five_minutes() {
        assert_eq!(delay_s(&[(0, 900)], 900), 300);
    }
}
