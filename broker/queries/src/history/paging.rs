//! Chooses the source of a page by its cursor: the history, or the event logs.

use std::borrow::Cow;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

use super::event_log::ShardEventLog;
use super::events::{from_disk, read_page, readable_logs};
use super::stored::{self, StoredCursor};
use super::{EventOrder, EventPage, HistoryQueryError, HistoryRequest, newest};
use crate::covered::shown_event;

/// One page of the results of `pick`, which returns each with the time of its event. It gets only
/// the events that `scope` covers, and the others do not count against the limit.
pub async fn page<T: Send + 'static>(
    node: &Arc<Node>,
    scope: &Scope,
    request: HistoryRequest,
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<EventPage<T>, HistoryQueryError> {
    let (own_node, reader) = (Arc::clone(node), scope.clone());
    let pick =
        move |event: &log::Event| match shown_event(&own_node, &reader, event.body.as_ref()?)? {
            Cow::Borrowed(_) => pick(event),
            Cow::Owned(part) => pick(&log::Event {
                body: Some(part),
                ..event.clone()
            }),
        };
    let HistoryRequest { range, limit, .. } = request;
    let given = request.cursor.as_deref();
    let newest_first = request.order == EventOrder::NewestFirst;
    let is_ready = stored::is_ready(node).await?;
    let cursor = match given {
        None if is_ready => Some(StoredCursor::first(node, newest_first).await?),
        cursor => cursor.and_then(|cursor| StoredCursor::read(cursor, newest_first)),
    };
    if let Some(cursor) = cursor {
        if given.is_some() {
            cursor.wait_for_ends(node).await?;
        }
        return stored::page(node, scope, request, cursor, pick).await;
    }
    let map = node.shards.map();
    let shards = map.founding()..=map.names().len();
    // A moving region waits until the map is no longer in use.
    drop(map);
    let from = match given {
        None => None,
        Some(cursor) => {
            let offsets = match newest_first {
                true => cursor.strip_prefix(newest::CURSOR),
                false => Some(cursor),
            };
            let offsets = offsets.and_then(|offsets| read_cursor(offsets, &shards));
            Some(offsets.ok_or(HistoryQueryError::WrongCursor)?)
        }
    };
    let (node, shards) = (Arc::clone(node), readable_logs(node)?);
    from_disk(move || {
        let mut page = match newest_first {
            true => newest::read_page(&node, &shards, range, from, limit, &pick)?,
            false => read_page(&node, &shards, range, from, limit, &pick)?,
        };
        page.complete_since_ms = log_since(&node)?;
        Ok(page)
    })
    .await
}

/// When the oldest event was logged of the shard that goes back least; `None` if no event was
/// deleted yet.
fn log_since(node: &Node) -> io::Result<Option<i64>> {
    let mut latest_ms = None;
    for shard in node.shards.iter().filter(|shard| !shard.is_missing()) {
        let first = shard.outline().first_offset();
        if first > Offset(0)
            && let Some((_, event)) = (ShardEventLog { node, shard }).events(first, 1)?.first()
        {
            latest_ms = latest_ms.max(Some(event.at_ms));
        }
    }
    Ok(latest_ms)
}

/// The next offset of each shard, in the order of the shard map. A shard that was added after the
/// cursor was made has none; the offset of a removed shard has no meaning.
fn read_cursor(cursor: &str, shards: &RangeInclusive<usize>) -> Option<Vec<u64>> {
    let offsets: Result<Vec<u64>, _> = cursor.split('.').map(str::parse).collect();
    offsets
        .ok()
        .filter(|offsets| shards.contains(&offsets.len()))
}
