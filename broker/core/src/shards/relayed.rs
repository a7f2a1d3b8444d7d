//! Keeps messages that are in no log behind the logged ones of their publisher.
//!
//! `leader, publisher ─► **relayed** ─► dispatch`. A fix that changes nothing, or a message of
//! QoS 0, is sent directly, so it may arrive before this node has delivered an earlier message. It
//! comes with an offset, and waits here for the events below that offset.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use meridian_shard::Offset;
use parking_lot::Mutex;

use crate::router::RoutedMessage;
use crate::session::MessageSource;

/// Maximum number of messages that wait. Above it, the oldest one is delivered.
const WAITING_MAX: usize = 10_000;
/// The same for their size.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// The messages of one shard that wait. They are delivered under the lock, to keep their order.
#[derive(Debug, Default)]
pub struct RelayedFixes(Mutex<RelayedQueue>);

#[derive(Debug, Default)]
struct RelayedQueue {
    /// The events below this offset are delivered.
    delivered: Option<Offset>,
    /// Each message with the offset that it waits for, and the end of its wait.
    waiting: VecDeque<(Offset, Instant, RoutedMessage, MessageSource)>,
    /// The size of the waiting messages.
    bytes: usize,
    has_timer: bool,
}

impl RelayedQueue {
    fn release(&mut self, now: Option<Instant>, deliver: impl Fn(&RoutedMessage, MessageSource)) {
        while let Some((behind, until, message, source)) = self.waiting.front()
            && (*behind <= self.delivered.unwrap_or(Offset(0))
                || now.is_some_and(|now| now >= *until)
                || self.waiting.len() > WAITING_MAX
                || self.bytes > WAITING_BYTES_MAX)
        {
            deliver(message, *source);
            self.bytes -= message.bytes();
            self.waiting.pop_front();
        }
    }
}

impl RelayedFixes {
    /// Takes a message that waits for the events below `behind`, for at most `timeout`. Returns the
    /// time at which the caller must call [`RelayedFixes::expire`], unless another caller does.
    pub(crate) fn add(
        &self,
        (message, source, behind): (RoutedMessage, MessageSource, Offset),
        (now, timeout): (Instant, Duration),
        deliver: impl Fn(&RoutedMessage, MessageSource),
    ) -> Option<Instant> {
        let mut queue = self.0.lock();
        queue.bytes += message.bytes();
        queue
            .waiting
            .push_back((behind, now + timeout, message, source));
        queue.release(Some(now), deliver);
        let needs_timer = !queue.waiting.is_empty() && !queue.has_timer;
        queue.has_timer |= needs_timer;
        needs_timer.then_some(now + timeout)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().waiting.is_empty()
    }

    /// Records that the events below `offset` are delivered.
    pub(crate) fn reach(&self, offset: Offset, deliver: impl Fn(&RoutedMessage, MessageSource)) {
        let mut queue = self.0.lock();
        queue.delivered = queue.delivered.max(Some(offset));
        queue.release(None, deliver);
    }

    /// Delivers the messages that have waited too long. Returns the time for the next call, if any
    /// are left.
    pub(crate) fn expire(
        &self,
        now: Instant,
        deliver: impl Fn(&RoutedMessage, MessageSource),
    ) -> Option<Instant> {
        let mut queue = self.0.lock();
        queue.release(Some(now), deliver);
        queue.has_timer = !queue.waiting.is_empty();
        queue.waiting.front().map(|(_, until, ..)| *until)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use meridian_shard::log;

    use super::*;

    const WAIT_TIMEOUT: Duration = Duration::from_millis(100);

    fn fix(topic: &str, behind: u64) -> (RoutedMessage, MessageSource, Offset) {
        let message = log::Message {
            topic: topic.into(),
            ..Default::default()
        };
        let message = RoutedMessage::from_message(&message).expect("a topic");
        (message, MessageSource::Relayed, Offset(behind))
    }

    #[test]
    fn a_fix_waits_for_the_events_before_it_or_until_its_time_is_over() {
        let (fixes, now) = (RelayedFixes::default(), Instant::now());
        let delivered = RefCell::new(String::new());
        let deliver = |it: &RoutedMessage, _: MessageSource| {
            delivered.borrow_mut().push_str(it.topic.as_str())
        };
        fixes.reach(Offset(3), deliver);
        assert_eq!(fixes.add(fix("a", 3), (now, WAIT_TIMEOUT), deliver), None);
        assert_eq!(
            fixes.add(fix("b", 4), (now, WAIT_TIMEOUT), deliver),
            Some(now + WAIT_TIMEOUT)
        );
        let later = now + WAIT_TIMEOUT / 2;
        assert_eq!(fixes.add(fix("c", 9), (later, WAIT_TIMEOUT), deliver), None);
        assert_eq!(fixes.add(fix("d", 0), (later, WAIT_TIMEOUT), deliver), None);
        assert_eq!(*delivered.borrow(), "a");
        fixes.reach(Offset(4), deliver);
        assert_eq!(
            fixes.expire(now + WAIT_TIMEOUT, deliver),
            Some(later + WAIT_TIMEOUT)
        );
        assert_eq!(*delivered.borrow(), "ab");
        assert_eq!(fixes.expire(later + WAIT_TIMEOUT, deliver), None);
        assert_eq!(*delivered.borrow(), "abcd");
    }

    #[test]
    fn the_oldest_message_is_delivered_when_those_that_wait_are_too_large() {
        let (fixes, wait) = (RelayedFixes::default(), (Instant::now(), WAIT_TIMEOUT));
        let delivered = RefCell::new(String::new());
        let deliver = |it: &RoutedMessage, _: MessageSource| {
            delivered.borrow_mut().push_str(it.topic.as_str())
        };
        let payload = bytes::Bytes::from(vec![0; WAITING_BYTES_MAX / 3]);
        for topic in ["a", "b", "c", "d"] {
            let mut large = fix(topic, 1);
            large.0.payload = payload.clone();
            fixes.add(large, wait, deliver);
        }
        assert_eq!(*delivered.borrow(), "ab");
    }
}
