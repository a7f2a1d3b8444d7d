//! The events of a tail, each encoded or decoded, whichever costs less.
//!
//! A decoded event is half a dozen allocations. When the tail drops it after seconds, they have
//! left the processor's cache, and the allocator hands them out next. Small events therefore lie
//! encoded in one ring, unless several readers would each have to decode them.

use std::collections::VecDeque;
use std::sync::Arc;

use meridian_shard::{Offset, log};
use prost::Message as _;

/// Larger events stay decoded, so that their readers share the payload.
const RECORD_BYTES_MAX: usize = 1024;
/// Events stay decoded while each is read more often than this, on average.
const READS_PER_EVENT_MAX: usize = 2;
/// They do so from this many reads beyond that rate on. Twice as many are remembered.
const EXCESS_READS_MIN: usize = 8192;
/// The bytes that an event takes beside its content.
const EVENT_HEAD_BYTES: usize = 64;

/// An event with its offset, and its encoding if that is at hand.
pub(super) type NewEvent<'a> = (Offset, &'a Arc<log::Event>, Option<&'a [u8]>);

#[derive(Debug, Clone)]
struct KeptEvent {
    offset: Offset,
    /// The number of bytes that the ring has got before its record.
    record_at: u64,
    /// The length of its record in the ring; 0 without one.
    record_bytes: u32,
    /// Whether it is an alert or a correction.
    is_alert: bool,
    /// If this is set, the record does not count.
    decoded: Option<Arc<log::Event>>,
}

impl KeptEvent {
    fn bytes(&self) -> usize {
        let decoded = self.decoded.as_ref().and_then(|event| event.body.as_ref());
        let decoded_bytes = decoded.map_or(0, |body| match body {
            log::event::Body::Message(message) => message.encoded_len(),
            log::event::Body::Returned(queued) => queued.encoded_len(),
            _ => 400,
        });
        EVENT_HEAD_BYTES + self.record_bytes() + decoded_bytes
    }

    fn record_bytes(&self) -> usize {
        self.record_bytes as usize
    }
}

/// Events in the order of their offsets.
#[derive(Debug, Default)]
pub(super) struct KeptEvents {
    events: VecDeque<KeptEvent>,
    ring: VecDeque<u8>,
    /// The number of bytes that have left the ring.
    ring_start: u64,
    bytes: usize,
    excess_reads: usize,
}

impl KeptEvents {
    /// Their approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The offset of the oldest event.
    pub(super) fn first(&self) -> Option<Offset> {
        self.events.front().map(|event| event.offset)
    }

    pub(super) fn push(&mut self, (offset, event, record): NewEvent<'_>) {
        self.excess_reads = self.excess_reads.saturating_sub(READS_PER_EVENT_MAX);
        let is_read_often = self.excess_reads >= EXCESS_READS_MIN;
        let record = record.filter(|record| record.len() <= RECORD_BYTES_MAX && !is_read_often);
        let kept = KeptEvent {
            offset,
            record_at: self.ring_start + self.ring.len() as u64,
            record_bytes: record.map_or(0, |record| record.len() as u32),
            is_alert: matches!(
                event.body,
                Some(log::event::Body::Alert(_) | log::event::Body::Correction(_))
            ),
            decoded: record.is_none().then(|| Arc::clone(event)),
        };
        self.ring.extend(record.unwrap_or_default());
        self.bytes += kept.bytes();
        self.events.push_back(kept);
    }

    /// Drops the oldest events until both limits hold.
    pub(super) fn shrink_to(&mut self, events_max: usize, bytes_max: usize) {
        while self.events.len() > events_max || self.bytes > bytes_max {
            self.drop_first();
        }
    }

    pub(super) fn drop_below(&mut self, offset: Offset) {
        while self.first().is_some_and(|first| first < offset) {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        let first = self.events.pop_front().expect("only events have bytes");
        self.bytes -= first.bytes();
        self.ring.drain(..first.record_bytes());
        self.ring_start += u64::from(first.record_bytes);
        if self.ring.len() < self.ring.capacity() / 4 {
            self.ring.shrink_to(2 * self.ring.len());
        }
    }

    /// Replaces an event with an empty one of the same time.
    pub(super) fn erase(&mut self, offset: Offset) {
        let Ok(at) = (self.events).binary_search_by_key(&offset, |event| event.offset) else {
            return;
        };
        let at_ms = self.copy(at, 1).decode()[0].1.at_ms;
        let erased = &mut self.events[at];
        self.bytes -= erased.bytes();
        erased.decoded = Some(Arc::new(log::Event { at_ms, body: None }));
        self.bytes += erased.bytes();
    }

    /// Copies up to `max` events after the first `skip`, so that the caller can decode them without
    /// its lock.
    pub(super) fn copy(&mut self, skip: usize, max: usize) -> CopiedEvents {
        let from = self.events.range(skip.min(self.events.len())..);
        let events = Vec::from_iter(from.take(max).cloned());
        self.excess_reads = (self.excess_reads + events.len()).min(2 * EXCESS_READS_MIN);
        let start = events
            .first()
            .map_or(0, |it| it.record_at - self.ring_start) as usize;
        let end = start + events.iter().map(KeptEvent::record_bytes).sum::<usize>();
        let (front, back) = self.ring.as_slices();
        let in_front = |at: usize| at.min(front.len());
        let in_back = |at: usize| at.saturating_sub(front.len());
        let parts = [
            &front[in_front(start)..in_front(end)],
            &back[in_back(start)..in_back(end)],
        ];
        let records = parts.concat();
        CopiedEvents { events, records }
    }

    /// Like [`KeptEvents::copy`], but only the alerts, the corrections and the last of the events.
    pub(super) fn copy_alerts(&mut self, skip: usize, max: usize) -> CopiedEvents {
        let end = skip.saturating_add(max).min(self.events.len());
        let mut copied = CopiedEvents::default();
        for at in skip..end {
            if self.events[at].is_alert || at + 1 == end {
                let one = self.copy(at, 1);
                copied.events.extend(one.events);
                copied.records.extend(one.records);
            }
        }
        copied
    }
}

/// The result of [`KeptEvents::copy`].
#[derive(Default)]
pub(super) struct CopiedEvents {
    events: Vec<KeptEvent>,
    records: Vec<u8>,
}

impl CopiedEvents {
    pub(super) fn decode(self) -> Vec<(Offset, Arc<log::Event>)> {
        let mut rest = &self.records[..];
        let decode = |kept: KeptEvent| {
            let record;
            (record, rest) = rest.split_at(kept.record_bytes());
            let event = kept.decoded.unwrap_or_else(|| {
                Arc::new(log::Event::decode(record).expect("`apply` has encoded the record"))
            });
            (kept.offset, event)
        };
        self.events.into_iter().map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(at_ms: i64, payload_bytes: usize) -> Arc<log::Event> {
        let message = log::Message {
            payload: vec![at_ms as u8; payload_bytes].into(),
            ..Default::default()
        };
        let body = Some(log::event::Body::Message(message));
        Arc::new(log::Event { at_ms, body })
    }

    fn push(kept: &mut KeptEvents, offset: u64, event: &Arc<log::Event>) {
        kept.push((Offset(offset), event, Some(&event.encode_to_vec())));
    }

    #[test]
    fn small_large_and_erased_events_are_read_as_they_came_while_the_ring_turns() {
        let (mut kept, mut random) = (KeptEvents::default(), fastrand::Rng::with_seed(1));
        let mut expected = VecDeque::new();
        for offset in 0..3000 {
            let event = message(offset as i64, random.usize(..RECORD_BYTES_MAX * 5 / 4));
            push(&mut kept, offset, &event);
            expected.push_back((Offset(offset), event));
            let events_max = if offset % 500 == 499 { 1 } else { 40 };
            kept.shrink_to(events_max, usize::MAX);
            expected.drain(..expected.len().saturating_sub(events_max));
            if random.u8(..10) == 0 {
                let at = random.usize(..expected.len());
                let (offset, event) = &mut expected[at];
                kept.erase(*offset);
                Arc::make_mut(event).body = None;
            }
            let (skip, max) = (random.usize(..45), random.usize(..4));
            let wanted = Vec::from_iter(expected.iter().skip(skip).take(max).cloned());
            assert_eq!(kept.copy(skip, max).decode(), wanted);
        }
        kept.drop_below(Offset(3000));
        assert_eq!((kept.bytes(), kept.ring.len()), (0, 0));
    }

    #[test]
    fn a_reader_of_alerts_gets_those_and_the_last_event_of_its_range() {
        let mut kept = KeptEvents::default();
        for offset in 0..10 {
            let body = match offset {
                1 | 5 => log::event::Body::Alert(Default::default()),
                3 => log::event::Body::Correction(Default::default()),
                _ => log::event::Body::Message(log::Message::default()),
            };
            let (at_ms, body) = (offset as i64, Some(body));
            push(&mut kept, offset, &Arc::new(log::Event { at_ms, body }));
        }
        let mut times = |skip, max| {
            let events = kept.copy_alerts(skip, max).decode();
            Vec::from_iter(events.iter().map(|(_, event)| event.at_ms))
        };
        assert_eq!(times(0, 100), [1, 3, 5, 9]);
        assert_eq!(times(2, 4), [3, 5]);
        assert!(times(10, 4).is_empty());
    }

    #[test]
    fn readers_share_decoded_events_only_while_there_are_more_than_two() {
        let (mut kept, mut offset) = (KeptEvents::default(), 0);
        for (readers, shares) in [(2, false), (5, true), (1, false)] {
            let mut is_shared = false;
            for _ in 0..2 * EXCESS_READS_MIN {
                let event = message(0, 10);
                push(&mut kept, offset, &event);
                kept.shrink_to(1, usize::MAX);
                offset += 1;
                for _ in 0..readers {
                    is_shared = Arc::ptr_eq(&kept.copy(0, 1).decode()[0].1, &event);
                }
            }
            assert_eq!(is_shared, shares, "{readers} readers");
        }
    }
}
