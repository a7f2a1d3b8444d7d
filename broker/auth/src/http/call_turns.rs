//! Limits the simultaneous calls to the service.
//!
//! `CONNECT ─► **turn** ─► POST`. A free turn goes to the newest waiting client. If clients come
//! faster than the service answers, the oldest one is about to give up. In the order of arrival,
//! the service would work only for clients that have left, and none would connect.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::Notify;

/// The free turns, and the clients that wait for one.
#[derive(Debug)]
pub(super) struct CallTurns {
    free: AtomicUsize,
    freed: Notify,
}

/// One turn, held until it is dropped.
pub(super) struct CallTurn(Arc<CallTurns>);

impl CallTurns {
    pub(super) fn new(calls_max: usize) -> Arc<Self> {
        Arc::new(CallTurns {
            free: AtomicUsize::new(calls_max),
            freed: Notify::new(),
        })
    }

    /// Waits for a turn.
    pub(super) async fn take(self: &Arc<Self>) -> CallTurn {
        loop {
            let mut freed = pin!(self.freed.notified());
            // Before the look at the turns, so that no release in between is missed.
            freed.as_mut().enable();
            let one_less = |free: usize| free.checked_sub(1);
            let taken = (self.free).try_update(Ordering::AcqRel, Ordering::Acquire, one_less);
            if taken.is_ok() {
                return CallTurn(Arc::clone(self));
            }
            freed.await;
        }
    }
}

impl Drop for CallTurn {
    fn drop(&mut self) {
        self.0.free.fetch_add(1, Ordering::AcqRel);
        self.0.freed.notify_last();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll(waiting: &mut (impl Future<Output = CallTurn> + Unpin)) -> Option<CallTurn> {
        match pin!(waiting).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_free_turn_goes_to_the_newest_client_that_still_waits() {
        let turns = CallTurns::new(1);
        let running = poll(&mut Box::pin(turns.take())).unwrap();
        let [mut oldest, mut newer, gone] = [(); 3].map(|()| {
            let mut waiting = Box::pin(turns.take());
            assert!(poll(&mut waiting).is_none());
            waiting
        });
        drop(running);
        drop(gone);
        assert!(poll(&mut oldest).is_none());
        let running = poll(&mut newer).unwrap();
        assert!(poll(&mut oldest).is_none());
        drop(running);
        assert!(poll(&mut oldest).is_some());
    }
}
