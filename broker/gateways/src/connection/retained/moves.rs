//! Lets scans follow the regions that get their own shards while a client takes its messages.
//!
//! The former shard keeps an outdated copy of the region's messages, and deletes it when all nodes
//! route to the new shard. So a scan leaves out that copy as soon as this node routes there, and
//! reads the new shard from its beginning. The client may get a message of the region twice.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use meridian_core::router::{ShardIndex, ShardMap};
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::Offset;

use super::{Scan, Scans};

/// The messages that a region has brought to its new shard are before all events there. The
/// subscription gets the events of such a shard from the first one on.
pub(super) const BEFORE_ALL_EVENTS: Offset = Offset(0);

/// The version of the shard map by which a scan reads.
#[derive(Debug, Clone)]
pub(in crate::connection) struct ScanMap {
    /// No strong reference, because a moving region waits until earlier maps are no longer in use.
    version: Weak<ShardMap>,
    /// A copy, if regions had left shards by then.
    after_moves: Option<Arc<ShardMap>>,
}

impl ScanMap {
    pub(in crate::connection) fn of(map: &Arc<ShardMap>) -> Self {
        ScanMap {
            version: Arc::downgrade(map),
            after_moves: map.has_moved().then(|| Arc::new(ShardMap::clone(map))),
        }
    }

    /// Whether the message that `shard` retains under `topic` is an outdated copy.
    pub(super) fn has_left(&self, shard: ShardIndex, topic: &TopicName) -> bool {
        (self.after_moves.as_ref()).is_some_and(|map| map.topic_has_left(shard, topic))
    }

    fn is(&self, map: &Arc<ShardMap>) -> bool {
        std::ptr::eq(self.version.as_ptr(), Arc::as_ptr(map))
    }

    /// Whether a region of `filter` had completed its move to `shard`.
    fn had_routed(&self, filter: &TopicFilter, shard: ShardIndex) -> bool {
        (self.after_moves.as_ref())
            .is_some_and(|map| map.of_filter(filter).shards().contains(&shard))
    }
}

/// The shards that have taken topics of `filter` from the `unread` ones, also in several moves.
/// `was_reached` tells the shards that the scan has always known.
pub(super) fn new_shards(
    map: &ShardMap,
    filter: &TopicFilter,
    mut unread: BTreeSet<ShardIndex>,
    was_reached: impl Fn(ShardIndex) -> bool,
) -> Vec<ShardIndex> {
    let mut shards = map.of_filter(filter).shards().to_vec();
    // A shard is younger than its sources.
    shards.sort_unstable();
    shards.retain(|shard| {
        let mut sources = map.sources(*shard).into_iter();
        sources.any(|source| unread.contains(&source))
            && !was_reached(*shard)
            && unread.insert(*shard)
    });
    shards
}

impl Scans {
    /// Brings all scans to the current `map`. A scan must do so between its last read of a shard
    /// and its step to the next one, because the shard may have dropped a region before that read.
    pub(super) fn follow_moves(&mut self, map: &Arc<ShardMap>) {
        let (mut current, mut added) = (None, Vec::<Scan>::new());
        for scan in self.open.iter().chain(&self.postponed) {
            if scan.map.is(map) {
                continue;
            }
            let current = current.get_or_insert_with(|| ScanMap::of(map));
            let unread = scan.shards.iter().map(|(shard, _)| *shard).collect();
            let was_reached = |shard| scan.map.had_routed(&scan.filter, shard);
            for shard in new_shards(map, &scan.filter, unread, was_reached) {
                // A subscription may have a scan for each of the former shards.
                let is_same = |it: &Scan| it.filter == scan.filter && it.shards[0].0 == shard;
                if !added.iter().any(is_same) {
                    scan.note_in(&mut self.moved);
                    added.push(Scan {
                        map: current.clone(),
                        ..scan.of_shard((shard, BEFORE_ALL_EVENTS))
                    });
                }
            }
        }
        if let Some(current) = current {
            let all = self.open.iter_mut().chain(&mut self.postponed);
            all.for_each(|scan| scan.map = current.clone());
            self.open.extend(added);
        }
    }

    /// The same if the next scan has an earlier map. A client may have a thousand scans.
    pub(super) fn follow_moves_of_first(&mut self, map: &Arc<ShardMap>) {
        if self.open.front().is_some_and(|scan| !scan.map.is(map)) {
            self.follow_moves(map);
        }
    }
}
