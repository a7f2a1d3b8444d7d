//! Past events from the shards' event logs.
//!
//! Each page continues where the previous one ended, so no answer costs more than `SCAN_MAX`
//! events, even if the logs are long. Pages are ordered by the broker's clock over all shards;
//! within a page, events are ordered by their own time. `newest` reads in the other direction.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use meridian_base::clock::wall_ms;
use meridian_core::router::ShardIndex;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

use super::{EventPage, HistoryQueryError, TimeRange};
use crate::gaps::readable_shards;
use crate::history::event_log::ShardEventLog;

/// Events that one answer reads. An answer that reaches this limit has a cursor, and may have few
/// results or none.
pub(crate) const SCAN_MAX: usize = 500_000;
/// Events read from one shard at a time.
pub(crate) const CHUNK: usize = 512;
/// Pages of [`SCAN_MAX`] events that [`all`] reads.
const PAGES_MAX: usize = 40;

/// Returns the result for an event, with the event's own time; `None` if the event is not wanted.
pub(crate) type Pick<T> = dyn Fn(&log::Event) -> Option<(i64, T)>;

/// Runs `read` on a thread that may block, and not on one that serves connections.
pub(crate) async fn from_disk<T: Send + 'static>(
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, HistoryQueryError> {
    let done = tokio::task::spawn_blocking(read).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(HistoryQueryError::EventLog)
}

/// All results of `pick`, in the order of their own times: those of `since_ms` or later. `None` if
/// there are too many events.
pub(crate) async fn all<T: Send + 'static>(
    node: &Arc<Node>,
    since_ms: i64,
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<Option<Vec<T>>, HistoryQueryError> {
    let (node, shards) = (Arc::clone(node), readable_logs(node)?);
    let range = TimeRange {
        since_ms,
        until_ms: i64::MAX,
    };
    let read = move || -> io::Result<Option<Vec<T>>> {
        let (mut found, mut from) = (Vec::new(), None);
        for _ in 0..PAGES_MAX {
            let page = read_page(&node, &shards, range, from, usize::MAX, &pick)?;
            found.extend(page.results);
            let Some(cursor) = page.cursor else {
                return Ok(Some(found));
            };
            from = cursor
                .split('.')
                .map(|offset| offset.parse().ok())
                .collect();
        }
        Ok(None)
    };
    from_disk(read).await
}

/// The shards whose logs a page reads, for another thread.
pub(crate) fn readable_logs(node: &Node) -> Result<Vec<ShardIndex>, HistoryQueryError> {
    Ok(readable_shards(node)?
        .iter()
        .map(|shard| shard.index)
        .collect())
}

/// The number of offsets in a cursor.
pub(crate) fn cursor_places(node: &Node) -> usize {
    node.shards
        .iter()
        .last()
        .map_or(0, |last| last.index.at() + 1)
}

/// The offsets of a cursor as text. A shard that was not `read` keeps its offset from `before`.
pub(crate) fn cursor_text(
    node: &Node,
    before: Option<Vec<u64>>,
    read: impl Iterator<Item = (ShardIndex, Offset)>,
) -> String {
    let mut offsets = before.unwrap_or_default();
    offsets.resize(cursor_places(node), 0);
    for (shard, offset) in read {
        if let Some(place) = offsets.get_mut(shard.at()) {
            *place = offset.0;
        }
    }
    Vec::from_iter(offsets.iter().map(u64::to_string)).join(".")
}

/// The offset in the log of a shard from which events can have the time `since_ms` or a later one.
pub(crate) fn first_since(log: ShardEventLog<'_>, since_ms: i64) -> io::Result<Offset> {
    // A fix can be later than the clock by this margin, and no more; and a log's time may lag
    // behind the clock.
    let margin_ms = log.node.cluster.agreed.settings().shards.max_future_ms;
    let lag_ms = wall_ms().saturating_sub(log.clock_ms()).max(0);
    let logged_since_ms = since_ms.saturating_sub(margin_ms).saturating_sub(lag_ms);
    log.first_logged_since(logged_since_ms)
}

pub(crate) fn read_page<T>(
    node: &Node,
    shards: &[ShardIndex],
    range: TimeRange,
    from: Option<Vec<u64>>,
    limit: usize,
    pick: &Pick<T>,
) -> io::Result<EventPage<T>> {
    let mut readers = Vec::new();
    for shard in shards.iter().map(|index| node.shards.get(*index)) {
        let log = ShardEventLog { node, shard };
        let next = match &from {
            Some(offsets) => Offset(offsets.get(shard.index.at()).copied().unwrap_or(0)),
            None => first_since(log, range.since_ms)?,
        };
        readers.push(EventReader {
            log,
            next,
            read: VecDeque::new(),
            has_ended: false,
        });
    }
    let mut found: Vec<(i64, T)> = Vec::new();
    let mut seen = 0;
    let more = loop {
        let Some(event) = next_by_time(&mut readers)? else {
            break false;
        };
        seen += 1;
        found.extend(pick(&event).filter(|(ts_ms, _)| range.has(*ts_ms)));
        if found.len() >= limit || seen >= SCAN_MAX {
            break true;
        }
    };
    found.sort_by_key(|(ts_ms, _)| *ts_ms);
    let data = found.into_iter().map(|(_, value)| value).collect();
    let read = readers
        .iter()
        .map(|reader| (reader.log.shard.index, reader.next));
    let next = cursor_text(node, from, read);
    let mut page = EventPage::new(data, more.then(|| next.clone()));
    page.next = Some(next);
    Ok(page)
}

/// One shard's events from `next` on, a chunk in memory at a time.
struct EventReader<'a> {
    log: ShardEventLog<'a>,
    next: Offset,
    read: VecDeque<(Offset, Arc<log::Event>)>,
    /// Whether a source has had no further event. It is not asked again for this page.
    has_ended: bool,
}

impl EventReader<'_> {
    /// When the next event was logged; `None` at the end.
    fn peek_ms(&mut self) -> io::Result<Option<i64>> {
        if self.read.is_empty() && !self.has_ended {
            self.read = self.log.events(self.next, CHUNK)?.into();
            self.has_ended = self.read.is_empty() && !self.log.shard.has_replica();
        }
        Ok(self.read.front().map(|(_, event)| event.at_ms))
    }
}

/// Takes the event that was logged first among the next events of all shards.
fn next_by_time(readers: &mut [EventReader<'_>]) -> io::Result<Option<Arc<log::Event>>> {
    let mut first: Option<(i64, usize)> = None;
    for (at, reader) in readers.iter_mut().enumerate() {
        let Some(at_ms) = reader.peek_ms()? else {
            continue;
        };
        if first.is_none_or(|(earliest_ms, _)| at_ms < earliest_ms) {
            first = Some((at_ms, at));
        }
    }
    let Some((_, at)) = first else {
        return Ok(None);
    };
    let reader = &mut readers[at];
    let taken = reader.read.pop_front();
    Ok(taken.map(|(offset, event)| {
        reader.next = offset.next();
        event
    }))
}
