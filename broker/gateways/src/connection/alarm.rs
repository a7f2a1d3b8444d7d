//! The timer of a connection: wakes it at a deadline, when there is nothing to read or write.

use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, Timer};

/// Stands for "no deadline": longer than any deadline of a connection.
const UNLIMITED_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// The timer is not put off for a nearer deadline, which may be that of a poll that each event sets
/// anew.
const PUT_OFF_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Number of calls of [`DeadlineTimer::poll_in_turn`] for one look at the timer, which costs more
/// than counting.
const TURN: u8 = 64;

/// Goes off once for each time that it is set.
///
/// A timer whose deadline has passed is ready at every poll. A connection without any deadline,
/// such as an idle one with keep alive 0, would then never sleep.
pub(super) struct DeadlineTimer {
    timer: Timer,
}

impl DeadlineTimer {
    /// An alarm that goes off at `deadline`.
    pub(super) fn new(deadline: Instant) -> Self {
        DeadlineTimer {
            timer: Timer::new(deadline),
        }
    }

    /// Goes off at `deadline`, or earlier. With `None`, it does not go off until it is set again.
    ///
    /// To move the timer with each packet costs much, and so does to wake a thread for each device
    /// once in its keep-alive time. So the timer is put off when it is nearer to `now` than to a
    /// distant `deadline`.
    pub(super) fn set(&mut self, deadline: Option<Instant>, now: Instant) {
        let before = self.timer.deadline();
        let puts_off = |deadline: Instant| {
            deadline - now >= PUT_OFF_TIMEOUT_MIN && before - now < deadline - before
        };
        match deadline {
            Some(deadline) if deadline < before || puts_off(deadline) => self.timer.reset(deadline),
            Some(_) => {}
            None if before < now + UNLIMITED_TIMEOUT / 2 => self.rest(),
            None => {}
        }
    }

    /// Ready when it goes off.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        ready!(self.timer.poll(context));
        self.rest();
        Poll::Ready(())
    }

    /// Does the same as [`DeadlineTimer::poll`], but only at each [`TURN`]th call, which `calls`
    /// counts. For a connection that always has something else to do, and never comes to `poll`.
    pub(super) fn poll_in_turn(&mut self, calls: &mut u8, context: &mut Context<'_>) -> Poll<()> {
        *calls = (*calls + 1) % TURN;
        if *calls > 0 {
            return Poll::Pending;
        }
        self.poll(context)
    }

    pub(super) fn prefetch(&self) {
        self.timer.prefetch();
    }

    fn rest(&mut self) {
        self.timer.reset(runtime::now() + UNLIMITED_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    async fn goes_off(alarm: &mut DeadlineTimer) -> bool {
        poll_fn(|context| Poll::Ready(alarm.poll(context).is_ready())).await
    }

    #[tokio::test]
    async fn an_alarm_whose_time_has_passed_goes_off_once() {
        let mut alarm = DeadlineTimer::new(Instant::now());
        tokio::time::sleep_until(alarm.timer.deadline().into()).await;
        assert!(goes_off(&mut alarm).await);
        assert!(!goes_off(&mut alarm).await);
        alarm.set(None, Instant::now());
        assert!(!goes_off(&mut alarm).await);
    }

    #[tokio::test]
    async fn a_connection_that_is_always_busy_notices_its_alarm_in_its_turn() {
        let mut alarm = DeadlineTimer::new(Instant::now());
        tokio::time::sleep_until(alarm.timer.deadline().into()).await;
        let mut calls = 0;
        let mut went_off = 0;
        for _ in 0..3 * u32::from(TURN) {
            let poll = |context: &mut Context<'_>| {
                Poll::Ready(alarm.poll_in_turn(&mut calls, context).is_ready())
            };
            went_off += u32::from(poll_fn(poll).await);
        }
        assert_eq!(went_off, 1);
    }

    #[tokio::test]
    async fn an_alarm_that_is_not_set_does_not_go_off_though_an_earlier_deadline_has_passed() {
        let deadline = Instant::now() + Duration::from_millis(10);
        let mut alarm = DeadlineTimer::new(deadline);
        alarm.set(None, Instant::now());
        tokio::time::sleep_until((deadline + Duration::from_millis(10)).into()).await;
        assert!(!goes_off(&mut alarm).await);
    }

    #[tokio::test]
    async fn an_alarm_follows_an_earlier_deadline_and_after_it_went_off_a_later_one() {
        let mut alarm = DeadlineTimer::new(Instant::now() + HOUR);
        assert!(!goes_off(&mut alarm).await);
        alarm.set(Some(Instant::now()), Instant::now());
        tokio::time::sleep_until(alarm.timer.deadline().into()).await;
        assert!(goes_off(&mut alarm).await);
        alarm.set(Some(Instant::now() + HOUR), Instant::now());
        assert!(!goes_off(&mut alarm).await);
    }

    #[tokio::test]
    async fn a_poll_that_each_event_sets_anew_is_not_put_off() {
        let (begun, interval) = (Instant::now(), Duration::from_millis(500));
        let mut alarm = DeadlineTimer::new(begun + interval);
        for now in (1..10).map(|event| begun + Duration::from_millis(100 * event)) {
            alarm.set(Some(now + interval), now);
        }
        assert_eq!(alarm.timer.deadline(), begun + interval);
    }

    #[tokio::test]
    async fn the_alarm_of_a_device_that_keeps_sending_moves_seldom_and_never_goes_off() {
        let (begun, keep_alive) = (Instant::now(), Duration::from_secs(90));
        let mut alarm = DeadlineTimer::new(begun + keep_alive);
        let mut deadlines = Vec::new();
        for now in (1..=60).map(|packet| begun + Duration::from_secs(10 * packet)) {
            assert!(now < alarm.timer.deadline());
            alarm.set(Some(now + keep_alive), now);
            deadlines.push(alarm.timer.deadline());
        }
        deadlines.dedup();
        assert_eq!(deadlines.len(), 13);
    }
}
