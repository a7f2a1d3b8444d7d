//! The new events of all shards, for subscriptions.
//!
//! `event logs ─► **follower** ─► subscription ─► WebSocket`. Each subscription has its own place
//! in the logs, and reads on when its client has taken the events before. So a slow client misses
//! nothing, and keeps few events in memory. All subscriptions look at the same events; each copies
//! only those that its client gets.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_graphql::Result;
use futures::future::select_all;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use meridian_core::router::ShardIndex;
use meridian_core::shards::{EventSelection, EventWatch, Shard};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_queries::history::event_log::ShardEventLog;
use meridian_queries::history::events::from_disk;
use meridian_queries::questions::{QueryFailure, read_all, unanswered};
use meridian_shard::Offset;
use meridian_shard::log::event::Body;
use tokio::sync::{SemaphorePermit, watch};

use super::refused;
use crate::Api;

/// How long the first of several new events waits for the others. A thousand subscriptions would
/// otherwise read each log entry alone.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(50);
/// Events that are read from one shard at a time.
const READ_MAX: usize = 256;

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
    ) -> Result<bool, HttpProblem> {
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
            None => shard.state.lock().first_offset(),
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
fn check_first(from: Offset, first: Offset) -> Result<(), HttpProblem> {
    if first <= from {
        return Ok(());
    }
    // The name of the shard may be that of another tenant's region.
    Err(HttpProblem::unavailable(
        "the next events of a shard are no longer in its log: query what you missed, and subscribe again",
    ))
}

/// A place in the event logs of all shards.
struct EventCursor {
    node: Arc<Node>,
    selection: EventSelection,
    /// In the order of the shard map.
    logs: Vec<LogCursor>,
    /// Signals that there may be another shard.
    map: watch::Receiver<()>,
}

impl EventCursor {
    /// Begins with the next event of each shard.
    async fn new(node: &Arc<Node>, selection: EventSelection) -> Result<Self, QueryFailure> {
        let map = node.shards.current_map.watch();
        let begin = |shard| LogCursor::new(node, shard, selection);
        let logs = read_all(node, begin).await?;
        Ok(EventCursor {
            logs: logs.into_iter().map(|(_, log)| log).collect(),
            node: Arc::clone(node),
            selection,
            map,
        })
    }

    /// Waits for further events with a result of `pick`, and returns these results.
    async fn read<T>(
        &mut self,
        pick: &impl Fn(&Body) -> Option<Result<T>>,
    ) -> Result<Vec<Result<T>>, HttpProblem> {
        loop {
            self.follow_map().await?;
            let (mut results, mut has_read) = (Vec::new(), false);
            for log in &mut self.logs {
                let visit = |event: &Body| results.extend(pick(event));
                has_read |= log.read(&self.node, visit).await?;
            }
            if !results.is_empty() {
                return Ok(results);
            }
            if !has_read {
                self.changed().await;
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }

    async fn follow_map(&mut self) -> Result<(), QueryFailure> {
        self.map.mark_unchanged();
        let (node, logs) = (&*self.node, &mut self.logs);
        logs.retain(|log| !node.shards.get(log.shard).is_removed());
        for shard in node.shards.iter() {
            if logs.last().is_none_or(|last| last.shard < shard.index) {
                let mut log = LogCursor::new(node, shard, self.selection).await?;
                // All events of a shard that was added meanwhile are new.
                log.next = shard.state.lock().first_offset();
                logs.push(log);
            }
        }
        Ok(())
    }

    /// Waits for an event or a shard. The node has the senders, so none of them is dropped.
    async fn changed(&mut self) {
        let mut changes = vec![self.map.changed().boxed()];
        for log in &mut self.logs {
            changes.push(log.head.changed().boxed());
        }
        let _first = select_all(changes).await;
    }
}

/// A subscription with the results that its client has not taken yet.
struct EventSubscriber<T, F> {
    follower: EventCursor,
    pick: F,
    waiting: VecDeque<Result<T>>,
    /// Limits the subscriptions.
    _place: SemaphorePermit<'static>,
}

/// The results of `pick` for the events of `selection` from now on. Ends after an error.
pub(super) async fn follow<T, F>(
    api: &Api,
    place: SemaphorePermit<'static>,
    (selection, pick): (EventSelection, F),
) -> Result<BoxStream<'static, Result<T>>>
where
    T: Send + 'static,
    F: Fn(&Body) -> Option<Result<T>> + Send + Sync + 'static,
{
    let follower = EventCursor::new(&api.node, selection).await;
    let subscriber = EventSubscriber {
        follower: follower.map_err(|failure| refused(failure.into()))?,
        pick,
        waiting: VecDeque::new(),
        _place: place,
    };
    let next = |subscriber: Option<EventSubscriber<T, F>>| async move {
        let mut subscriber = subscriber?;
        loop {
            if let Some(result) = subscriber.waiting.pop_front() {
                return Some((result, Some(subscriber)));
            }
            match subscriber.follower.read(&subscriber.pick).await {
                Ok(results) => subscriber.waiting.extend(results),
                Err(problem) => return Some((Err(refused(problem)), None)),
            }
        }
    };
    Ok(stream::unfold(Some(subscriber), next).boxed())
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
