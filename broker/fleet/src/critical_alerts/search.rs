//! Finds the critical alerts in the event logs of the shards that this node leads.
//!
//! `event log ─► **search** ─► records`. The progress is stored after the records, so the next
//! leader of a shard misses none. The search is no sink, because it must run on each cluster and
//! must not copy the positions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{RecordOwner, Scope};
use meridian_base::runtime;
use meridian_cluster::table::{RoomLimit, TableError, TableRecord};
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_shard::log::event::Body;
use meridian_shard::{Offset, facts, log};
use serde::{Deserialize, Serialize};

use super::is_critical;
use crate::acknowledgements::AcknowledgementIndex;
use crate::alert_log::is_erased_in;
use crate::critical_record::{CriticalRecord, OF_DEVICE_MAX, RECORDS_MAX};
use crate::places::PlaceFences;

/// Short enough that the events are still in memory.
const INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failure.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Events that are in memory at a time.
const READ_MAX: usize = 256;
/// Events of one shard in one turn. The next leader reads at most twice as many again.
const TURN_EVENTS_MAX: u64 = 50_000;
/// Alerts that are stored together. Each part reads all records, and waits for the meta group.
const PART_MAX: usize = 50;

/// The progress in one shard. It is a time, because a restored cluster uses offsets again.
#[derive(Serialize, Deserialize)]
struct SearchProgress {
    /// The critical alerts that were logged before this time have their records.
    before_ms: i64,
}

impl TableRecord for SearchProgress {
    const PREFIX: &'static str = facts::CRITICAL_SEARCH;
    const NOUN: &'static str = "search for critical alerts";
    // One for each shard.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

#[derive(Debug, thiserror::Error)]
enum CriticalSearchError {
    #[error("the event log could not be read: {0}")]
    Read(#[from] std::io::Error),
    #[error(transparent)]
    Table(#[from] TableError),
}

/// The search in one shard during one lead.
#[derive(Default)]
struct ShardSearch {
    /// `None` until the stored progress was read.
    next: Option<Offset>,
    /// Time of the last event that was read.
    read_ms: i64,
    /// Events that were read since the progress was stored.
    unstored: u64,
    /// The search goes on while the meta group cannot store these, because old events are deleted.
    found: Vec<(Offset, Alert)>,
}

pub(super) async fn run(node: Arc<Node>) {
    let mut searches: BTreeMap<usize, ShardSearch> = BTreeMap::new();
    loop {
        let mut pause = INTERVAL;
        for shard in node.shards.iter() {
            if !shard.leading.leads() {
                searches.remove(&shard.index.at());
                continue;
            }
            let search = searches.entry(shard.index.at()).or_default();
            let read = search.read(&node, shard).await;
            if let Err(error) = search.store(&node, shard).await.and(read) {
                tracing::warn!(shard = shard.name, %error, "Critical alerts will be listed later");
                pause = RETRY_AFTER;
            }
        }
        runtime::sleep_interval(pause).await;
    }
}

impl ShardSearch {
    async fn read(&mut self, node: &Arc<Node>, shard: &Shard) -> Result<(), CriticalSearchError> {
        let from = match self.next {
            Some(next) => next,
            None => first_unsearched(node, shard).await?,
        };
        let end = shard.tail.head().min(Offset(from.0 + TURN_EVENTS_MAX));
        let next = self.next.insert(from);
        while *next < end && self.found.len() < RECORDS_MAX {
            let events = read_events(node, shard, *next).await?;
            let Some((offset, last)) = events.last() else {
                break;
            };
            self.unstored += offset.next().0 - next.0;
            (*next, self.read_ms) = (offset.next(), last.at_ms);
            for (offset, event) in &events {
                let alert = new_alert(event).filter(|alert| is_critical(node, alert));
                (self.found).extend(alert.map(|alert| (*offset, alert.clone())));
            }
        }
        Ok(())
    }

    async fn store(&mut self, node: &Node, shard: &Shard) -> Result<(), CriticalSearchError> {
        if self.found.is_empty() && self.unstored < TURN_EVENTS_MAX {
            return Ok(());
        }
        let places = PlaceFences::read(node);
        self.found.retain(|(_, alert)| !places.is_visit(alert));
        let keys = node.cluster.agreed.device_keys();
        let known = AcknowledgementIndex::read(node, Scope::cluster());
        let record = |(_, alert): &(Offset, Alert)| {
            let key = keys.key(&alert.region, &alert.device).into_owned();
            let acknowledged = known.get(&alert.event_id);
            let record = CriticalRecord {
                acknowledged_ms: acknowledged.map(|one| one.at_ms),
                acknowledged_by: acknowledged.and_then(|one| one.by.clone()),
                ..CriticalRecord::open(key, alert.clone())
            };
            (alert.event_id.clone(), record)
        };
        while !self.found.is_empty() {
            let count = part_length(&self.found);
            let part = self.found[..count].iter().map(record).collect();
            node.table(Scope::cluster()).insert_all_new(part).await?;
            take_back_erased(node, shard, &self.found[..count]).await?;
            self.found.drain(..count);
        }
        let before_ms = self.read_ms;
        let progress = node.table(Scope::cluster());
        progress
            .put(&shard.name, |_| SearchProgress { before_ms })
            .await?;
        self.unstored = 0;
        Ok(())
    }
}

/// How many of the first alerts are stored together.
fn part_length(found: &[(Offset, Alert)]) -> usize {
    let mut of_devices: BTreeMap<&str, usize> = BTreeMap::new();
    for (at, (_, alert)) in found.iter().take(PART_MAX).enumerate() {
        let count = of_devices.entry(alert.device.as_str()).or_default();
        // New records are never displaced, so a part must leave room for the open alarms.
        if *count == OF_DEVICE_MAX / 2 {
            return at;
        }
        *count += 1;
    }
    found.len().min(PART_MAX)
}

/// Removes the records whose alerts were erased since they were read. That erasure may have missed
/// them.
async fn take_back_erased(
    node: &Node,
    shard: &Shard,
    stored: &[(Offset, Alert)],
) -> Result<(), CriticalSearchError> {
    for (offset, alert) in stored {
        if is_erased_in(shard, *offset)? {
            let records = node.table::<CriticalRecord>(Scope::cluster());
            records.remove(&alert.event_id).await?;
        }
    }
    Ok(())
}

async fn first_unsearched(node: &Node, shard: &Shard) -> std::io::Result<Offset> {
    let first = shard.outline().first_offset();
    let Some(stored) = node
        .table::<SearchProgress>(Scope::cluster())
        .get(&shard.name)
    else {
        return Ok(first);
    };
    let found = node
        .shards
        .first_logged_since(shard, first..shard.tail.head(), stored.before_ms);
    found.await.map_err(std::io::Error::other)
}

/// Returns the next events. Those without an alert may be missing, except for the last one.
async fn read_events(
    node: &Arc<Node>,
    shard: &Shard,
    from: Offset,
) -> std::io::Result<Vec<(Offset, Arc<log::Event>)>> {
    if let Some(events) = shard.tail.read_alerts(from, READ_MAX) {
        return Ok(events);
    }
    let (node, name) = (Arc::clone(node), shard.name.clone());
    let read = move || match node.shards.named(&name) {
        Some(shard) => shard.events(from, READ_MAX),
        None => Ok(Vec::new()),
    };
    runtime::blocking(read).await
}

/// A correction that withdraws a critical alert does not close it: only a person does.
fn new_alert(event: &log::Event) -> Option<&Alert> {
    match event.body.as_ref()? {
        Body::Alert(alert) => Some(alert),
        Body::Correction(correction) if correction.before.is_none() => correction.alert.as_ref(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first part of 200 alerts, which so many devices have raised in turn.
    fn first_part(devices: u64) -> usize {
        let found = |number: u64| {
            let alert = Alert {
                device: format!("van-{}", number % devices),
                ..Default::default()
            };
            (Offset(number), alert)
        };
        let found: Vec<_> = (0..200).map(found).collect();
        part_length(&found)
    }

    #[test]
    fn a_part_has_many_alerts_but_takes_only_half_of_the_room_of_a_device() {
        assert_eq!([1, 2, 200].map(first_part), [10, 20, 50]);
    }
}
