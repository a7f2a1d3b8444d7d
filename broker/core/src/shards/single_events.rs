//! Reads the events that the references of a queue name, which may lie far apart.
//!
//! `queues ─► **single events** ─► tail, disk, another node`.

use std::sync::Arc;
use std::time::Duration;

use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};
use prost::Message as _;

use super::questions::{Question, Respondent, Unanswered};
use super::{Shard, Shards};

/// Offsets within this distance are read from the disk together. They share a row or two.
const READ_SPAN: u64 = 64;
/// Maximum number of such reads for one answer. Other tasks wait meanwhile.
const READS_MAX: usize = 128;

/// Events by their offsets. A deleted event is `None`.
type EventsByOffset = Vec<(Offset, Option<Arc<log::Event>>)>;

impl Shard {
    /// The event at `offset`, if this node has it in memory.
    #[must_use]
    pub fn recent_event(&self, offset: Offset) -> Option<Arc<log::Event>> {
        // A node without a replica has empty records for the events that it does not follow.
        let event = self.tail.get(offset)?;
        (event.body.is_some() && self.has_replica()).then_some(event)
    }

    fn read_at(&self, query: &v1::EventsAtQuery) -> std::io::Result<Vec<v1::NumberedEvent>> {
        let (mut events, mut bytes, mut reads) = (Vec::new(), 0, 0);
        let (mut records, mut read_below) = (Vec::new(), 0);
        for (at, offset) in query.offsets.iter().copied().enumerate() {
            let mut event = self.tail.get(Offset(offset)).map(Arc::unwrap_or_clone);
            if event.is_none() && offset >= read_below {
                let later = query.offsets[at..].iter();
                let near = later.take_while(|later| **later < offset + READ_SPAN);
                read_below = near.max().unwrap_or(&offset) + 1;
                records = self.reader.events(offset, (read_below - offset) as usize)?;
                reads += 1;
            }
            if event.is_none()
                && let Ok(found) = records.binary_search_by_key(&offset, |(known, _)| *known)
            {
                event = Some(log::Event::decode(records[found].1.clone())?);
            }
            bytes += event.as_ref().map_or(0, log::Event::encoded_len) as u64;
            events.push(v1::NumberedEvent { offset, event });
            if bytes >= query.bytes_max || reads == READS_MAX {
                break;
            }
        }
        Ok(events)
    }
}

impl Shards {
    /// Reads the events at the first of `offsets`, which ascend: at least one, and about
    /// `bytes_max`.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn events_at(
        &self,
        shard: &Shard,
        offsets: Vec<u64>,
        bytes_max: u64,
    ) -> Result<EventsByOffset, Unanswered> {
        let query = v1::EventsAtQuery { offsets, bytes_max };
        let answer = self.ask(shard, &EventsAtQuestion, query, Respondent::Replica);
        let events = answer.await?.events.into_iter();
        Ok(events
            .map(|one| (Offset(one.offset), one.event.map(Arc::new)))
            .collect())
    }
}

pub(super) struct EventsAtQuestion;

impl Question for EventsAtQuestion {
    const NAME: &'static str = "events_at";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
    type Query = v1::EventsAtQuery;
    type Answer = v1::LogEventsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        mut query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let first = query.offsets.first().copied().unwrap_or(0);
        if let Err(lags) = shard.reach_known_end(first + 1).await {
            // A shard that was recovered from an older replica has lost its last events.
            let is_current = shard.leader.catch_up(&shard.leading).await;
            if !is_current || shard.answering_replica()?.next_offset().0 > first {
                return Err(lags);
            }
        } else {
            let head = shard.tail.head().0;
            query.offsets.retain(|offset| *offset < head);
        }
        let events = shard.with_replica(|| shard.read_at(&query));
        let events = events.ok_or("it has no replica of the shard")?;
        let events = events.map_err(|error| format!("its event log cannot be read: {error}"))?;
        // The files also lack events while a snapshot replaces them.
        let state = shard.answering_replica()?;
        let kept = state.first_offset().0..state.next_offset().0;
        match events
            .iter()
            .find(|one| one.event.is_none() && kept.contains(&one.offset))
        {
            Some(missing) => Err(format!("its event {} cannot be read yet", missing.offset)),
            None => Ok(v1::LogEventsAnswer { events }),
        }
    }
}
