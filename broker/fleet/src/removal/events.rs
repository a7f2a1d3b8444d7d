//! Finds events by their content, and erases them.

use std::ops::Range;

use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};

use super::error::{RemovalError, propose};

/// Events that one command erases.
const ERASED_MAX: usize = 10_000;
/// Events that are read at a time.
const READ_MAX: usize = 1024;

/// The events of a shard that a search has not read yet.
pub(super) struct ErasureSearch<'a> {
    node: &'a Node,
    pub(super) shard: &'a Shard,
    pub(super) rest: Range<Offset>,
}

impl<'a> ErasureSearch<'a> {
    /// A search of the events that the shard has now.
    pub(super) async fn new(node: &'a Node, shard: &'a Shard) -> Result<Self, RemovalError> {
        let (first, next) = node.shards.event_range(shard).await?;
        Ok(ErasureSearch {
            node,
            shard,
            rest: first..next,
        })
    }

    /// The next events for which `pick` has a result, with that result. Returns none at the end.
    pub(super) async fn next<T>(
        &mut self,
        pick: &(dyn Fn(&log::event::Body) -> Option<T> + Sync),
    ) -> Result<Vec<(log::ErasedEvent, T)>, RemovalError> {
        let mut found = Vec::new();
        while !self.rest.is_empty() && found.len() + READ_MAX <= ERASED_MAX {
            let Range { start, end } = self.rest;
            let events = self
                .node
                .shards
                .read_events(self.shard, start, READ_MAX)
                .await?;
            self.rest.start = events.last().map_or(end, |(last, _)| last.next());
            for (Offset(offset), event) in events {
                if offset < end.0
                    && let Some(result) = event.body.as_ref().and_then(pick)
                {
                    let at_ms = event.at_ms;
                    found.push((log::ErasedEvent { offset, at_ms }, result));
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(found)
    }
}

pub(super) async fn erase(shard: &Shard, events: &[log::ErasedEvent]) -> Result<(), RemovalError> {
    for events in events.chunks(ERASED_MAX) {
        let events = events.to_vec();
        propose(
            shard,
            log::command::Body::EraseEvents(log::EraseEvents { events }),
        )
        .await?;
    }
    Ok(())
}
