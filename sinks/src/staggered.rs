//! Tries several ways to a server, so that a silent one does not hide the others (RFC 8305 §5).

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

/// The head start of each attempt.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first success, and drops the other attempts. The next attempt begins after a short
/// delay, or at once after a failure. Earlier attempts go on, so the caller needs a time limit.
///
/// # Errors
/// The errors of all attempts, in the order in which they have failed.
pub async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let (mut running, mut errors) = (FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        tokio::select! {
            biased;
            ended = running.next() => match ended {
                Some(Ok(success)) => return Ok(success),
                Some(Err(error)) => errors.push(error),
                None => return Err(errors),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_attempt_after_a_failed_one_begins_at_once() {
        let at_once = |results: [Result<u8, u8>; 2]| {
            first_success(Vec::from(results.map(ready))).now_or_never()
        };
        assert_eq!(at_once([Ok(1), Ok(2)]), Some(Ok(1)));
        assert_eq!(at_once([Err(1), Ok(2)]), Some(Ok(2)));
        assert_eq!(at_once([Err(1), Err(2)]), Some(Err(vec![1, 2])));
    }

    #[tokio::test]
    async fn a_slow_attempt_succeeds_between_a_silent_and_a_failed_one() {
        let slow = tokio::time::sleep(3 * ATTEMPT_DELAY).map(Ok);
        let attempts = vec![pending().boxed(), slow.boxed(), ready(Err(())).boxed()];
        assert_eq!(first_success(attempts).await, Ok(()));
    }
}
