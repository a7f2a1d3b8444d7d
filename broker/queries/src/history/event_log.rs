//! The event log of one shard, for a thread that may block.
//!
//! `the replica of this node, or a source ─► **event log** ─► pages of events`.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};
use tokio::runtime::Handle;

use crate::questions::{end_of_events, unanswered};

/// The events of a shard. Its methods must not be called on a thread that runs tasks.
#[derive(Clone, Copy)]
pub(crate) struct ShardEventLog<'a> {
    pub(crate) node: &'a Node,
    pub(crate) shard: &'a Shard,
}

impl ShardEventLog<'_> {
    /// The offsets of the events. The oldest of them may have been deleted.
    pub(crate) fn offsets(self) -> io::Result<Range<Offset>> {
        let first = self.shard.outline().first_offset();
        let end = Handle::current().block_on(end_of_events(self.node, self.shard));
        Ok(first..end.map_err(io::Error::other)?)
    }

    /// Up to `max` events from the offset `from` on, or from the oldest one.
    pub(crate) fn events(
        self,
        from: Offset,
        max: usize,
    ) -> io::Result<Vec<(Offset, Arc<log::Event>)>> {
        if self.shard.has_replica() {
            let events = self.shard.events(from, max);
            // The files of a replica that has gone meanwhile look empty.
            if self.shard.has_replica() {
                return events;
            }
        }
        let (mut events, mut next) = (Vec::new(), from);
        // One answer has a limited size.
        while events.len() < max {
            let read = (self.node.shards).read_events(self.shard, next, max - events.len());
            let read = Handle::current().block_on(read);
            let read = read.map_err(|error| io::Error::other(unanswered(&error)))?;
            let Some((last, _)) = read.last() else { break };
            next = last.next();
            events.extend(read);
        }
        Ok(events)
    }

    /// The offset of the first event that was logged at `at_ms` or later.
    pub(crate) fn first_logged_since(self, at_ms: i64) -> io::Result<Offset> {
        let found = (self.node.shards).first_logged_since(self.shard, self.offsets()?, at_ms);
        let found = Handle::current().block_on(found);
        found.map_err(|error| io::Error::other(unanswered(&error)))
    }

    /// The clock of the log, or an earlier time.
    pub(crate) fn clock_ms(self) -> i64 {
        match self.shard.has_replica() {
            true => self.shard.leader.log_ms(),
            false => self.shard.outline().now_ms(),
        }
    }
}
