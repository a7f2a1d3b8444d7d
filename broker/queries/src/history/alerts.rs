//! Reads one past alert by its id.

use std::io;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::{Offset, log};

use super::event_log::ShardEventLog;
use super::{HistoryQueryError, events, stored};
use crate::covered::{has_unlocated_previous, locate_previous, shown_alert};

/// The shard and the offset in the id of an event.
pub fn place_in_id(event_id: &str) -> Option<(&str, Offset)> {
    let (shard, offset) = event_id.rsplit_once('-')?;
    Some((shard, Offset(offset.parse().ok()?)))
}

/// The alert with this id, from the history, or else from the event log.
pub async fn by_id(
    node: &Arc<Node>,
    scope: &Scope,
    event_id: &str,
) -> Result<Option<v1::Alert>, HistoryQueryError> {
    let is_ready = stored::is_ready(node).await?;
    let Some((shard, offset)) = place_in_id(event_id) else {
        return Ok(None);
    };
    let has_id = |alert: &v1::Alert| alert.event_id == event_id;
    let mut found = None;
    if is_ready {
        let shard = shard.to_owned();
        let (scope, rule) = (scope.clone(), node.cluster.agreed.device_keys());
        let read = stored::read(node, move |history| {
            let mut alert = history.alert(&shard, offset.0)?;
            if has_unlocated_previous(&scope, &alert) {
                let key = rule.key(&alert.region, &alert.device).into_owned();
                locate_previous(&history.of_device(&key), &mut alert);
            }
            Some(alert)
        });
        found = read.await?.filter(has_id);
    }
    if found.is_none() {
        let (node, shard) = (Arc::clone(node), shard.to_owned());
        let read = events::from_disk(move || logged(&node, &shard, offset));
        found = read.await?.filter(has_id);
    }
    Ok(found.and_then(|alert| shown_alert(node, scope, alert)))
}

fn logged(node: &Node, shard: &str, offset: Offset) -> io::Result<Option<v1::Alert>> {
    let Some(shard) = node.shards.named(shard) else {
        return Ok(None);
    };
    let log = ShardEventLog { node, shard };
    if !log.offsets()?.contains(&offset) {
        return Ok(None);
    }
    let events = log.events(offset, 1)?;
    Ok(events.first().and_then(|(_, event)| match &event.body {
        Some(log::event::Body::Alert(alert)) => Some((**alert).clone()),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_an_event_names_its_shard_and_its_offset() {
        assert_eq!(
            place_in_id("us-east#r2-17"),
            Some(("us-east#r2", Offset(17)))
        );
        for wrong in ["", "hel", "hel-", "hel-x"] {
            assert_eq!(place_in_id(wrong), None, "{wrong}");
        }
    }
}
