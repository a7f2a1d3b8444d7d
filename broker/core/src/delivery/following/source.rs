//! Sends the events of a replica to a node that has none.
//!
//! `tail, event log ─► **source** ─► reader`. The events are applied, and so committed: none is
//! ever taken back, and each has the same offset on all replicas.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};
use prost::Message as _;

use crate::peers::Peers;
use crate::shards::{EventSelection, Question, Shard, Shards};

/// Maximum number of events of one answer, and the size at which it is closed.
const EVENTS_MAX: usize = 512;
const BYTES_MAX: usize = 1 << 20;
/// Maximum number of events that one answer covers, wanted or not. The tail still has that many.
const COVERED_MAX: u64 = 4096;
/// Number of events of one read.
const READ_MAX: usize = 256;
/// Maximum wait for events, and the same while the replica knows no leader.
const WAIT_TIMEOUT_MAX: Duration = Duration::from_secs(10);
const LEADERLESS_TIMEOUT: Duration = Duration::from_millis(100);
/// A leader without answers from a majority for this long may have a successor.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1500);

pub(super) struct FollowQuestion {
    pub(super) peers: Peers,
}

impl Question for FollowQuestion {
    const NAME: &'static str = "follow";
    type Query = v1::FollowQuery;
    type Answer = v1::FollowAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let mut found = FoundEvents::new(&query);
        let goal = match query.until > query.from {
            true => query.until,
            false => u64::MAX,
        };
        let goal = goal.min(query.from.saturating_add(COVERED_MAX));
        // Before the first read, so that no event comes between the read and the wait.
        let follower = NodeId(query.follower);
        let grown = shard.tail.wait(follower, found.selection, Offset(goal));
        let is_at_end = found.read(shard)?;
        if is_at_end && found.answer.events.is_empty() && found.answer.upto < goal {
            let wait = match shard.leader.node() {
                Some(_) => Duration::from_millis(query.wait_ms.into()).min(WAIT_TIMEOUT_MAX),
                None => LEADERLESS_TIMEOUT,
            };
            let is_quiet = runtime::timeout(wait, grown).await.is_err();
            found.read(shard)?;
            found.answer.lacks_leader = is_quiet && !self.has_leader(shard);
        }
        let mut answer = found.answer;
        answer.end = shard.tail.head().0;
        // The head moves a moment after the events are in the tail.
        if answer.upto > query.from {
            answer.end = answer.end.max(answer.upto);
        }
        metrics::counter!("meridian_events_served_total", "shard" => shard.name.clone())
            .increment(answer.events.len() as u64);
        Ok(answer)
    }
}

impl FollowQuestion {
    /// Whether new entries would reach this replica.
    fn has_leader(&self, shard: &Shard) -> bool {
        if shard.leader.is_here() {
            let acked = shard.group.quorum_acked();
            return acked.is_some_and(|ago| ago < QUORUM_TIMEOUT);
        }
        (shard.leader.node()).is_some_and(|leader| !self.peers.is_silent(leader))
    }
}

/// An answer that is being collected.
struct FoundEvents {
    from: u64,
    selection: EventSelection,
    answer: v1::FollowAnswer,
    bytes: usize,
}

impl FoundEvents {
    fn new(query: &v1::FollowQuery) -> Self {
        FoundEvents {
            from: query.from,
            selection: EventSelection::of_query(query),
            answer: v1::FollowAnswer {
                upto: query.from,
                ..Default::default()
            },
            bytes: 0,
        }
    }

    /// Takes the next event. Returns false if the answer is full, or the event is not the next one.
    fn take(&mut self, offset: Offset, event: Arc<log::Event>) -> bool {
        let answer = &mut self.answer;
        let is_full = answer.events.len() >= EVENTS_MAX
            || self.bytes >= BYTES_MAX
            || answer.upto - self.from >= COVERED_MAX;
        if is_full || offset.0 != answer.upto {
            return false;
        }
        answer.upto += 1;
        if self.selection.has(&event) {
            self.bytes += event.encoded_len();
            answer.events.push(v1::NumberedEvent {
                offset: offset.0,
                event: Some(Arc::unwrap_or_clone(event)),
            });
        }
        true
    }

    /// Reads on in the replica. Returns whether it has reached the end of the log.
    fn read(&mut self, shard: &Shard) -> Result<bool, String> {
        loop {
            let (next, head) = (Offset(self.answer.upto), shard.tail.head());
            let events = shard.replica_events(next, READ_MAX)?;
            if events.is_empty() && next >= head {
                return Ok(true);
            }
            let mut events = events.into_iter().peekable();
            if events.peek().is_none() || !events.all(|(offset, event)| self.take(offset, event)) {
                break;
            }
        }
        if self.answer.upto == self.from {
            self.answer.is_purged = shard.answering_replica()?.first_offset().0 > self.from;
            if !self.answer.is_purged {
                return Err(format!("its event log lacks the event {}", self.from));
            }
        }
        Ok(false)
    }
}

/// Brings the cursor some way towards `end` with the stored events of the replica that is aside.
pub(super) fn follow_own_replica(shard: &Shard, end: Offset) {
    let Some(query) = shard.follow_query().filter(|query| query.from < end.0) else {
        return;
    };
    // After an error, only another replica can help.
    let Ok(records) = shard.reader.events(query.from, EVENTS_MAX) else {
        return;
    };
    let mut found = FoundEvents::new(&query);
    if records.first().is_some_and(|(at, _)| *at > query.from) {
        (found.answer.is_purged, found.answer.end) = (true, end.0);
    }
    for (offset, record) in records {
        let event = log::Event::decode(record).map(Arc::new);
        if !event.is_ok_and(|event| found.take(Offset(offset), event)) {
            break;
        }
    }
    shard.take_followed(&query, found.answer);
}
