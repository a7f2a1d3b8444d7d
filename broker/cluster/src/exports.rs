//! Gives events to the sinks as soon as the site that stands by has them, too.
//!
//! `copies of the standby nodes ─► **exports** ─► sinks with a shared destination`. A site that
//! takes over without the last entries can then not write events again, or under the identities of
//! others: no destination has more than its log. And a site that is cut off writes nothing more,
//! though it does not know whether the other one has taken over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::peers::received_within;
use meridian_core::router::ShardIndex;
use meridian_core::shards::{Exports, Shard};
use meridian_proto::NodeId;
use meridian_raft::GroupStatus;
use meridian_shard::Offset;
use tokio::sync::watch;

use super::groups::LocalGroups;

/// Interval between two checks of the copies. It is the longest delay of an event.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same while no site stands by.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A standby node was cut off if no message of it arrived for so long. That is less than an
/// election takes, so a new leader does not mistake a copy that is cut off for one that has just
/// begun.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1250);
/// After this silence, the sinks report why they wait.
const REPORT_DELAY: Duration = Duration::from_secs(5);
/// A copy that lacks more entries was just begun, and no event waits for it.
const NEW_COPY_LAG: u64 = 20_000;
/// A node that has not reported its progress for so long since this leader began has no copy yet.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The part of a shard's log that the site that stands by has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Copied {
    /// The entries up to this index, on each node that answers.
    UpTo(u64),
    /// Its first copy is being made.
    Begins,
    /// Its nodes answer, but have not reported their progress to this leader.
    Unknown,
    /// None of its nodes answers.
    Silent,
}

impl Copied {
    /// Reads the progress of the nodes `live`. Those whose copy was just begun count only if there
    /// are no others.
    fn of(status: &GroupStatus, live: &BTreeSet<NodeId>) -> Copied {
        if live.is_empty() {
            return Copied::Silent;
        }
        let matched = live.iter().filter_map(|node| *status.matched.get(node)?);
        let is_close = |index: &u64| index + NEW_COPY_LAG >= status.last_index;
        let (close, begun): (Vec<u64>, Vec<u64>) = matched.partition(is_close);
        match close.into_iter().min() {
            Some(index) => Copied::UpTo(index),
            None if begun.is_empty() => Copied::Unknown,
            None => Copied::Begins,
        }
    }
}

/// Follows the copies of one shard, while this node leads it.
#[derive(Debug)]
struct Release {
    /// An entry of the log, and the end of the events up to it.
    awaited: Option<(u64, Offset)>,
    /// The site that stands by has all events below this offset.
    below: Offset,
    silent_since: Option<Instant>,
    /// When this node began to lead the shard.
    since: Instant,
}

impl Release {
    fn new(since: Instant) -> Self {
        Release {
            awaited: None,
            below: Offset(0),
            silent_since: None,
            since,
        }
    }

    /// Decides which events may leave. `last`: the last entry of the log, and an end of the events
    /// that was read before it.
    fn next(&mut self, copied: Copied, last: (u64, Offset), now: Instant) -> Exports {
        if copied != Copied::Silent {
            self.silent_since = None;
        }
        match copied {
            Copied::Unknown if now.saturating_duration_since(self.since) < FIRST_ANSWER_TIMEOUT => {
                Exports::Below(self.below)
            }
            Copied::Begins | Copied::Unknown => Exports::All,
            Copied::UpTo(index) => {
                let (awaited, end) = *self.awaited.get_or_insert(last);
                if index >= awaited {
                    self.below = end.max(self.below);
                    self.awaited = None;
                }
                Exports::Below(self.below)
            }
            Copied::Silent => {
                let since = *self.silent_since.get_or_insert(now);
                if now.saturating_duration_since(since) < REPORT_DELAY {
                    Exports::Below(self.below)
                } else {
                    Exports::Held(self.below)
                }
            }
        }
    }
}

/// Releases the events of all shards, until `stop` is set.
pub async fn run(groups: Arc<LocalGroups>, mut stop: watch::Receiver<bool>) {
    let mut releases: BTreeMap<ShardIndex, Release> = BTreeMap::new();
    let mut changed = groups.meta.changed();
    while !*stop.borrow() {
        changed.mark_unchanged();
        let standbys = groups.meta.standbys();
        let live = live_standbys(&groups, &standbys);
        for shard in groups.shards.iter() {
            let exports = if standbys.is_empty() {
                Exports::All
            } else if shard.leading.leads() && !standbys.contains(&groups.id) {
                let release = releases.entry(shard.index);
                let release = release.or_insert_with(|| Release::new(runtime::now()));
                exports_of(shard, release, &live)
            } else {
                releases.remove(&shard.index);
                Exports::Below(Offset(0))
            };
            shard
                .exports
                .send_if_modified(|old| std::mem::replace(old, exports) != exports);
        }
        let pause = if standbys.is_empty() {
            IDLE_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        tokio::select! {
            () = runtime::sleep_interval(pause) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

fn live_standbys(groups: &LocalGroups, standbys: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let peers = groups.transport.peers();
    let live = peers
        .iter()
        .filter(|peer| received_within(peer, SILENCE_TIMEOUT));
    let live = live.map(|peer| peer.node);
    live.filter(|id| standbys.contains(id)).collect()
}

fn exports_of(shard: &Shard, release: &mut Release, live: &BTreeSet<NodeId>) -> Exports {
    // Read first, so that the log has all events below it.
    let end = shard.tail.head();
    let status = shard.group.status();
    let copied = Copied::of(&status, live);
    release.next(copied, (status.last_index, end), runtime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_leave_when_the_other_region_has_them_and_wait_while_it_is_cut_off() {
        let now = Instant::now();
        let mut release = Release::new(now);
        let mut next = |copied, index, end, now| release.next(copied, (index, Offset(end)), now);
        let below = |end| Exports::Below(Offset(end));
        // A new leader does not know the copies yet.
        assert_eq!(next(Copied::Unknown, 10, 5, now), below(0));
        assert_eq!(next(Copied::UpTo(9), 10, 5, now), below(0));
        assert_eq!(next(Copied::UpTo(9), 12, 7, now), below(0));
        assert_eq!(next(Copied::UpTo(10), 14, 8, now), below(5));
        assert_eq!(next(Copied::UpTo(14), 14, 8, now), below(8));
        assert_eq!(next(Copied::Silent, 20, 11, now), below(8));
        let later = now + REPORT_DELAY;
        let held = Exports::Held(Offset(8));
        assert_eq!(next(Copied::Silent, 30, 20, later), held);
        assert_eq!(next(Copied::UpTo(30), 30, 20, later), below(20));
        for copied in [Copied::Begins, Copied::Unknown] {
            assert_eq!(next(copied, 90_000, 70, later), Exports::All);
        }
    }

    #[test]
    fn a_copy_that_was_just_begun_delays_no_event() {
        let status = |matched| GroupStatus {
            leader: Some(NodeId(1)),
            term: 1,
            last_index: 50_000,
            committed_index: 50_000,
            applied_index: 50_000,
            purged_index: 0,
            voters: BTreeMap::new(),
            learners: BTreeMap::new(),
            joint: false,
            has_failed: false,
            refused_leader: None,
            quorum_acked: None,
            matched: BTreeMap::from([(NodeId(1), Some(50_000)), (NodeId(4), matched)]),
        };
        let copied = |matched| Copied::of(&status(matched), &BTreeSet::from([NodeId(4)]));
        assert_eq!(copied(Some(100)), Copied::Begins);
        assert_eq!(copied(Some(49_990)), Copied::UpTo(49_990));
        assert_eq!(copied(None), Copied::Unknown, "it may have any part");
        let silent = Copied::of(&status(Some(50_000)), &BTreeSet::new());
        assert_eq!(silent, Copied::Silent);
    }
}
