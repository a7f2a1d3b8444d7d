//! Turns the new events of all shards into the results of a subscription.
//!
//! `event logs ─► **subscriber** ─► WebSocket`. It reads on when its client has taken the events
//! before. So a slow client misses nothing, and keeps few events in memory.

use std::collections::VecDeque;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_auth::Scope;
use meridian_core::shards::EventSelection;
use meridian_queries::live_events::EventCursor;
use meridian_shard::log::event::Body;
use tokio::sync::SemaphorePermit;

use super::refused;
use crate::Api;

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
    scope: &Scope,
    place: SemaphorePermit<'static>,
    selection: EventSelection,
    pick: F,
) -> Result<BoxStream<'static, Result<T>>>
where
    T: Send + 'static,
    F: Fn(&Body) -> Option<Result<T>> + Send + Sync + 'static,
{
    let follower = EventCursor::new(&api.node, scope, selection).await;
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
                Err(error) => return Some((Err(refused(error.into())), None)),
            }
        }
    };
    Ok(stream::unfold(Some(subscriber), next).boxed())
}
