//! Keeps the scans of a persistent session in its home shard.
//!
//! The place of a scan goes into the log with the messages before it. So the next connection goes
//! on there, on any node, also if this node is lost or a shard has not answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_core::router::{ShardIndex, ShardMap, qos};
use meridian_core::shards::Shards;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_mqtt::topic_map::ScanCursor;
use meridian_shard::{Offset, log};

use super::moves::{BEFORE_ALL_EVENTS, new_shards};
use super::{RetainedScans, Scan, ScanMap, Scans};
use crate::connection::scope::SessionScope;

impl Scan {
    /// Notes that the session must be told the place of this scan. QoS 0 is owed to no client.
    pub(super) fn note_in(&self, moved: &mut Option<BTreeSet<TopicFilter>>) {
        if let Some(moved) = moved.as_mut().filter(|_| self.qos > QoS::AtMostOnce) {
            moved.insert(self.filter.clone());
        }
    }
}

impl Scans {
    pub(super) fn new(scope: &SessionScope<'_>) -> Self {
        // Scans and references came with the same format of the log.
        let may_log = scope.broker.shards.have_format_7.load(Ordering::Acquire);
        Scans {
            moved: (may_log && scope.link.handle.is_persistent()).then(BTreeSet::new),
            ..Scans::default()
        }
    }

    pub(in crate::connection) fn are_in_session(&self) -> bool {
        self.moved.is_some()
    }
}

impl RetainedScans {
    /// Returns the places of the scans that have moved, for the command with their messages.
    pub(in crate::connection) fn take_progress(
        &mut self,
        shards: &Shards,
    ) -> Vec<log::ScanProgress> {
        let Some(scans) = &mut self.0 else {
            return Vec::new();
        };
        // After a renewed subscription, the next connection cannot tell which shards are new.
        scans.follow_moves(&shards.map());
        let moved = scans.moved.iter_mut().flat_map(std::mem::take);
        let mut owed: BTreeMap<_, _> = moved.map(|filter| (filter, Vec::new())).collect();
        for scan in scans.open.iter().chain(&scans.postponed) {
            if let Some(owed) = owed.get_mut(&scan.filter) {
                let mut cursor = scan.cursor.clone();
                owed.extend(scan.shards.iter().map(|(shard, below)| log::ShardScan {
                    source: shards.get(*shard).name.clone(),
                    below: below.0,
                    cursor: cursor.take().map(String::from),
                }));
            }
        }
        if scans.open.is_empty() && !scans.are_postponed() {
            self.0 = None;
        }
        let progress = |(filter, owed): (TopicFilter, _)| log::ScanProgress {
            filter: filter.as_str().to_owned(),
            owed,
        };
        owed.into_iter().map(progress).collect()
    }

    /// A subscription is renewed without asking for retained messages, as many clients do at each
    /// connect. It is still owed those of its scan, which a persistent session must learn again.
    pub(in crate::connection) fn keep_owed(&mut self, renewed: &Scan) {
        let Some(scans) = &mut self.0 else { return };
        if let Some(moved) = &mut scans.moved {
            moved.insert(renewed.filter.clone());
            return;
        }
        let all = scans.open.iter_mut().chain(&mut scans.postponed);
        for scan in all.filter(|scan| scan.filter == renewed.filter) {
            scan.qos = scan.qos.min(renewed.qos);
            scan.subscription_ids.clone_from(&renewed.subscription_ids);
        }
    }

    /// Goes on with the scan that an earlier connection has left in a subscription.
    pub(in crate::connection) fn go_on_with(
        &mut self,
        subscription: &log::Subscription,
        map: &Arc<ShardMap>,
    ) {
        let Ok(filter) = subscription.filter.parse::<TopicFilter>() else {
            return;
        };
        let owed = subscription.owed_retained.iter();
        let owed =
            owed.filter_map(|it| Some((map.named(&it.source)?, (it.below, it.cursor.clone()))));
        let mut owed: BTreeMap<_, _> = owed.collect();
        let was_reached =
            |shard: ShardIndex| subscription.since.contains_key(&map.names()[shard.at()]);
        for shard in new_shards(map, &filter, owed.keys().copied().collect(), was_reached) {
            owed.insert(shard, (BEFORE_ALL_EVENTS.0, None));
        }
        let (scans, options) = (
            self.0.get_or_insert_default(),
            subscription.options.unwrap_or_default(),
        );
        scans.moved.get_or_insert_default().insert(filter.clone());
        let map = ScanMap::of(map);
        scans
            .open
            .extend(owed.into_iter().map(|(shard, (below, cursor))| Scan {
                filter: filter.clone(),
                qos: qos(options.qos),
                subscription_ids: options.subscription_id.into_iter().collect(),
                shards: [(shard, Offset(below))].into(),
                cursor: cursor.map(ScanCursor::from),
                map: map.clone(),
            }));
    }
}
