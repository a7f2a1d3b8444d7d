//! Tells sessions of the events that were deleted while their home shard was down.
//!
//! `ref expiry ─► retention ─► **missed events** ─► handover`. The events are gone, so a loss
//! names all events of their shard, also those that the session would not have got.

use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Offset, log};

use super::items::{ItemContent, SessionItem};
use crate::shards::{GAP_MIN, Shard, Shards};

/// The losses of the sessions in `home`, which has the events of `source` below `handed`. The
/// handover goes on at `first`.
pub(super) fn losses(
    shards: &Shards,
    (source, first): (&Shard, Offset),
    (home, handed): (&Shard, Offset),
) -> Vec<(Offset, SessionItem)> {
    let is_gap = |from: u64| first.0.saturating_sub(from) >= GAP_MIN;
    if !is_gap(handed.0)
        || home.index == source.index
        || shards.map().region_of_shard(home.index).is_none()
    {
        return Vec::new();
    }
    let (map, last) = (shards.map(), Offset(first.0 - 1));
    let now_s = source.state.lock().now_ms() / 1000;
    let wanted_from = |it: &log::Subscription| {
        let filter = it.filter.parse::<TopicFilter>().ok()?;
        let is_wanted = it.options.is_some_and(|options| options.qos > 0)
            && !map.is_only_in(filter.pattern(), home.index)
            && map.of_filter(&filter).shards().contains(&source.index);
        is_wanted.then(|| {
            it.since
                .get(&source.name)
                .map_or(handed.0, |since| handed.0.max(*since))
        })
    };
    let mut items = Vec::new();
    for session in home.state.lock().sessions() {
        let from = session.subscriptions().filter_map(wanted_from).min();
        let Some(from) = from.filter(|from| is_gap(*from)) else {
            continue;
        };
        let loss = log::LostEvents {
            source: source.name.clone(),
            count: first.0 - from,
            first_offset: from,
            last_offset: last.0,
            // The times were deleted with the events, and lie between these two.
            first_s: 0,
            last_s: now_s,
        };
        let client_id = session.record.client_id.clone();
        let item = SessionItem {
            content: ItemContent::LeftOut {
                place: client_id.clone(),
            },
            client_id,
            session_epoch: session.record.epoch,
            loss: Some(Box::new(loss)),
        };
        items.push((last, item));
    }
    items
}
