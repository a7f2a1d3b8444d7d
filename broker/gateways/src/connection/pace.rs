//! Limits how often the broker reads from a client that publishes without pause.
//!
//! Each read is a system call. A client that sends one message per write would cost one call per
//! message, which is half of the broker's work for it. The broker reads from such a client once a
//! millisecond, and gets all that has come meanwhile. A client that waits for an answer is never
//! delayed. Between the reads, the socket's receive low-water mark is raised, or each message would
//! still wake the broker.
//!
//! The pauses must not lower a client's throughput. A client that publishes less with pauses than
//! without waits for effects of its own messages (they come back to it, say). It is read from
//! without pauses for a while. Both rates are measured again and again, because a client changes.

use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS};

/// Low-water mark of the socket during a pause. The system caps it at half of the socket's buffer.
const LOW_WATER_BYTES: usize = 16 << 10;
/// Consecutive reads before the client counts as one that does not pause. Each comes less than
/// three times [`READ_DELAY`] after the last one, or after the pause of the broker that followed
/// it.
const STREAK: u8 = 32;
/// Pause between two reads of such a client. The timer's resolution adds up to as much again.
const READ_DELAY: Duration = Duration::from_millis(1);
/// A read that brings more messages than this needs no pause: enough messages share its cost.
const MANY: u16 = 16;
/// More messages than a pause is meant to gather: the client is held up by it.
const TOO_MANY: u16 = 512;
/// Time for which the message rate without pauses is measured. Single bursts last less.
const SAMPLE_WINDOW: Duration = Duration::from_millis(10);
/// Reads with pauses before the message rate is compared with the one without.
const TRIAL: u32 = 32;
/// Reads with pauses before the rate without them is measured again.
const TRUSTED: u32 = 16 * TRIAL;
/// Share of the message rate without pauses that the client must reach with them.
const KEPT: f64 = 0.85;
/// How long a client is read from without pauses after they have cost it too much.
const UNPACED_WINDOW: Duration = Duration::from_secs(4);

/// The packets of one read.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PacketCounts {
    /// Publications that need no acknowledgement (QoS 0).
    pub(super) unanswered: u16,
    /// All other packets.
    pub(super) others: u16,
}

impl PacketCounts {
    pub(super) fn add(&mut self, packet: &Packet) {
        let is_unanswered =
            matches!(packet, Packet::Publish(publish) if publish.qos == QoS::AtMostOnce);
        let count = if is_unanswered {
            &mut self.unanswered
        } else {
            &mut self.others
        };
        *count = count.saturating_add(1);
    }

    pub(super) fn packets(self) -> u64 {
        u64::from(self.unanswered) + u64::from(self.others)
    }
}

#[derive(Debug)]
pub(super) struct ReadPace {
    /// The last read, or the end of the pause after it.
    last: Instant,
    streak: u8,
    until: Option<Instant>,
    /// Publications since the streak began, or since the pauses began or ended.
    measured: Measured,
    /// Publications a second without pauses; `None` while they are counted.
    unpaused: Option<f64>,
    spared_until: Instant,
}

#[derive(Debug)]
struct Measured {
    since: Instant,
    reads: u32,
    publications: u32,
}

impl Measured {
    fn new(since: Instant) -> Self {
        Measured {
            since,
            reads: 0,
            publications: 0,
        }
    }

    fn add(&mut self, counts: PacketCounts) {
        self.reads += 1;
        self.publications += u32::from(counts.unanswered);
    }

    fn per_second(&self, now: Instant) -> f64 {
        f64::from(self.publications) / now.duration_since(self.since).as_secs_f64().max(1e-6)
    }
}

impl ReadPace {
    pub(super) fn new(now: Instant) -> Self {
        ReadPace {
            last: now,
            streak: 0,
            until: None,
            measured: Measured::new(now),
            unpaused: None,
            spared_until: now,
        }
    }

    /// Records a read whose packets were handled.
    pub(super) fn read(&mut self, counts: PacketCounts, now: Instant) {
        let passed = now.duration_since(self.last);
        let most = if self.streak < STREAK { MANY } else { TOO_MANY };
        let continues_streak = counts.others == 0 && (1..=most).contains(&counts.unanswered);
        self.last = now;
        if !continues_streak || passed >= 3 * READ_DELAY || now < self.spared_until {
            self.streak = 0;
            return;
        }
        if self.streak == 0 {
            self.measured = Measured::new(now);
            self.unpaused = None;
        } else {
            self.measured.add(counts);
        }
        self.streak = self.streak.saturating_add(1).min(STREAK);
        if self.streak == STREAK && self.compare(now) {
            self.until = Some(now + READ_DELAY);
        }
    }

    /// Measures the client's message rate without pauses and then with them. Returns whether the
    /// next read has to wait.
    fn compare(&mut self, now: Instant) -> bool {
        let Some(unpaused) = self.unpaused else {
            if now.duration_since(self.measured.since) < SAMPLE_WINDOW {
                return false;
            }
            self.unpaused = Some(self.measured.per_second(now));
            self.measured = Measured::new(now);
            return true;
        };
        if self.measured.reads == TRIAL && self.measured.per_second(now) < KEPT * unpaused {
            self.streak = 0;
            self.spared_until = now + UNPACED_WINDOW;
            return false;
        }
        if self.measured.reads >= TRUSTED {
            self.streak = 0;
        }
        self.streak > 0
    }

    /// Until when nothing is read.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// The bytes that make the socket readable, during a pause.
    pub(super) fn low_water_bytes(&self) -> Option<usize> {
        self.until.map(|_| LOW_WATER_BYTES)
    }

    /// Ends the pause if its time is over.
    pub(super) fn release(&mut self, now: Instant) {
        if self.until.take_if(|until| *until <= now).is_some() {
            // A pause of the broker, whose timer may be late, is no pause of the client. Otherwise
            // the streak could begin anew before the cost of the pauses is known.
            self.last = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: PacketCounts = PacketCounts {
        unanswered: 1,
        others: 0,
    };

    fn streak(counts: PacketCounts, between: Duration) -> ReadPace {
        let mut now = Instant::now();
        let mut pace = ReadPace::new(now);
        let reads = SAMPLE_WINDOW.as_micros() / between.as_micros();
        for _ in 0..=reads.max(STREAK.into()) {
            now += between;
            pace.release(now);
            pace.read(counts, now);
        }
        pace
    }

    /// Reads from a client that publishes `rate` messages a millisecond and has at most `window` in
    /// flight. Each pause ends `late`. Returns how much of one second was spent in pauses.
    fn paused_of_a_second(rate: u32, window: u16, late: Duration) -> f64 {
        let mut now = Instant::now();
        let (mut pace, end) = (ReadPace::new(now), now + Duration::from_secs(1));
        let mut paused = Duration::ZERO;
        while now < end {
            let (step, unanswered) = match pace.until() {
                Some(until) => {
                    let until = until + late;
                    paused += until - now;
                    pace.release(until);
                    let gathered = u16::try_from(rate).unwrap_or(u16::MAX);
                    (until - now, gathered.min(window))
                }
                None => (Duration::from_millis(1) / rate, 1),
            };
            now += step;
            let counts = PacketCounts { unanswered, ..ONE };
            pace.read(counts, now);
        }
        paused.as_secs_f64()
    }

    #[test]
    fn pauses_end_where_they_cost_messages() {
        let gathered = paused_of_a_second(100, u16::MAX, Duration::ZERO);
        assert!(
            gathered > 0.9,
            "what comes meanwhile is not lost: {gathered}"
        );
        let waiting = paused_of_a_second(100, 16, Duration::ZERO);
        assert!(waiting < 0.1, "it waits for its own messages: {waiting}");
        let waiting = paused_of_a_second(100, 80, Duration::ZERO);
        assert!(waiting < 0.1, "it publishes a fifth less: {waiting}");
        let waiting = paused_of_a_second(100, 16, 2 * READ_DELAY);
        assert!(waiting < 0.2, "the timer is late: {waiting}");
    }

    #[test]
    fn a_client_that_publishes_without_pause_is_read_from_at_intervals() {
        let mut pace = streak(ONE, READ_DELAY / 20);
        let until = pace.until().expect("it pauses");
        pace.release(until - READ_DELAY / 2);
        assert_eq!(pace.until(), Some(until));
        pace.release(until);
        assert_eq!(pace.until(), None);
        // Reads at the pace of the pauses keep the pauses going.
        let gathered = |unanswered| PacketCounts { unanswered, ..ONE };
        pace.read(gathered(5 * MANY), until + READ_DELAY);
        assert!(pace.until().is_some());
        pace.release(until + 3 * READ_DELAY);
        pace.read(gathered(2 * TOO_MANY), until + 3 * READ_DELAY);
        assert_eq!(pace.until(), None);
    }

    #[test]
    fn a_client_that_pauses_or_waits_for_an_answer_is_read_from_at_once() {
        assert_eq!(streak(ONE, 4 * READ_DELAY).until(), None);
        let acknowledged = PacketCounts {
            unanswered: 5,
            others: 1,
        };
        assert_eq!(streak(acknowledged, READ_DELAY / 20).until(), None);
        let many = PacketCounts {
            unanswered: MANY + 1,
            ..ONE
        };
        assert_eq!(streak(many, READ_DELAY / 20).until(), None);
        let nothing_whole = PacketCounts::default();
        assert_eq!(streak(nothing_whole, READ_DELAY / 20).until(), None);
    }
}
