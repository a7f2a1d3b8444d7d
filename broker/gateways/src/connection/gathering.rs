//! Lets the PUBACKs of a busy subscriber gather in its socket.
//!
//! Most clients write each PUBACK by itself. Each one would wake the broker, cost a read, and make
//! room for one more message, which costs a write. So while a subscriber acknowledges without
//! pause, its socket counts as readable only with the PUBACKs for half of its window. The client
//! works on the other half meanwhile. Fewer PUBACKs are read after [`GATHER_TIMEOUT`].
//!
//! Other packets of the client may wait as long. So nothing gathers once a client has published.

use std::time::{Duration, Instant};

use super::pace::PacketCounts;

/// Bytes of the shortest PUBACK.
const PUBACK_BYTES: usize = 4;
/// Longest time for which a packet stays unread.
const GATHER_TIMEOUT: Duration = Duration::from_millis(5);
/// Consecutive reads with nothing but PUBACKs, after which they begin to gather.
const STREAK: u8 = 32;
/// Longest time between two reads of a streak.
const STREAK_INTERVAL: Duration = Duration::from_micros(2500);
/// How long nothing gathers after messages had to wait for [`GATHER_TIMEOUT`]. The client may hold
/// back its PUBACKs until it gets more, as with Nagle's algorithm.
const UNGATHERED_WINDOW: Duration = Duration::from_millis(250);
/// Fewer PUBACKs in one read say nothing about the speed of a client.
const STARVED_PUBACKS_MIN: u16 = 16;

/// Whether a subscriber that has acknowledged `pubacks` of its `window` since the last read has
/// nearly run out of messages. The broker then holds it up. A client that is slow by itself has
/// most of its window left at each read.
pub(super) fn is_starved(pubacks: u16, window: u16) -> bool {
    pubacks >= STARVED_PUBACKS_MIN.max(window - window / 4)
}

/// Decides how many bytes must be in the socket of a subscriber before the broker reads them.
#[derive(Debug)]
pub(super) struct AckGathering {
    /// PUBACKs that are read together; 0 if none gather.
    batch: u16,
    streak: u8,
    /// The last read, or the end of the wait after it.
    last: Instant,
    /// Set while PUBACKs gather.
    until: Option<Instant>,
    spared_until: Instant,
}

impl AckGathering {
    pub(super) fn new(now: Instant) -> Self {
        AckGathering {
            batch: 0,
            streak: 0,
            last: now,
            until: None,
            spared_until: now,
        }
    }

    /// Sets how many messages the client may have without acknowledging them.
    pub(super) fn set_window(&mut self, messages: u16) {
        self.batch = messages / 2;
    }

    /// Records a read whose packets were handled.
    pub(super) fn read(&mut self, counts: PacketCounts, now: Instant) {
        if counts.has_publish {
            self.batch = 0;
        }
        let is_soon = self.until.is_some() || now.duration_since(self.last) < STREAK_INTERVAL;
        let has_only_pubacks = counts.pubacks > 0 && counts.packets() == u64::from(counts.pubacks);
        let continues = self.batch > 1 && is_soon && has_only_pubacks && now >= self.spared_until;
        self.last = now;
        self.streak = match continues {
            true => STREAK.min(self.streak + 1),
            false => 0,
        };
        self.until = (self.streak == STREAK).then(|| now + GATHER_TIMEOUT);
    }

    /// The bytes that make the socket readable, while PUBACKs gather.
    pub(super) fn low_water_bytes(&self) -> Option<usize> {
        self.until.map(|_| PUBACK_BYTES * usize::from(self.batch))
    }

    /// When the socket is read at the latest.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Ends the wait if its time is over. `is_behind`: messages wait for room in the window.
    pub(super) fn release(&mut self, is_behind: bool, now: Instant) {
        if self.until.take_if(|until| *until <= now).is_some() {
            self.last = now;
            if is_behind {
                self.spared_until = now + UNGATHERED_WINDOW;
            }
        }
    }

    /// Ends the wait at once.
    pub(super) fn stop(&mut self) {
        self.until = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_micros(100);

    fn packets(pubacks: u16, others: u16) -> PacketCounts {
        PacketCounts {
            others: pubacks + others,
            pubacks,
            ..PacketCounts::default()
        }
    }

    fn with_window(messages: u16) -> (AckGathering, Instant) {
        let now = Instant::now();
        let mut gathering = AckGathering::new(now);
        gathering.set_window(messages);
        (gathering, now)
    }

    /// Reads a streak of single PUBACKs. Returns the low-water mark after it.
    fn streak(gathering: &mut AckGathering, now: &mut Instant, between: Duration) -> Option<usize> {
        for _ in 0..=STREAK {
            *now += between;
            gathering.read(packets(1, 0), *now);
        }
        gathering.low_water_bytes()
    }

    #[test]
    fn the_pubacks_of_a_busy_subscriber_gather_up_to_half_of_its_window() {
        let (mut gathering, mut now) = with_window(32);
        assert_eq!(streak(&mut gathering, &mut now, SOON), Some(16 * 4));
        assert_eq!(gathering.until(), Some(now + GATHER_TIMEOUT));
        gathering.release(false, now + SOON);
        assert!(gathering.until().is_some(), "its time is not over");
        now += GATHER_TIMEOUT;
        gathering.release(false, now);
        assert_eq!(gathering.low_water_bytes(), None);
        gathering.read(packets(3, 0), now + SOON);
        assert!(gathering.until().is_some(), "it goes on after the read");
        gathering.read(packets(3, 1), now + SOON);
        assert_eq!(gathering.until(), None, "the client waits for an answer");
    }

    #[test]
    fn nothing_gathers_for_a_slow_subscriber_a_small_window_or_a_publisher() {
        let (mut gathering, mut now) = with_window(32);
        assert_eq!(streak(&mut gathering, &mut now, STREAK_INTERVAL), None);
        let mut publish = packets(0, 1);
        publish.has_publish = true;
        gathering.read(publish, now);
        assert_eq!(streak(&mut gathering, &mut now, SOON), None);
        let (mut gathering, mut now) = with_window(3);
        assert_eq!(streak(&mut gathering, &mut now, SOON), None);
    }

    #[test]
    fn only_a_subscriber_that_has_used_up_a_large_window_is_starved() {
        assert!(is_starved(24, 32));
        assert!(!is_starved(16, 32), "these have gathered");
        assert!(!is_starved(1, 1));
    }

    #[test]
    fn a_subscriber_whose_messages_had_to_wait_is_spared_for_a_while() {
        let (mut gathering, mut now) = with_window(32);
        streak(&mut gathering, &mut now, SOON);
        now += GATHER_TIMEOUT;
        gathering.release(true, now);
        assert_eq!(streak(&mut gathering, &mut now, SOON), None);
        now += UNGATHERED_WINDOW;
        assert!(streak(&mut gathering, &mut now, SOON).is_some());
    }
}
