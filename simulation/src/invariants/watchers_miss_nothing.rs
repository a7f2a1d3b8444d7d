//! A connection without a session gets the messages of a publisher to a topic without a gap, for as
//! long as it lasts. It gets no QoS 2 publication and no alert twice. Its retained messages are not
//! older than its SUBSCRIBE, and the later ones follow them without a gap.

use std::collections::{BTreeMap, BTreeSet};

use meridian_mqtt::packet::QoS;

use super::View;
use crate::history::{History, Published, Watch};
use crate::sim::{MS, Nanos};

/// A later SUBACK may come from a node that has reached no leader. Its retained messages may be
/// old, and the newer ones follow as events.
const CONFIRMED_WITHIN: Nanos = 2500 * MS;

/// Finds the violations that no later event can undo.
pub(super) fn check(view: &View<'_>, faults: &mut Vec<String>) {
    for (number, watch) in view.history.watches.iter().enumerate() {
        let mut found = Vec::new();
        check_repetitions(view.history, watch, &mut found);
        for (topic, arrived) in by_topic(view.history, watch) {
            let sent = view.history.published.values();
            let acked = sent.filter(|one| one.topic == topic && one.acked.is_some());
            let acked: Vec<&Published> = acked.collect();
            // A node that has not heard of the move of a region asks the former shard.
            let region = topic.split('/').nth(1).unwrap_or_default();
            let stays = !view.cluster.new_regions().contains(&region);
            let fault = gap(watch, &acked, &arrived)
                .or_else(|| disorder(&acked, &arrived))
                .or_else(|| stale(watch, &acked, &arrived).filter(|_| stays));
            found.extend(fault.map(|fault| format!("{fault} on {topic}")));
        }
        let named = |fault| format!("watch {number} at node {} {fault}", watch.node);
        faults.extend(found.into_iter().map(named));
    }
}

/// Finds the messages that open connections still wait for.
pub(super) fn check_open(view: &View<'_>, faults: &mut Vec<String>) {
    let watches = view.history.watches.iter().enumerate();
    for (number, watch) in watches.filter(|(_, watch)| watch.ended.is_none()) {
        let Some(granted) = watch.granted else {
            faults.push(format!("watch {number} has no SUBACK"));
            continue;
        };
        let arrived = by_topic(view.history, watch);
        for (payload, one) in &view.history.published {
            let numbers = arrived.get(one.topic.as_str());
            let mut numbers = numbers.into_iter().flatten();
            let lacks = match one.retain {
                true => !numbers.any(|number| *number >= one.number),
                false => one.sent > granted && !numbers.any(|number| *number == one.number),
            };
            if lacks && one.acked.is_some() && !one.topic.starts_with("gps/") {
                let node = watch.node;
                faults.push(format!("watch {number} at node {node} lacks {payload}"));
            }
        }
    }
}

/// The numbers of the messages that arrived, by topic. Each topic has one publisher.
fn by_topic<'a>(history: &'a History, watch: &Watch) -> BTreeMap<&'a str, Vec<u64>> {
    let mut arrived: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for arrival in &watch.arrivals {
        if let Some(one) = history.published.get(&arrival.payload) {
            arrived.entry(&one.topic).or_default().push(one.number);
        }
    }
    arrived
}

fn check_repetitions(history: &History, watch: &Watch, faults: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    for arrival in &watch.arrivals {
        // The publishers of QoS 1 send again. All other payloads are alerts.
        let published = history.published.get(&arrival.payload);
        if published.is_none_or(|one| one.qos == QoS::ExactlyOnce) && !seen.insert(&arrival.payload)
        {
            faults.push(format!("had {} twice", arrival.payload));
        }
    }
}

/// Describes a message that has not arrived before a later one.
fn gap(watch: &Watch, acked: &[&Published], arrived: &[u64]) -> Option<String> {
    let first = *arrived.first()?;
    let is_owed = |one: &&&Published| {
        watch.granted.is_some_and(|at| one.sent > at) || one.retain && one.number > first
    };
    acked.iter().filter(is_owed).find_map(|one| {
        let next = arrived.iter().find(|number| **number >= one.number)?;
        (*next > one.number).then(|| format!("had {next} before {}", one.number))
    })
}

/// Describes retained messages of which one came after a newer one.
fn disorder(acked: &[&Published], arrived: &[u64]) -> Option<String> {
    let is_wrong = acked.first()?.retain && !arrived.is_sorted();
    is_wrong.then(|| format!("had the retained messages {arrived:?}"))
}

/// Describes a retained message that was replaced before SUBSCRIBE.
fn stale(watch: &Watch, acked: &[&Published], arrived: &[u64]) -> Option<String> {
    if !acked.first()?.retain {
        return None;
    }
    let is_confirmed = watch.granted? < watch.asked + CONFIRMED_WITHIN;
    let before = acked.iter().filter(|one| one.acked < Some(watch.asked));
    let (first, last) = (*arrived.first()?, before.map(|one| one.number).max()?);
    (is_confirmed && first < last).then(|| format!("began with {first}, which {last} had replaced"))
}
