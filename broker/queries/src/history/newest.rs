//! Past events from the shards' event logs, newest first.
//!
//! The logs are read from their ends. A page continues below the offsets at which the previous one
//! ended, so that new events do not shift the pages.

use std::io;
use std::sync::Arc;

use meridian_core::router::ShardIndex;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

use super::{EventPage, TimeRange};
use crate::history::event_log::ShardEventLog;
use crate::history::events::{CHUNK, Pick, SCAN_MAX, cursor_text, first_since};

/// Beginning of the cursors of this order.
pub(crate) const CURSOR: &str = "newest.";

/// One page of the results of `pick` in `range`. `below`: the offsets of the shards at which the
/// previous page ended.
pub(crate) fn read_page<T>(
    node: &Node,
    shards: &[ShardIndex],
    range: TimeRange,
    below: Option<Vec<u64>>,
    limit: usize,
    pick: &Pick<T>,
) -> io::Result<EventPage<T>> {
    let mut readers = Vec::new();
    for shard in shards.iter().map(|index| node.shards.get(*index)) {
        let log = ShardEventLog { node, shard };
        let end = match &below {
            // A shard that was added after the first page has only newer events.
            Some(offsets) => Offset(offsets.get(shard.index.at()).copied().unwrap_or(0)),
            None => log.offsets()?.end,
        };
        readers.push(ReverseEventReader {
            log,
            first: first_since(log, range.since_ms)?,
            end,
            read: Vec::new(),
        });
    }
    let mut found: Vec<(i64, T)> = Vec::new();
    let mut seen = 0;
    let more = loop {
        let Some(event) = last_by_time(&mut readers)? else {
            break false;
        };
        seen += 1;
        found.extend(pick(&event).filter(|(ts_ms, _)| range.has(*ts_ms)));
        if found.len() >= limit || seen >= SCAN_MAX {
            break true;
        }
    };
    found.sort_by_key(|(ts_ms, _)| std::cmp::Reverse(*ts_ms));
    let data = found.into_iter().map(|(_, value)| value).collect();
    let read = readers
        .iter()
        .map(|reader| (reader.log.shard.index, reader.end));
    let cursor = more.then(|| format!("{CURSOR}{}", cursor_text(node, below, read)));
    Ok(EventPage::new(data, cursor))
}

/// The events of one shard from `first` on and below `end`, a chunk in memory at a time.
struct ReverseEventReader<'a> {
    log: ShardEventLog<'a>,
    first: Offset,
    end: Offset,
    /// The last events below `end`, oldest first.
    read: Vec<(Offset, Arc<log::Event>)>,
}

impl ReverseEventReader<'_> {
    /// When the last event below `end` was logged; `None` if there is none.
    fn peek_ms(&mut self) -> io::Result<Option<i64>> {
        if self.read.is_empty() && self.first < self.end {
            let from = self.end.0.saturating_sub(CHUNK as u64).max(self.first.0);
            self.read = self.log.events(Offset(from), CHUNK)?;
            // If events were deleted meanwhile, the log continues with later ones.
            let end = self.end;
            self.read.retain(|(offset, _)| *offset < end);
            if self.read.is_empty() {
                self.first = end;
            }
        }
        Ok(self.read.last().map(|(_, event)| event.at_ms))
    }
}

/// Takes the event that was logged last among the last events of all shards.
fn last_by_time(readers: &mut [ReverseEventReader<'_>]) -> io::Result<Option<Arc<log::Event>>> {
    let mut last: Option<(i64, usize)> = None;
    for (at, reader) in readers.iter_mut().enumerate() {
        let Some(at_ms) = reader.peek_ms()? else {
            continue;
        };
        if last.is_none_or(|(latest_ms, _)| at_ms > latest_ms) {
            last = Some((at_ms, at));
        }
    }
    let Some((_, at)) = last else {
        return Ok(None);
    };
    let reader = &mut readers[at];
    let taken = reader.read.pop();
    Ok(taken.map(|(offset, event)| {
        reader.end = offset;
        event
    }))
}
