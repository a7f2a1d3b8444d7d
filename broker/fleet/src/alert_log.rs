//! The reading of alerts from the event logs, which the sinks `push` and `notifications` share.

use std::time::Duration;

use meridian_auth::{Scope, VisibleRegions};
use meridian_core::severity::AlertSeverity;
use meridian_core::shards::Shard;
use meridian_geo_engine::Coordinate;
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_queries::fences::VisibleFences;
use meridian_shard::Offset;
use meridian_sinks::{CursorStore, Cursors, Record, SinkError};

/// Characters of the names of fences in a place.
const NAMES_CHARS_MAX: usize = 75;

/// The offsets at which a sink continues in these shards. `taken` are the cursors that this node
/// has reached, which may be ahead of the stored ones.
pub(crate) fn open(
    node: &Node,
    store: &dyn CursorStore,
    taken: &Cursors,
    shards: &[String],
) -> Result<Cursors, SinkError> {
    let stored = store.read(shards)?;
    let cursor = |name: &String| {
        let known = stored.get(name).max(taken.get(name)).copied();
        // A new sink has missed nothing.
        let first = || {
            let shard = node.shards.named(name);
            shard.map_or(0, |shard| shard.outline().first_offset().0)
        };
        (name.clone(), known.unwrap_or_else(first))
    };
    Ok(shards.iter().map(cursor).collect())
}

/// The time since an event was logged, by the clock of its log, which may differ from the one of
/// this machine. `None` if its shard is gone.
pub(crate) fn age(node: &Node, record: &Record) -> Option<Duration> {
    let now_ms = node.shards.named(&record.shard)?.leader.log_ms();
    let age_ms = u64::try_from(now_ms - record.at_ms).unwrap_or_default();
    Some(Duration::from_millis(age_ms))
}

/// Whether the event at `offset` has been erased. An event that the log has dropped has not.
pub(crate) fn is_erased(node: &Node, name: &str, offset: u64) -> Result<bool, SinkError> {
    let Some(shard) = node.shards.named(name) else {
        return Ok(false);
    };
    is_erased_in(shard, Offset(offset)).map_err(|error| {
        SinkError::Retry(format!(
            "event {offset} of the shard {name} cannot be read: {error}"
        ))
    })
}

/// The same for a reader that is no sink.
pub(crate) fn is_erased_in(shard: &Shard, offset: Offset) -> std::io::Result<bool> {
    let events = shard.events(offset, 1)?;
    let first = events.first();
    Ok(first.is_some_and(|(at, event)| *at == offset && event.body.is_none()))
}

pub(crate) fn is_critical(alert: &Alert) -> bool {
    alert.severity() == AlertSeverity::Critical.as_str()
}

/// The place of a critical alert, such as `Depot (60.17000, 24.94000)`; empty if the device has no
/// position. `None` for other alerts.
pub(crate) fn critical_place(node: &Node, alert: &Alert) -> Option<String> {
    is_critical(alert).then(|| place(node, alert).unwrap_or_default())
}

fn place(node: &Node, alert: &Alert) -> Option<String> {
    let fix = alert.position.as_ref().or(alert.previous.as_ref())?;
    let at = Coordinate::from_degrees(fix.lat_deg, fix.lon_deg)?;
    // Each reader of the alert sees the fences of its region, and may see no others.
    let region = VisibleRegions::only([alert.region.clone()]);
    let fences = VisibleFences::read(node, &Scope::of_owner(None, &region));
    let around = fences.containing(&alert.region, at);
    let names = Vec::from_iter(around.iter().map(|fence| match fence.name() {
        "" => fence.id(),
        name => name,
    }));
    let names = String::from_iter(names.join(", ").chars().take(NAMES_CHARS_MAX));
    let coordinates = format!("{:.5}, {:.5}", fix.lat_deg, fix.lon_deg);
    Some(match names.is_empty() {
        true => coordinates,
        false => format!("{names} ({coordinates})"),
    })
}
