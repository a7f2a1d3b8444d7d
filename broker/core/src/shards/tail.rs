//! The newest events of a shard, in memory, for readers that follow it closely.
//!
//! `apply ─► **tail** ─► handover, sinks, nodes without a replica`.
//!
//! Each reader keeps its own offset. A reader that falls behind the tail reads the event log on
//! disk.

mod kept;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kept::{CopiedEvents, KeptEvents, NewEvent};
use meridian_proto::NodeId;
use meridian_shard::{Effect, Offset, log};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::selection::EventSelection;

/// Maximum number of events.
const EVENTS_MAX: usize = 8192;
/// Maximum size of the events in bytes, approximately.
const BYTES_MAX: usize = 16 << 20;
/// While the tails of all shards have more bytes than this, each one keeps only an equal share of
/// it. A tail shrinks when it gets an event, so together they stay below twice this size.
const ALL_BYTES_MAX: usize = 128 << 20;
/// The last added events also stay decoded if their records have at most so many bytes.
const NEWEST_BYTES_MAX: usize = 64 << 10;

/// The memory of the tails of all shards.
#[derive(Debug, Default)]
pub struct TailMemory {
    bytes: AtomicUsize,
    tails: AtomicUsize,
}

impl TailMemory {
    /// The size up to which a tail of `before` bytes may grow.
    fn bytes_max(&self, before: usize) -> usize {
        let others = self.bytes.load(Ordering::Relaxed) - before;
        let share = ALL_BYTES_MAX / self.tails.load(Ordering::Relaxed);
        let room = ALL_BYTES_MAX.saturating_sub(others).max(share);
        room.min(BYTES_MAX)
    }

    fn change(&self, before: usize, now: usize) {
        // One step, so that no other tail sees a sum without the bytes of this one.
        self.bytes
            .fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// The newest events of a shard.
#[derive(Debug)]
pub struct EventTail {
    events: Mutex<TailEvents>,
    head: watch::Sender<Offset>,
    memory: Arc<TailMemory>,
}

#[derive(Debug, Default)]
struct TailEvents {
    kept: KeptEvents,
    /// The last added events, until a reader takes them. That reader need not decode them.
    newest: Vec<(Offset, Arc<log::Event>)>,
    /// The size of their records, if there are any.
    newest_bytes: usize,
    /// Whether a reader has asked for all events of a range since the last ones were added.
    has_reader: bool,
    /// The waits of other nodes. Each ends when its sender is dropped.
    waits: BTreeMap<NodeId, (EventSelection, Offset, oneshot::Sender<()>)>,
}

impl EventTail {
    /// Creates the tail of an empty log.
    #[must_use]
    pub fn new(memory: Arc<TailMemory>) -> Self {
        memory.tails.fetch_add(1, Ordering::Relaxed);
        EventTail {
            events: Mutex::default(),
            head: watch::channel(Offset(0)).0,
            memory,
        }
    }

    /// Sets the end of the log after a replay. Events that the replay has pushed stay readable.
    pub fn start_at(&self, head: Offset) {
        self.head.send_if_modified(|old| {
            let newer = head > *old;
            *old = head.max(*old);
            newer
        });
    }

    /// Drops all events. The log now ends at `head`, and its events are on disk.
    pub fn restart_at(&self, head: Offset) {
        {
            let mut tail = self.events.lock();
            tail.waits.clear();
            tail.newest.clear();
            self.memory
                .change(std::mem::take(&mut tail.kept).bytes(), 0);
        }
        self.start_at(head);
    }

    /// Adds events in the order of their offsets.
    pub fn push(&self, new: impl Iterator<Item = (Offset, Arc<log::Event>)>) {
        let new = Vec::from_iter(new);
        self.add(new.iter().map(|(offset, event)| (*offset, event, None)));
    }

    /// Adds the events among the effects of `apply`.
    pub fn push_applied(&self, effects: &[Effect]) {
        self.add(effects.iter().filter_map(|effect| match effect {
            Effect::Event {
                offset,
                event,
                record,
            } => Some((*offset, event, Some(&record[..]))),
            _ => None,
        }));
    }

    fn add<'a>(&self, new: impl DoubleEndedIterator<Item = NewEvent<'a>> + Clone) {
        let Some(head) = new.clone().next_back().map(|(offset, ..)| offset.next()) else {
            return;
        };
        let mut tail = self.events.lock();
        if !tail.waits.is_empty() {
            let new = EventSelection::of_events(new.clone().map(|(_, event, _)| &**event));
            (tail.waits).retain(|_, (wanted, goal, _)| head < *goal && !wanted.overlaps(new));
        }
        let sizes = new.clone().map(|(.., record)| record.map(<[u8]>::len));
        let has_reader = std::mem::take(&mut tail.has_reader);
        if has_reader {
            tail.newest.clear();
            tail.newest_bytes = 0;
        }
        // A reader that waits for a commit of its own may come only after further batches.
        let is_awaited = has_reader || !tail.newest.is_empty();
        match (sizes.sum::<Option<usize>>()).map(|bytes| tail.newest_bytes + bytes) {
            Some(bytes @ ..=NEWEST_BYTES_MAX) if is_awaited => {
                let shared = new.clone().map(|(at, event, _)| (at, Arc::clone(event)));
                tail.newest.extend(shared);
                tail.newest_bytes = bytes;
            }
            _ => tail.newest.clear(),
        }
        let before = tail.kept.bytes();
        let bytes_max = self.memory.bytes_max(before);
        for event in new {
            tail.kept.push(event);
            tail.kept.shrink_to(EVENTS_MAX, bytes_max);
        }
        self.memory.change(before, tail.kept.bytes());
        drop(tail);
        self.start_at(head);
    }

    /// Returns a future that is ready when a `wanted` event is added, when the log reaches `goal`,
    /// or when `node` begins another wait. Other events wake no task.
    pub(crate) fn wait(
        &self,
        node: NodeId,
        wanted: EventSelection,
        goal: Offset,
    ) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let wait = (wanted, goal, sender);
        self.events.lock().waits.insert(node, wait);
        receiver
    }

    /// Drops the events below `offset`.
    pub fn drop_below(&self, offset: Offset) {
        self.change(|kept| kept.drop_below(offset));
    }

    /// Empties an event that was emptied in the log.
    pub fn erase(&self, offset: Offset) {
        self.change(|kept| kept.erase(offset));
    }

    fn change(&self, change: impl FnOnce(&mut KeptEvents)) {
        let TailEvents { kept, newest, .. } = &mut *self.events.lock();
        newest.clear();
        let before = kept.bytes();
        change(kept);
        self.memory.change(before, kept.bytes());
    }

    /// Returns up to `max` events from offset `from`; `None` if the tail no longer has the first of
    /// them.
    #[must_use]
    pub fn read(&self, from: Offset, max: usize) -> Option<Vec<(Offset, Arc<log::Event>)>> {
        {
            let mut tail = self.events.lock();
            tail.has_reader = true;
            if tail.newest.len() <= max && tail.newest.first().is_some_and(|it| it.0 == from) {
                return Some(std::mem::take(&mut tail.newest));
            }
        }
        self.read_with(from, |kept, skip| kept.copy(skip, max))
    }

    /// Like [`EventTail::read`], but returns only the alerts, the corrections, and the last of the
    /// events. The positions between them are not decoded.
    #[must_use]
    pub fn read_alerts(&self, from: Offset, max: usize) -> Option<Vec<(Offset, Arc<log::Event>)>> {
        self.read_with(from, |kept, skip| kept.copy_alerts(skip, max))
    }

    fn read_with(
        &self,
        from: Offset,
        copy: impl FnOnce(&mut KeptEvents, usize) -> CopiedEvents,
    ) -> Option<Vec<(Offset, Arc<log::Event>)>> {
        let copied = {
            let kept = &mut self.events.lock().kept;
            let first = kept.first().unwrap_or_else(|| self.head());
            let skip = usize::try_from(from.0.checked_sub(first.0)?).ok()?;
            copy(kept, skip)
        };
        Some(copied.decode())
    }

    /// The event at `offset`, if the tail has it.
    pub(super) fn get(&self, offset: Offset) -> Option<Arc<log::Event>> {
        let (found, event) = self
            .read_with(offset, |kept, skip| kept.copy(skip, 1))?
            .pop()?;
        (found == offset).then_some(event)
    }

    /// The offset that the next event will have.
    #[must_use]
    pub fn head(&self) -> Offset {
        *self.head.borrow()
    }

    /// Watches the value of [`EventTail::head`].
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Offset> {
        self.head.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_tail_is_limited_in_bytes_including_message_properties() {
        let tail = EventTail::new(Arc::default());
        let property = log::UserProperty {
            name: "n".into(),
            value: "x".repeat(BYTES_MAX / 10),
        };
        let message = log::Message {
            user: vec![property],
            ..Default::default()
        };
        let event = Arc::new(log::Event {
            at_ms: 0,
            body: Some(log::event::Body::Message(message)),
        });
        tail.push((0..100).map(|offset| (Offset(offset), Arc::clone(&event))));
        assert_eq!(
            tail.read(Offset(91), 100).map(|events| events.len()),
            Some(9)
        );
        assert!(tail.read(Offset(90), 100).is_none(), "that is on disk");
        assert_eq!(tail.head(), Offset(100));
    }

    #[test]
    fn a_wait_ends_with_a_wanted_event_at_its_goal_or_with_the_next_wait_of_its_node() {
        let tail = EventTail::new(Arc::default());
        let wait = |node, wanted, goal| tail.wait(NodeId(node), wanted, Offset(goal));
        let mut waits = [
            wait(1, EventSelection::ALERTS, 9),
            wait(2, EventSelection::POSITIONS, 9),
            wait(3, EventSelection::ALERTS, 1),
            wait(4, EventSelection::ALERTS, 9),
            wait(4, EventSelection::ALERTS, 9),
        ];
        let body = Some(log::event::Body::Position(Default::default()));
        let position = Arc::new(log::Event { at_ms: 0, body });
        tail.push([(Offset(0), position)].into_iter());
        let ended = (waits.each_mut())
            .map(|wait| wait.try_recv() == Err(oneshot::error::TryRecvError::Closed));
        assert_eq!(ended, [false, true, true, true, false]);
    }

    #[test]
    fn the_tails_of_many_shards_have_one_limit_and_each_keeps_its_share() {
        let memory = Arc::new(TailMemory::default());
        let new = |_| EventTail::new(Arc::clone(&memory));
        let tails: Vec<_> = (0..100).map(new).collect();
        let message = log::Message {
            payload: vec![0; 100_000].into(),
            ..Default::default()
        };
        let event = Arc::new(log::Event {
            at_ms: 0,
            body: Some(log::event::Body::Message(message)),
        });
        for tail in &tails {
            tail.push((0..200).map(|offset| (Offset(offset), Arc::clone(&event))));
            assert!(tail.read(Offset(190), 10).is_some());
        }
        let bytes: usize = tails
            .iter()
            .map(|tail| tail.events.lock().kept.bytes())
            .sum();
        assert_eq!(memory.bytes.load(Ordering::Relaxed), bytes);
        assert!(bytes <= 2 * ALL_BYTES_MAX, "{bytes}");
    }

    /// A tail with a waiting reader, to which `apply` has added one position twice.
    fn tail_with_new_events() -> (EventTail, Arc<log::Event>) {
        let tail = EventTail::new(Arc::default());
        assert_eq!(tail.read(Offset(0), 9), Some(Vec::new()));
        let body = Some(log::event::Body::Position(Default::default()));
        let event = Arc::new(log::Event { at_ms: 1, body });
        tail.push_applied(&[0, 1].map(|offset| Effect::Event {
            offset: Offset(offset),
            event: Arc::clone(&event),
            record: prost::Message::encode_to_vec(&*event),
        }));
        (tail, event)
    }

    #[test]
    fn the_first_reader_of_all_new_events_need_not_decode_them() {
        let (tail, event) = tail_with_new_events();
        assert_eq!(tail.read(Offset(0), 1).unwrap().len(), 1);
        assert_eq!(tail.read(Offset(1), 9).unwrap().len(), 1);
        let first = tail.read(Offset(0), 9).unwrap();
        assert!(Arc::ptr_eq(&first[1].1, &event));
        assert_eq!(tail.read(Offset(0), 9), Some(first));
        assert_eq!(Arc::strong_count(&event), 1);
    }

    #[test]
    fn new_events_stay_decoded_for_a_late_reader_up_to_a_limit() {
        for (bytes, is_shared) in [(0, true), (NEWEST_BYTES_MAX + 1, false)] {
            let (tail, event) = tail_with_new_events();
            tail.push_applied(&[Effect::Event {
                offset: Offset(2),
                event: Arc::default(),
                record: vec![0; bytes],
            }]);
            let read = tail.read(Offset(0), 9).unwrap();
            assert_eq!(
                (read.len(), Arc::ptr_eq(&read[1].1, &event)),
                (3, is_shared)
            );
        }
    }

    #[test]
    fn no_reader_gets_a_new_event_that_was_erased_or_dropped() {
        let (tail, _) = tail_with_new_events();
        tail.erase(Offset(1));
        assert_eq!(tail.read(Offset(0), 9).unwrap()[1].1.body, None);
        for change in [EventTail::drop_below, EventTail::restart_at] {
            let (tail, _) = tail_with_new_events();
            change(&tail, Offset(2));
            assert_eq!(tail.read(Offset(0), 9), None);
        }
    }
}
