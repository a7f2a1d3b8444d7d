//! Past events, page by page: from the history, or from the event logs for a client that follows
//! them, and while the history is not ready.

pub(crate) mod event_log;
pub(crate) mod events;
pub(crate) mod nearby;
pub(crate) mod newest;
pub(crate) mod schemas;
mod sealed;
pub(crate) mod stored;

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use event_log::ShardEventLog;
use events::{TimeRange, from_disk, read_page, since, time};
use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

use crate::Api;
use crate::http::answer::{Long, Paged};
use crate::http::request::{Parameters, wrong_cursor};
use sealed::CursorSeal;
use stored::{StoredCursor, StoredEvents};

/// One page of the results of `pick`, by the parameters `since`, `until`, `order` and `cursor`.
/// `seen`: the regions of the caller that gets the cursors.
pub(crate) async fn page<T: Send + 'static>(
    api: &Api,
    (parameters, seen): (&Parameters, &VisibleRegions),
    wanted: (StoredEvents, usize),
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<Paged<T>, HttpProblem> {
    let cursor = parameters.get("cursor");
    let Some(seal) = CursorSeal::of(&api.node, seen)? else {
        return page_after(api, (parameters, cursor), wanted, pick).await;
    };
    let cursor = cursor.map(|sealed| seal.open(sealed)).transpose()?;
    let mut page = page_after(api, (parameters, cursor.as_deref()), wanted, pick).await?;
    page.meta.next = page.meta.next.map(|next| seal.seal(&next));
    page.meta.cursor = page.meta.cursor.map(|more| seal.seal(&more));
    Ok(page)
}

/// Like [`page`], with cursors that are not encrypted.
async fn page_after<T: Send + 'static>(
    api: &Api,
    (parameters, given): (&Parameters, Option<&str>),
    (rows, limit): (StoredEvents, usize),
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<Paged<T>, HttpProblem> {
    let range = TimeRange {
        since_ms: since(parameters)?,
        until_ms: time(parameters, "until", i64::MAX)?,
    };
    let newest_first = match parameters.get("order") {
        None | Some("oldest") => false,
        Some("newest") => true,
        Some(_) => return Err(HttpProblem::invalid("order", "must be oldest or newest")),
    };
    let is_ready = stored::is_ready(&api.node).await?;
    let cursor = match given {
        None if is_ready => Some(StoredCursor::first(&api.node, newest_first).await?),
        cursor => cursor.and_then(|cursor| StoredCursor::read(cursor, newest_first)),
    };
    if let Some(cursor) = cursor {
        return stored::page(&api.node, (rows, range), (cursor, limit), pick).await;
    }
    let map = api.node.shards.map();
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
            Some(offsets.ok_or_else(wrong_cursor)?)
        }
    };
    let node = Arc::clone(&api.node);
    from_disk(move || {
        let mut page = match newest_first {
            true => newest::read_page(&node, range, from, limit, &pick)?,
            false => read_page(&node, range, from, limit, &pick)?,
        };
        page.meta.log_since = Some(log_since(&node)?.map(Long));
        Ok(page)
    })
    .await
}

/// When the oldest event was logged of the shard that goes back least; `None` if no event was
/// deleted yet.
fn log_since(node: &Node) -> io::Result<Option<i64>> {
    let mut latest_ms = None;
    for shard in node.shards.iter() {
        let first = shard.state.lock().first_offset();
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
