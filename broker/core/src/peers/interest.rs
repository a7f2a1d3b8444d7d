//! Which nodes want the messages that are in no log.
//!
//! `levels ─► **interest** ─► peers`. Each report of a node has the [`Levels`] of its
//! subscriptions. Before a SUBACK or CONNACK that needs a new level, the node also tells the others
//! at once, and waits for their answers. A node without a recent report gets all messages.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use parking_lot::{Mutex, RwLock};

use crate::router::ShardIndex;
use crate::session::{Levels, SubscribedLevels};

/// A node whose report is older may have new levels that have not arrived.
const REPORT_LIFETIME: Duration = Duration::from_millis(1500);
/// A level stays for at least this long after its last subscription, so that a client that
/// reconnects does not wait for the other nodes each time.
const LEVEL_LIFETIME: Duration = Duration::from_secs(10);

/// The levels that the other nodes have reported.
#[derive(Debug, Default)]
pub(super) struct OtherInterests(RwLock<BTreeMap<NodeId, (v1::Interest, Instant)>>);

impl OtherInterests {
    /// Records a report of `node`. `None`: its release reports no levels.
    pub(super) fn record(&self, node: NodeId, interest: Option<v1::Interest>, now: Instant) {
        let mut known = self.0.write();
        let Some(new) = interest else {
            known.remove(&node);
            return;
        };
        // A request may overtake an earlier report.
        let is_later = |old: &v1::Interest| old.boot == new.boot && old.revision > new.revision;
        if !known.get(&node).is_some_and(|(old, _)| is_later(old)) {
            known.insert(node, (new, now));
        }
    }

    /// Whether `node` may have a subscription below `level`.
    pub(super) fn wants(&self, node: NodeId, level: Levels, now: Instant) -> bool {
        self.0.read().get(&node).is_none_or(|(interest, at)| {
            Levels(interest.levels).covers(level) || now >= *at + REPORT_LIFETIME
        })
    }

    /// Whether `node` may use a replica of `shard`.
    pub(super) fn stores(&self, node: NodeId, shard: ShardIndex, now: Instant) -> bool {
        self.0.read().get(&node).is_none_or(|(interest, at)| {
            let (byte, bit) = bit_of(shard);
            let bits = interest.absent_shards.get(byte);
            bits.is_none_or(|bits| bits & bit == 0) || now >= *at + REPORT_LIFETIME
        })
    }
}

/// The byte of `shard` in a set of shards, and its bit there.
fn bit_of(shard: ShardIndex) -> (usize, u8) {
    (shard.at() / 8, 1 << (shard.at() % 8))
}

/// The levels that this node reports.
#[derive(Debug)]
pub(super) struct OwnInterest {
    state: Mutex<OwnLevels>,
    /// Held while the other nodes are told, so that many subscribers cause one request.
    pub(super) telling: tokio::sync::Mutex<()>,
}

#[derive(Debug)]
struct OwnLevels {
    reported: v1::Interest,
    /// The part of the reported levels that the other nodes have confirmed.
    confirmed: Levels,
    /// The levels that were in use since `pruned_at`.
    used: Levels,
    pruned_at: Instant,
}

impl OwnInterest {
    /// `boot` is the number of this run of the node.
    pub(super) fn new(boot: u64) -> Self {
        let reported = v1::Interest {
            boot,
            ..Default::default()
        };
        OwnInterest {
            state: Mutex::new(OwnLevels {
                reported,
                confirmed: Levels::default(),
                used: Levels::default(),
                pruned_at: runtime::now(),
            }),
            telling: tokio::sync::Mutex::default(),
        }
    }

    /// The levels to report at `now`.
    pub(super) fn report(&self, subscribed: &SubscribedLevels, now: Instant) -> v1::Interest {
        let mut own = self.state.lock();
        let current = subscribed.get();
        own.used.0 |= current.0;
        let mut levels = own.reported.levels | current.0;
        if now >= own.pruned_at + LEVEL_LIFETIME {
            levels = std::mem::replace(&mut own.used, current).0;
            own.pruned_at = now;
        }
        if levels != own.reported.levels {
            own.reported.levels = levels;
            own.reported.revision += 1;
            own.confirmed.0 &= levels;
        }
        own.reported.clone()
    }

    /// Reports from now on that this node uses no replica of these shards.
    pub(super) fn set_absent(&self, shards: impl Iterator<Item = ShardIndex>) {
        let mut own = self.state.lock();
        let mut bits = Vec::new();
        for (byte, bit) in shards.map(bit_of) {
            bits.resize(bits.len().max(byte + 1), 0);
            bits[byte] |= bit;
        }
        if own.reported.absent_shards != bits {
            own.reported.absent_shards = Bytes::from(bits);
            own.reported.revision += 1;
        }
    }

    /// Whether the other nodes know all levels of `subscribed`.
    pub(super) fn is_confirmed(&self, subscribed: &SubscribedLevels) -> bool {
        let own = self.state.lock();
        own.confirmed.covers(subscribed.get())
    }

    /// Records that the other nodes have `told`, unless they may have a later report.
    pub(super) fn confirm(&self, told: &v1::Interest) {
        let mut own = self.state.lock();
        if *told == own.reported {
            own.confirmed = Levels(told.levels);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interest(boot: u64, revision: u64, levels: u64) -> Option<v1::Interest> {
        Some(v1::Interest {
            boot,
            revision,
            levels,
            ..Default::default()
        })
    }

    #[test]
    fn a_node_gets_last_positions_unless_it_has_lately_reported_that_it_has_no_replica() {
        let (own, others) = (OwnInterest::new(1), OtherInterests::default());
        let (node, now) = (NodeId(2), runtime::now());
        own.set_absent([9, 1].map(ShardIndex).into_iter());
        let report = own.report(&SubscribedLevels::default(), now);
        others.record(node, Some(report), now);
        let stored = |at| [0, 1, 8, 9, 70].map(|shard| others.stores(node, ShardIndex(shard), at));
        assert_eq!(stored(now), [true, false, true, false, true]);
        assert_eq!(stored(now + REPORT_LIFETIME), [true; 5]);
    }

    #[test]
    fn a_node_gets_all_messages_unless_its_newest_report_is_recent() {
        let (others, node, now) = (OtherInterests::default(), NodeId(2), runtime::now());
        let wanted = |at| [1, 2].map(|level| others.wants(node, Levels(level), at));
        assert_eq!(wanted(now), [true, true]);
        others.record(node, interest(7, 5, 1), now);
        assert_eq!(wanted(now), [true, false]);
        assert_eq!(wanted(now + REPORT_LIFETIME), [true, true]);
        others.record(node, interest(7, 4, 0), now);
        assert_eq!(wanted(now), [true, false], "an overtaken report");
        others.record(node, interest(8, 1, 2), now);
        assert_eq!(wanted(now), [false, true], "after a restart");
        others.record(node, None, now);
        assert_eq!(wanted(now), [true, true], "after a downgrade");
    }
}
