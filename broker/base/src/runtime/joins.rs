//! Waits for many futures at once, like the functions of the same names in `futures`.
//!
//! With the functions of `futures`, each type of future adds several hundred functions to the
//! build. Here each future is boxed first, which costs an allocation.

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;

/// Runs `futures` concurrently, and returns their outputs in the order of the futures.
pub fn join_all<'a, T: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    Box::pin(outputs_until_failure(slots(futures, |_| false)))
}

/// Like [`join_all`], but an error ends the wait and drops the other futures. With more than 30
/// futures, an error counts only when all futures before it have ended.
pub fn try_join_all<'a, T: Send + 'a, E: Send + 'a>(
    futures: impl IntoIterator<Item = impl Future<Output = Result<T, E>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    Box::pin(values_or_error(slots(futures, Result::is_err)))
}

/// A future, and later its output. A slot only reports its end, so slots with any type of output
/// fit into one list.
struct JoinSlot<'a, T> {
    running: Option<BoxFuture<'a, T>>,
    output: Option<T>,
    is_failure: fn(&T) -> bool,
}

/// The output of a slot is a failure.
struct Failed;

type AnySlot<'a> = &'a mut (dyn Future<Output = Result<(), Failed>> + Send + Unpin + 'a);

// The output is never pinned.
impl<T> Unpin for JoinSlot<'_, T> {}

impl<T> Future for JoinSlot<'_, T> {
    type Output = Result<(), Failed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let running = self.running.as_mut().expect("not polled after its end");
        let output = ready!(running.as_mut().poll(context));
        let has_failed = (self.is_failure)(&output);
        (self.running, self.output) = (None, Some(output));
        Poll::Ready(if has_failed { Err(Failed) } else { Ok(()) })
    }
}

// The loops of this file are not written with adapters, which would be compiled for each caller.
fn slots<'a, T>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
    is_failure: fn(&T) -> bool,
) -> Vec<JoinSlot<'a, T>> {
    let mut slots = Vec::new();
    for future in futures {
        slots.push(JoinSlot {
            running: Some(Box::pin(future)),
            output: None,
            is_failure,
        });
    }
    slots
}

/// Waits until all slots have ended or one has failed, and returns the outputs so far.
async fn outputs_until_failure<T: Send>(mut slots: Vec<JoinSlot<'_, T>>) -> Vec<T> {
    if slots.is_empty() {
        return Vec::new();
    }
    let mut waiting: Vec<AnySlot<'_>> = Vec::with_capacity(slots.len());
    for slot in &mut slots {
        waiting.push(slot);
    }
    // A failure is among the outputs.
    let _failure = wait_for(waiting).await;
    let mut outputs = Vec::with_capacity(slots.len());
    for slot in &mut slots {
        if let Some(output) = slot.output.take() {
            outputs.push(output);
        }
    }
    outputs
}

async fn values_or_error<T: Send, E: Send>(
    slots: Vec<JoinSlot<'_, Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let mut values = Vec::with_capacity(slots.len());
    for output in outputs_until_failure(slots).await {
        values.push(output?);
    }
    Ok(values)
}

fn wait_for(slots: Vec<AnySlot<'_>>) -> BoxFuture<'_, Result<Vec<()>, Failed>> {
    Box::pin(futures::future::try_join_all(slots))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt as _;
    use futures::channel::oneshot;

    use super::{join_all, try_join_all};

    /// `futures` polls up to 30 futures in one way, and more in another.
    const COUNTS: [usize; 4] = [0, 1, 30, 100];

    #[test]
    fn outputs_have_the_order_of_the_futures_although_these_end_in_reverse() {
        for count in COUNTS {
            let (senders, receivers): (Vec<_>, Vec<_>) =
                (0..count).map(|_| oneshot::channel()).unzip();
            let mut joined = join_all(receivers);
            for (number, sender) in senders.into_iter().enumerate().rev() {
                assert!((&mut joined).now_or_never().is_none());
                sender.send(number).expect("the future waits");
            }
            let outputs = futures::executor::block_on(joined);
            assert_eq!(outputs, Vec::from_iter((0..count).map(Ok)));
        }
    }

    #[test]
    fn an_error_does_not_end_join_all() {
        let outputs = [Err("first"), Ok(2), Err("third")];
        let joined = join_all(outputs.map(std::future::ready));
        assert_eq!(joined.now_or_never(), Some(outputs.to_vec()));
    }

    #[test]
    fn without_an_error_try_join_all_returns_all_values() {
        for count in COUNTS {
            let joined = try_join_all((0..count).map(|number| async move { Ok::<_, ()>(number) }));
            let values = futures::executor::block_on(joined);
            assert_eq!(values, Ok(Vec::from_iter(0..count)));
        }
    }

    #[test]
    fn an_error_ends_try_join_all_and_drops_the_futures_that_still_wait() {
        for count in [3, 100] {
            let held = Arc::new(());
            let mut joined = try_join_all((0..count).map(|number| {
                let held = Arc::clone(&held);
                async move {
                    let _held = held;
                    match number {
                        0 => Ok(()),
                        1 => Err("refused"),
                        _ => std::future::pending().await,
                    }
                }
            }));
            assert_eq!(futures::executor::block_on(&mut joined), Err("refused"));
            assert_eq!(Arc::strong_count(&held), 1);
        }
    }
}
