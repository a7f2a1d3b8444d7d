//! Waits with a time limit: for a change that is signalled, or by trying again.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::{now, sleep};

/// Waits until a condition is met, for at most `timeout`. Returns whether it is met.
///
/// The condition is checked at once, and after each signal of `changes`. So each change of its
/// result must be followed by a signal; otherwise use [`poll_until`]. The wait ends early if the
/// sender is dropped.
pub async fn wait_until<T>(
    mut changes: watch::Receiver<T>,
    timeout: Duration,
    mut is_met: impl FnMut() -> bool,
) -> bool {
    let met = async {
        while !is_met() {
            if changes.changed().await.is_err() {
                return false;
            }
        }
        true
    };
    super::timeout(timeout, met).await == Ok(true)
}

/// Repeats `attempt` until it succeeds, with a pause of `delay` after each failure. It makes at
/// least one attempt, and cancels none.
///
/// # Errors
/// The error of the first attempt that fails at or after `deadline`.
pub async fn retry_until<T, E, F: Future<Output = Result<T, E>>>(
    deadline: Instant,
    delay: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, E> {
    loop {
        match attempt().await {
            Err(_) if now() < deadline => {}
            result => return result,
        }
        sleep(delay).await;
    }
}

/// Like [`retry_until`], for a condition whose changes nothing signals. Returns whether it is met.
pub async fn poll_until(
    deadline: Instant,
    delay: Duration,
    mut is_met: impl FnMut() -> bool,
) -> bool {
    let check = || std::future::ready(is_met().then_some(()).ok_or(()));
    retry_until(deadline, delay, check).await.is_ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::{poll_fn, ready};
    use std::pin::pin;
    use std::rc::Rc;
    use std::task::Poll;

    use futures::FutureExt as _;
    use futures::future::{BoxFuture, join};

    use super::*;
    use crate::runtime::{World, live_in};

    const MS: Duration = Duration::from_millis(1);

    /// A clock that only [`run`] advances.
    struct PausedClock(Cell<Instant>);

    impl World for PausedClock {
        fn now(&self) -> Instant {
            self.0.get()
        }

        fn wall_ms(&self) -> i64 {
            unreachable!("a wait reads no wall clock")
        }

        fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
            Box::pin(poll_fn(move |_| match now() >= at {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }))
        }

        fn spawn(&self, _task: BoxFuture<'static, ()>) {
            unreachable!("a wait starts no task")
        }
    }

    /// Returns the result of `future`, and the milliseconds that it took on a paused clock.
    fn run<T>(future: impl Future<Output = T>) -> (T, u32) {
        let clock = Rc::new(PausedClock(Cell::new(Instant::now())));
        live_in(Some(clock.clone()));
        let mut future = pin!(future);
        let ended = (0..1000).find_map(|elapsed_ms| {
            let result = future.as_mut().now_or_never();
            clock.0.set(clock.now() + MS);
            Some((result?, elapsed_ms))
        });
        live_in(None);
        ended.expect("the wait ends")
    }

    #[test]
    fn a_wait_ends_with_the_signal_that_meets_its_condition_or_at_its_timeout() {
        for (wanted, expected) in [(0, (true, 0)), (2, (true, 20)), (9, (false, 100))] {
            let (sender, changes) = watch::channel(0);
            let counting = async {
                for count in 1..=wanted.min(3) {
                    sleep(10 * MS).await;
                    sender.send_replace(count);
                }
            };
            let waiting = wait_until(changes, 100 * MS, || *sender.borrow() == wanted);
            assert_eq!(run(async { join(counting, waiting).await.1 }), expected);
        }
    }

    #[test]
    fn a_wait_ends_when_no_signal_can_come_any_more() {
        let changes = watch::channel(()).1;
        assert_eq!(run(wait_until(changes, 100 * MS, || false)), (false, 0));
    }

    #[test]
    fn attempts_end_with_the_first_success_or_with_the_error_at_the_deadline() {
        for (timeout_ms, expected) in [(0, (Err(1), 0)), (15, (Err(3), 20)), (99, (Ok(4), 30))] {
            let mut count = 0;
            let attempt = || {
                count += 1;
                ready(if count < 4 { Err(count) } else { Ok(count) })
            };
            let retried = async { retry_until(now() + MS * timeout_ms, 10 * MS, attempt).await };
            assert_eq!(run(retried), expected);
        }
    }

    #[test]
    fn a_poll_finds_a_change_at_its_next_check() {
        for (change_ms, expected) in [(15, (true, 20)), (60, (false, 50))] {
            let polled = async {
                let changed = now() + MS * change_ms;
                poll_until(now() + 50 * MS, 10 * MS, || now() >= changed).await
            };
            assert_eq!(run(polled), expected);
        }
    }
}
