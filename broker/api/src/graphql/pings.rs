//! Pings the client of a WebSocket, and finds out when it no longer answers.
//!
//! `socket ─► **pings** ─► client`. Browsers and libraries answer by themselves (RFC 6455 §5.5.2).
//! If a client vanishes behind a proxy, the proxy may keep its connection to this node open, and
//! only the missing answers show the loss.

use std::future::pending;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// Interval of the pings.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// How long a client may take to answer. A slow client gets all earlier messages before the ping.
const PONG_TIMEOUT: Duration = Duration::from_secs(60);

/// The pings to one client.
pub(super) struct Pings {
    every: Duration,
    answer_max: Duration,
    state: Mutex<PingState>,
}

struct PingState {
    /// When the next ping is due.
    next: Instant,
    /// When the first ping was sent after the last message from the client.
    asked: Option<Instant>,
}

impl Default for Pings {
    fn default() -> Self {
        Pings::new(PING_INTERVAL, PONG_TIMEOUT)
    }
}

impl Pings {
    /// The first ping is due after the interval `every`.
    pub(super) fn new(every: Duration, answer_max: Duration) -> Self {
        let state = PingState {
            next: Instant::now() + every,
            asked: None,
        };
        Pings {
            every,
            answer_max,
            state: Mutex::new(state),
        }
    }

    /// Returns when the next ping is due.
    pub(super) async fn due(&self) {
        let next = self.state.lock().next;
        sleep_until(next).await;
    }

    /// Notes that a ping was sent.
    pub(super) fn sent(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.next = now + self.every;
        state.asked.get_or_insert(now);
    }

    /// Notes that the client has sent a message, such as the answer to a ping.
    pub(super) fn received(&self) {
        self.state.lock().asked = None;
    }

    /// Returns when the client has taken too long to answer.
    pub(super) async fn unanswered(&self) {
        loop {
            let asked = self.state.lock().asked;
            let Some(asked) = asked else {
                return pending().await;
            };
            let until = asked + self.answer_max;
            if Instant::now() >= until {
                return;
            }
            sleep_until(until).await;
        }
    }
}
