//! Messages that are repeated until the client acknowledges them (RFC 7252 §4.2).

use std::time::{Duration, Instant};

/// Time until the first repetition, which doubles with each one.
const ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// Repetitions, after which the client counts as gone.
const REPEATED_MAX: u32 = 4;

/// The kind of a message in the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutboxKind {
    /// An answer that took long.
    Answer,
    Notification,
    /// Asks whether the client is still there (RFC 7252 §4.3).
    Probe,
}

#[derive(Debug)]
struct Unacknowledged {
    id: u16,
    kind: OutboxKind,
    datagram: Vec<u8>,
    repeated: u32,
    wait: Duration,
    due: Instant,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Outbox(Vec<Unacknowledged>);

/// The next step for a message that was not acknowledged in time.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Repeat(Vec<u8>),
    GiveUp(OutboxKind),
}

impl Outbox {
    /// Adds a message that was just sent.
    pub(crate) fn add(&mut self, id: u16, kind: OutboxKind, datagram: Vec<u8>, now: Instant) {
        // Up to half of the time more, so that clients that were lost together are not asked
        // together. The numbers of messages begin at random.
        let share = u32::from(id.wrapping_mul(40_503) >> 8);
        let wait = ACK_TIMEOUT + ACK_TIMEOUT / 2 * share / 256;
        self.0.push(Unacknowledged {
            id,
            kind,
            datagram,
            repeated: 0,
            wait,
            due: now + wait,
        });
    }

    /// Removes the message that the client has acknowledged or refused, and returns its kind.
    pub(crate) fn remove(&mut self, id: u16) -> Option<OutboxKind> {
        let at = self.0.iter().position(|message| message.id == id)?;
        Some(self.0.swap_remove(at).kind)
    }

    /// Removes all messages of a kind.
    pub(crate) fn clear(&mut self, kind: OutboxKind) {
        self.0.retain(|message| message.kind != kind);
    }

    pub(crate) fn has(&self, kind: OutboxKind) -> bool {
        self.0.iter().any(|message| message.kind == kind)
    }

    /// When [`Outbox::next`] has something to do.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.0.iter().map(|message| message.due).min()
    }

    /// The next message whose time has come.
    pub(crate) fn next(&mut self, now: Instant) -> Option<Due> {
        let at = self.0.iter().position(|message| message.due <= now)?;
        let message = &mut self.0[at];
        if message.repeated == REPEATED_MAX {
            return Some(Due::GiveUp(self.0.swap_remove(at).kind));
        }
        message.repeated += 1;
        message.wait *= 2;
        message.due = now + message.wait;
        Some(Due::Repeat(message.datagram.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_repeated_four_times_at_growing_intervals() {
        let start = Instant::now();
        for id in [0, 1, 4711, u16::MAX] {
            let mut outbox = Outbox::default();
            outbox.add(id, OutboxKind::Answer, vec![1], start);
            let mut repeated = 0;
            let end = loop {
                let due = outbox.due().expect("it waits");
                assert_eq!(outbox.next(due - Duration::from_millis(1)), None);
                match outbox.next(due).expect("due") {
                    Due::Repeat(_) => repeated += 1,
                    Due::GiveUp(kind) => break (kind, due),
                }
            };
            assert_eq!((repeated, end.0), (4, OutboxKind::Answer));
            // MAX_TRANSMIT_WAIT (RFC 7252 §4.8.2).
            let wait = end.1 - start;
            assert!((62..=93).contains(&wait.as_secs()), "{wait:?}");
        }
    }
}
