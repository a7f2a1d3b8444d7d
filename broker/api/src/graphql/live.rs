//! The events that this node applies, for subscriptions.
//!
//! `event logs ─► **follower** ─► subscription ─► WebSocket`. Each subscription has its own place
//! in the logs, and reads on when its client has taken the events before. So a slow client misses
//! nothing, and keeps few events in memory. All subscriptions look at the same events; each copies
//! only those that its client gets.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_core::shards::Shards;
use meridian_gateways::http::HttpProblem;
use meridian_shard::log::event::Body;
use meridian_sinks::{DestinationScope, EventSource, Growth as _};
use tokio::sync::SemaphorePermit;

use super::refused;
use crate::Api;
use crate::running_sinks::ShardEvents;

/// How long the first of several new events waits for the others. A thousand subscriptions would
/// otherwise read each log entry alone.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(50);

/// The offset of the next event, by shard.
type Offsets = BTreeMap<String, u64>;

/// A place in the event logs of all shards.
struct EventCursor {
    source: Arc<ShardEvents>,
    growth: <ShardEvents as EventSource>::Growth,
    next: Offsets,
}

impl EventCursor {
    /// Begins with the next event of each shard.
    fn new(shards: &Arc<Shards>) -> Self {
        let source = ShardEvents::new(Arc::clone(shards), DestinationScope::Own);
        let end = |shard: String| {
            let (_, end) = source.bounds(&shard);
            (shard, end)
        };
        let next = source.shards().into_iter().map(end).collect();
        EventCursor {
            growth: source.growth(),
            source: Arc::new(source),
            next,
        }
    }

    /// Waits for further events with a result of `pick`, and returns these results.
    async fn read<T, F>(&mut self, pick: &Arc<F>) -> Result<Vec<Result<T>>, HttpProblem>
    where
        T: Send + 'static,
        F: Fn(&Body) -> Option<Result<T>> + Send + Sync + 'static,
    {
        loop {
            self.growth.mark_seen();
            let (source, mut next) = (Arc::clone(&self.source), self.next.clone());
            let pick = Arc::clone(pick);
            // Events that are no longer in memory come from the disk.
            let read = tokio::task::spawn_blocking(move || {
                let results = read_on(&source, &mut next, &*pick)?;
                Ok::<_, HttpProblem>((results, next))
            });
            let read = read.await;
            let (results, next) =
                read.map_err(|error| HttpProblem::unavailable(error.to_string()))??;
            let is_at_end = next == self.next;
            self.next = next;
            if !results.is_empty() {
                return Ok(results);
            }
            if is_at_end {
                self.growth.changed().await;
                tokio::time::sleep(BATCH_DELAY).await;
            }
        }
    }
}

/// Returns the results of `pick` for the next events of each shard.
fn read_on<T>(
    source: &ShardEvents,
    next: &mut Offsets,
    pick: &impl Fn(&Body) -> Option<T>,
) -> Result<Vec<T>, HttpProblem> {
    let mut results = Vec::new();
    for shard in source.shards() {
        let (first, _) = source.bounds(&shard);
        // All events of a shard that was added meanwhile are new.
        let offset = next.entry(shard.clone()).or_insert(first);
        if *offset < first {
            // The name of the shard may be that of another tenant's region.
            return Err(HttpProblem::unavailable(
                "the next events of a shard are no longer in its log: query what you missed, and subscribe again",
            ));
        }
        let end = source.visit(&shard, *offset, |event| results.extend(pick(event)));
        *offset = end.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    }
    Ok(results)
}

/// A subscription with the results that its client has not taken yet.
struct EventSubscriber<T, F> {
    follower: EventCursor,
    pick: Arc<F>,
    waiting: VecDeque<Result<T>>,
    /// Limits the subscriptions.
    _place: SemaphorePermit<'static>,
}

/// The results of `pick` for all events from now on. Ends after an error.
pub(super) fn follow<T, F>(
    api: &Api,
    place: SemaphorePermit<'static>,
    pick: F,
) -> BoxStream<'static, Result<T>>
where
    T: Send + 'static,
    F: Fn(&Body) -> Option<Result<T>> + Send + Sync + 'static,
{
    let subscriber = EventSubscriber {
        follower: EventCursor::new(&api.node.shards),
        pick: Arc::new(pick),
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
    stream::unfold(Some(subscriber), next).boxed()
}
