//! The new events of all shards, for subscriptions.
//!
//! `event logs ─► **live events** ─► subscription`. Each subscription has its own place in the
//! logs. All look at the same events, and each copies only those that its client gets.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_all;
use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_core::router::ShardIndex;
use meridian_core::shards::{EventSelection, EventWatch, Shard};
use meridian_node::node::Node;
use meridian_shard::Offset;
use meridian_shard::log::event::Body;
use tokio::sync::watch;

use crate::covered::shown_event;
use crate::history::HistoryQueryError;
use crate::history::event_log::ShardEventLog;
use crate::history::events::from_disk;
use crate::questions::{QueryFailure, read_each, unanswered};

/// How long the first of several new events waits for the others. A thousand subscriptions would
/// otherwise read each log entry alone.
pub const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Interval between two checks whether a shard that was down has returned.
const RETURN_INTERVAL: Duration = Duration::from_millis(250);
/// Events that are read from one shard at a time.
const READ_MAX: usize = 256;

/// Why a subscription cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum LiveEventError {
    /// The name of the shard may be that of another tenant's region, so the text lacks it.
    #[error(
        "the next events of a shard are no longer in its log: query what you missed, and subscribe \
         again"
    )]
    Deleted,
    #[error(transparent)]
    Shard(#[from] QueryFailure),
    #[error(transparent)]
    Disk(#[from] HistoryQueryError),
}

impl OperationError for LiveEventError {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

/// A place in the event log of one shard.
struct LogCursor {
    shard: ShardIndex,
    /// Brings the events to a node without a replica.
    watch: EventWatch,
    head: watch::Receiver<Offset>,
    next: Offset,
}

impl LogCursor {
    /// Begins with the next event.
    async fn new(
        node: &Node,
        shard: &Shard,
        selection: EventSelection,
    ) -> Result<Self, QueryFailure> {
        let watch = node.shards.watch_events(shard, selection).await;
        let watch = watch.map_err(|error| unanswered(&error))?;
        Ok(LogCursor {
            shard: shard.index,
            head: shard.tail.watch(),
            next: watch.start(),
            watch,
        })
    }

    /// Calls `visit` with each of the next events. Returns whether there were any.
    async fn read(
        &mut self,
        node: &Arc<Node>,
        mut visit: impl FnMut(&Body),
    ) -> Result<bool, LiveEventError> {
        if *self.head.borrow_and_update() <= self.next {
            return Ok(false);
        }
        let (index, from) = (self.shard, self.next);
        let shard = node.shards.get(index);
        let events = if shard.has_replica() && shard.tail.read(from, 0).is_none() {
            // Events that are no longer in memory come from the disk.
            let owned = Arc::clone(node);
            let read = move || {
                let (node, shard) = (&*owned, owned.shards.get(index));
                ShardEventLog { node, shard }.events(from, READ_MAX)
            };
            from_disk(read).await?
        } else {
            let events = self.watch.read(&node.shards, from, READ_MAX).await;
            events.map_err(|error| unanswered(&error))?
        };
        let first = match events.first() {
            Some((first, _)) => *first,
            None => shard.outline().first_offset(),
        };
        check_first(self.next, first)?;
        for (offset, event) in &events {
            event.body.iter().for_each(&mut visit);
            self.next = offset.next();
        }
        tokio::task::yield_now().await;
        Ok(!events.is_empty())
    }
}

/// Checks that a read from offset `from` on begins there. The log may delete its oldest events at
/// any time.
fn check_first(from: Offset, first: Offset) -> Result<(), LiveEventError> {
    if first <= from {
        return Ok(());
    }
    Err(LiveEventError::Deleted)
}

/// Whether this node has started while the shard was down, and does not know the end of its log.
fn lacks_cursor(shard: &Shard) -> bool {
    shard.is_down() && !shard.has_event_cursor()
}

/// A place in the event logs of all shards.
pub struct EventCursor {
    node: Arc<Node>,
    scope: Scope,
    selection: EventSelection,
    /// In the order of the shard map.
    logs: Vec<LogCursor>,
    /// The shards that [lacked a cursor](lacks_cursor) at the beginning.
    awaited: Vec<ShardIndex>,
    /// Signals that there may be another shard.
    map: watch::Receiver<()>,
}

impl EventCursor {
    /// Begins with the next event of each shard.
    pub async fn new(
        node: &Arc<Node>,
        scope: &Scope,
        selection: EventSelection,
    ) -> Result<Self, QueryFailure> {
        let map = node.shards.current_map.watch();
        let begin = |shard| LogCursor::new(node, shard, selection);
        let (awaited, known): (Vec<&Shard>, Vec<&Shard>) =
            node.shards.iter().partition(|shard| lacks_cursor(shard));
        let logs = read_each(known, begin).await?;
        Ok(EventCursor {
            awaited: awaited.iter().map(|shard| shard.index).collect(),
            logs: logs.into_iter().map(|(_, log)| log).collect(),
            node: Arc::clone(node),
            scope: scope.clone(),
            selection,
            map,
        })
    }

    /// Waits for further events of the scope with a result of `pick`, and returns these results.
    pub async fn read<T>(
        &mut self,
        pick: &impl Fn(&Body) -> Option<T>,
    ) -> Result<Vec<T>, LiveEventError> {
        loop {
            self.follow_map().await?;
            let (mut results, mut has_read) = (Vec::new(), false);
            for log in &mut self.logs {
                let visit = |event: &Body| {
                    if let Some(event) = shown_event(&self.node, &self.scope, event) {
                        results.extend(pick(&event));
                    }
                };
                has_read |= log.read(&self.node, visit).await?;
            }
            if !results.is_empty() {
                return Ok(results);
            }
            if !has_read {
                self.changed().await;
                runtime::sleep(BATCH_DELAY).await;
            }
        }
    }

    async fn follow_map(&mut self) -> Result<(), QueryFailure> {
        self.map.mark_unchanged();
        let (node, logs) = (&*self.node, &mut self.logs);
        logs.retain(|log| !node.shards.get(log.shard).is_removed());
        for shard in node.shards.iter() {
            let Err(at) = logs.binary_search_by_key(&shard.index, |log| log.shard) else {
                continue;
            };
            if lacks_cursor(shard) {
                continue;
            }
            let mut log = LogCursor::new(node, shard, self.selection).await?;
            // All events of a shard that was added meanwhile are new.
            if !self.awaited.contains(&shard.index) {
                log.next = shard.outline().first_offset();
            }
            logs.insert(at, log);
        }
        Ok(())
    }

    /// Waits for an event or a shard. The node has the senders, so none of them is dropped.
    async fn changed(&mut self) {
        let mut changes = vec![self.map.changed().boxed()];
        if self.logs.len() < self.node.shards.iter().count() {
            changes.push(runtime::sleep(RETURN_INTERVAL).map(Ok).boxed());
        }
        for log in &mut self.logs {
            changes.push(log.head.changed().boxed());
        }
        let _first = select_all(changes).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_notices_that_its_next_events_were_deleted() {
        let check = |first: u64| check_first(Offset(5), Offset(first)).is_ok();
        assert_eq!([0, 5, 6].map(check), [true, true, false]);
    }
}
