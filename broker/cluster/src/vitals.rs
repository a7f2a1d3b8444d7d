//! State of the nodes: each one reports its disk, its clock and its overloads, twice a second, and
//! at once when its disk changes, its start ends or it stops. The messages of
//! [busy devices](meridian_base::device_rates) go with these reports.
//!
//! `space, flush times, clock ─► **vitals** ─► preferred leaders (members), accepted commands
//! (shards/intake), the time`. The messages are one-way: one that is lost is followed by the next.
//! A node without a report counts as fit; other parts find out whether it is alive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_base::clock::{Clocks, wall_ms};
use meridian_base::runtime;
use meridian_core::references::References;
use meridian_core::shards::Intake;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{FlushTimes, Space, SpaceLevel};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::groups::LocalGroups;

/// Reports that are older than this do not count.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);
/// A flush that takes less than this is never slow.
const SLOW_LATENCY_MIN: Duration = Duration::from_millis(200);
/// A flush is slow if it takes this many times as long as the fastest one of the other nodes.
const SLOW_TIMES: u32 = 5;
/// How long a disk that was slow counts as slow.
const SLOW_WINDOW: Duration = Duration::from_secs(10);

/// The reports of all nodes; see the module.
pub struct Vitals {
    space: Space,
    flush_times: FlushTimes,
    /// When this node's disk was last slow, and how long its flushes took then.
    slow: Mutex<Option<(Instant, Duration)>>,
    /// Whether this node still opens its shards or applies their logs.
    starting: AtomicBool,
    /// Whether this node is about to stop.
    stopping: AtomicBool,
    pub(super) clocks: Arc<Clocks>,
    others: Mutex<BTreeMap<NodeId, VitalsReport>>,
    pub(super) changed: watch::Sender<()>,
}

#[derive(Debug, Clone, Copy)]
struct VitalsReport {
    at: Instant,
    disk: SpaceLevel,
    flush: Option<Duration>,
    slow: bool,
    starting: bool,
    stopping: bool,
    absence_delay_ms: u32,
    settings: u64,
    one_way_links: u32,
}

impl VitalsReport {
    /// Whether the node should lead no group.
    fn is_unfit(self) -> bool {
        self.disk > SpaceLevel::Ample || self.slow || self.stopping
    }
}

impl Vitals {
    /// Creates the state of a node, with the space and the flush times of its store.
    pub fn new(space: Space, flush_times: FlushTimes, clocks: Arc<Clocks>) -> Self {
        Vitals {
            clocks,
            space,
            flush_times,
            slow: Mutex::default(),
            starting: AtomicBool::new(true),
            stopping: AtomicBool::new(false),
            others: Mutex::default(),
            changed: watch::Sender::new(()),
        }
    }

    /// The volume of this node's data.
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// The level of this node's disk. A lost data directory has no room for anything durable.
    fn disk(&self) -> SpaceLevel {
        match self.space.is_lost() {
            true => SpaceLevel::Exhausted,
            false => self.space.level(),
        }
    }

    /// The other nodes that have reported lately that their logs can grow, and do not stop.
    pub(super) fn others_that_append(&self) -> BTreeSet<NodeId> {
        let reports = self.reports().into_iter();
        let well = reports.filter(|(_, it)| it.disk < SpaceLevel::Exhausted && !it.stopping);
        well.map(|(node, _)| node).collect()
    }

    /// How long this node's flushes take. While its disk counts as slow, the time that made it so.
    pub(crate) fn flush_time(&self) -> Option<Duration> {
        self.slow_flush().or_else(|| self.flush_times.recent())
    }

    /// Returns the report of this node.
    pub(super) fn own(
        &self,
        settings: u64,
        one_way_links: usize,
        interest: v1::Interest,
        absence_delay_ms: u32,
    ) -> v1::Vitals {
        let flush = self.flush_times.recent();
        v1::Vitals {
            disk: disk_to_wire(self.disk()).into(),
            flush_us: flush.map_or(0, |flush| {
                u64::try_from(flush.as_micros()).unwrap_or(u64::MAX)
            }),
            slow: self.is_slow(),
            wall_ms: wall_ms(),
            starting: self.starting.load(Ordering::Acquire),
            stopping: self.stopping.load(Ordering::Acquire),
            settings,
            one_way_links: u32::try_from(one_way_links).unwrap_or(u32::MAX),
            interest: Some(interest),
            absence_delay_ms,
        }
    }

    /// The other nodes that report one-way links, with their number.
    pub(super) fn one_way_counts(&self) -> BTreeMap<NodeId, usize> {
        let reports = self.reports().into_iter();
        let counts = reports.map(|(node, report)| (node, report.one_way_links as usize));
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// Whether another node has reported lately. One that waits to join, because it has lost its
    /// data, is connected but reports nothing.
    pub(super) fn has_report(&self, node: NodeId) -> bool {
        self.reports().contains_key(&node)
    }

    /// The other nodes whose files have the shared settings with this fingerprint.
    pub(super) fn with_settings(&self, fingerprint: u64) -> BTreeSet<NodeId> {
        let reports = self.reports().into_iter();
        let same = reports.filter(|(_, report)| report.settings == fingerprint);
        same.map(|(node, _)| node).collect()
    }

    /// Tells the other nodes from now on that this one can do the work of a leader.
    pub(super) fn announce_started(&self) {
        self.starting.store(false, Ordering::Release);
        self.changed.send_replace(());
    }

    /// Whether another node reports that it still opens its shards or applies their logs.
    pub(crate) fn is_starting(&self, node: NodeId) -> bool {
        (self.reports().get(&node)).is_some_and(|report| report.starting)
    }

    /// Tells the other nodes from now on that this one is about to stop, so that they hand it no
    /// leadership.
    pub fn announce_stop(&self) {
        self.stopping.store(true, Ordering::Release);
        self.changed.send_replace(());
    }

    /// Whether this node is about to stop.
    pub fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns the other nodes that are about to stop.
    pub(crate) fn stopping(&self) -> BTreeSet<NodeId> {
        let reports = self.reports().into_iter();
        let stopping = reports.filter(|(_, report)| report.stopping);
        stopping.map(|(node, _)| node).collect()
    }

    /// The delays of the alerts for silent devices that the other nodes have asked for, without
    /// those of nodes that have just started.
    pub(super) fn absence_delays_ms(&self) -> BTreeMap<NodeId, u32> {
        let reports = self.reports().into_iter();
        let asking = reports.filter(|(_, it)| !it.starting || it.absence_delay_ms > 0);
        asking
            .map(|(node, it)| (node, it.absence_delay_ms))
            .collect()
    }

    /// Whether this node's disk is slow compared with the others'.
    pub fn is_slow(&self) -> bool {
        self.slow_flush().is_some()
    }

    fn slow_flush(&self) -> Option<Duration> {
        let (last, flush) = (*self.slow.lock())?;
        (runtime::since(last) < SLOW_WINDOW).then_some(flush)
    }

    /// Compares the flushes of this node with the others'.
    pub(super) fn compare(&self) {
        let Some(own) = self.flush_times.recent() else {
            return;
        };
        let others: Vec<Duration> = self
            .reports()
            .values()
            .filter_map(|report| report.flush)
            .collect();
        if is_slow(own, &others) {
            let was_slow = self.is_slow();
            *self.slow.lock() = Some((runtime::now(), own));
            if !was_slow {
                tracing::warn!(
                    flush = ?own,
                    "The disk is much slower than those of other nodes: transferring the leadership of its shards to them"
                );
            }
        }
    }

    /// Records the report of node `from`.
    pub(super) fn record(&self, from: NodeId, vitals: &v1::Vitals) {
        self.clocks.record(from, vitals.wall_ms);
        let report = VitalsReport {
            at: runtime::now(),
            disk: disk_from_wire(vitals.disk()),
            flush: (vitals.flush_us > 0).then(|| Duration::from_micros(vitals.flush_us)),
            slow: vitals.slow,
            starting: vitals.starting,
            stopping: vitals.stopping,
            absence_delay_ms: vitals.absence_delay_ms,
            settings: vitals.settings,
            one_way_links: vitals.one_way_links,
        };
        let before = self.others.lock().insert(from, report);
        let state = |it: VitalsReport| (it.disk, it.slow, it.starting, it.stopping);
        if before.is_none_or(|before| state(before) != state(report)) {
            self.changed.send_replace(());
        }
    }

    /// Returns a receiver that is notified of changes.
    pub(super) fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns the recent reports of the other nodes.
    fn reports(&self) -> BTreeMap<NodeId, VitalsReport> {
        let mut others = self.others.lock();
        others.retain(|_, report| runtime::since(report.at) < REPORT_LIFETIME);
        others.clone()
    }

    /// Opens and closes the shards by the disks of all nodes, as far as they are known. Returns
    /// whether all have enough room.
    pub(super) fn open_and_close(&self, groups: &LocalGroups, references: &References) -> bool {
        let own = self.disk();
        let others = self.reports().into_iter();
        let mut disks: BTreeMap<NodeId, SpaceLevel> =
            others.map(|(id, report)| (id, report.disk)).collect();
        references.other_disks.lock().clone_from(&disks);
        disks.insert(groups.id, own);
        let all_ample = disks.values().all(|level| *level == SpaceLevel::Ample);
        for shard in groups.shards.iter() {
            let intake = if all_ample {
                Intake::All
            } else {
                let status = groups.shard_status(shard);
                let of = |id: &NodeId| disks.get(id).copied().unwrap_or(SpaceLevel::Ample);
                let leader = status.leader;
                let others = status.voters.keys().filter(|id| Some(**id) != leader);
                Intake::of(
                    own,
                    leader.as_ref().map_or(SpaceLevel::Ample, of),
                    others.map(of),
                )
            };
            shard.gate.set(intake);
        }
        all_ample
    }

    /// Returns the nodes that should lead no group, as long as others can. `own` is this node's
    /// number.
    pub(crate) fn unfit(&self, own: NodeId) -> BTreeSet<NodeId> {
        let others = self.reports().into_iter();
        let unfit = others.filter(|(_, report)| report.is_unfit());
        let mut unfit: BTreeSet<NodeId> = unfit.map(|(node, _)| node).collect();
        let is_stopping = self.stopping.load(Ordering::Acquire);
        if self.disk() > SpaceLevel::Ample || self.is_slow() || is_stopping {
            unfit.insert(own);
        }
        unfit
    }
}

/// Whether a node with flushes of `own` is slow compared with `others`. If all are slow, none
/// counts as slow.
fn is_slow(own: Duration, others: &[Duration]) -> bool {
    let fastest = others.iter().min();
    own >= SLOW_LATENCY_MIN && fastest.is_some_and(|fastest| own >= *fastest * SLOW_TIMES)
}

fn disk_to_wire(level: SpaceLevel) -> v1::DiskSpace {
    match level {
        SpaceLevel::Ample => v1::DiskSpace::Ample,
        SpaceLevel::Low => v1::DiskSpace::Low,
        SpaceLevel::Exhausted => v1::DiskSpace::Exhausted,
    }
}

fn disk_from_wire(level: v1::DiskSpace) -> SpaceLevel {
    match level {
        v1::DiskSpace::Ample => SpaceLevel::Ample,
        v1::DiskSpace::Low => SpaceLevel::Low,
        v1::DiskSpace::Exhausted => SpaceLevel::Exhausted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_still_counts_as_slow_shows_the_time_that_made_it_so() {
        let vitals = Vitals::new(Space::standing_in(), FlushTimes::default(), Arc::default());
        assert_eq!(vitals.flush_time(), None);
        let flush = Duration::from_millis(500);
        *vitals.slow.lock() = Some((runtime::now(), flush));
        assert_eq!((vitals.is_slow(), vitals.flush_time()), (true, Some(flush)));
    }

    #[test]
    fn a_disk_is_slow_only_beside_a_faster_one() {
        let ms = Duration::from_millis;
        assert!(is_slow(ms(500), &[ms(2), ms(400)]));
        assert!(!is_slow(ms(500), &[ms(500), ms(400)]), "all are");
        assert!(!is_slow(ms(500), &[]), "nothing to compare with");
        assert!(!is_slow(ms(150), &[ms(1)]), "a busy disk");
        assert!(!is_slow(ms(250), &[ms(80)]));
    }
}
