//! Measures how far a connection is behind with the messages for its client.
//!
//! The connection records the messages that it holds itself. Messages in the mailbox are added when
//! the backlog is read.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

use meridian_base::clock::wall_ms;

/// Backlog of the session's current connection.
#[derive(Debug, Default)]
pub struct Backlog {
    messages: AtomicU32,
    bytes: AtomicU32,
    /// Epoch milliseconds; 0 while nothing waits.
    since_ms: AtomicI64,
    dropped: AtomicU32,
    /// The client reads so slowly that the broker has stopped reading from it.
    stuck: AtomicBool,
    /// The client publishes so fast that the broker has stopped reading from it.
    throttled: AtomicBool,
}

/// A snapshot of the backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BacklogSnapshot {
    /// Messages waiting for the client's receive maximum, or for the client to read.
    pub messages: u64,
    /// Bytes of these messages, and of written output that the client's system has not accepted
    /// yet.
    pub bytes: u64,
    /// Time for which the backlog has not been empty; `None` if it is empty.
    pub for_ms: Option<u64>,
    /// Messages dropped because too many were waiting.
    pub dropped: u64,
}

/// A client with a backlog for this long counts as slow.
pub const SLOW_AFTER_MS: u64 = 1000;

impl BacklogSnapshot {
    /// Whether the client does not keep up: it had a backlog for [`SLOW_AFTER_MS`], or lost a
    /// message.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.dropped > 0 || self.for_ms.is_some_and(|for_ms| for_ms >= SLOW_AFTER_MS)
    }
}

impl Backlog {
    /// Resets the backlog for a new connection.
    pub(super) fn begin(&self) {
        self.note(0, 0);
        self.dropped.store(0, Ordering::Relaxed);
        self.note_stuck(false);
        self.note_throttled(false);
    }

    /// Records the number of messages and bytes that the connection holds now.
    pub fn note(&self, messages: usize, bytes: usize) {
        let up_to_max = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        self.messages.store(up_to_max(messages), Ordering::Relaxed);
        self.bytes.store(up_to_max(bytes), Ordering::Relaxed);
        let is_behind = messages + bytes > 0;
        let was_behind = self.since_ms.load(Ordering::Relaxed) > 0;
        if is_behind != was_behind {
            let since_ms = if is_behind { wall_ms() } else { 0 };
            self.since_ms.store(since_ms, Ordering::Relaxed);
        }
    }

    /// Records whether the connection has stopped reading, because its client reads too slowly.
    pub fn note_stuck(&self, stuck: bool) {
        self.stuck.store(stuck, Ordering::Relaxed);
    }

    /// Whether the connection has stopped reading, because its client reads too slowly.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Records whether the connection has stopped reading, because its client publishes too fast.
    pub fn note_throttled(&self, throttled: bool) {
        self.throttled.store(throttled, Ordering::Relaxed);
    }

    /// Whether the connection has stopped reading, because its client publishes too fast.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        self.throttled.load(Ordering::Relaxed)
    }

    /// Counts a dropped message.
    pub fn dropped(&self) {
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the backlog, including the messages in the mailbox. `oldest_ms` is when the first of
    /// them arrived, in epoch milliseconds.
    pub(super) fn snapshot(
        &self,
        mail: usize,
        mail_bytes: usize,
        oldest_ms: Option<i64>,
    ) -> BacklogSnapshot {
        let since_ms = Some(self.since_ms.load(Ordering::Relaxed)).filter(|since| *since > 0);
        let since_ms = [since_ms, oldest_ms].into_iter().flatten().min();
        BacklogSnapshot {
            messages: u64::from(self.messages.load(Ordering::Relaxed)) + mail as u64,
            bytes: u64::from(self.bytes.load(Ordering::Relaxed)) + mail_bytes as u64,
            for_ms: since_ms.map(|since| u64::try_from(wall_ms() - since).unwrap_or(0)),
            dropped: u64::from(self.dropped.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_slow_after_a_second_of_backlog_or_after_a_dropped_message() {
        let backlog = Backlog::default();
        assert_eq!(backlog.snapshot(0, 0, None), BacklogSnapshot::default());
        backlog.note(1, 10);
        let behind = backlog.snapshot(2, 20, None);
        assert_eq!((behind.messages, behind.bytes), (3, 30));
        assert!(behind.for_ms.is_some_and(|for_ms| for_ms < 1000) && !behind.is_slow());
        assert!(
            backlog.snapshot(1, 1, Some(wall_ms() - 1500)).is_slow(),
            "it waits in the mailbox"
        );
        backlog.note(0, 0);
        assert_eq!(backlog.snapshot(0, 0, None).for_ms, None);
        backlog.dropped();
        assert!(backlog.snapshot(0, 0, None).is_slow());
        backlog.begin();
        assert!(!backlog.snapshot(0, 0, None).is_slow());
    }
}
