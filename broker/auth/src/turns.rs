//! Turns for verifying a password: as many as there are processors.
//!
//! Verifying a password costs 19 MiB and some hundredths of a second of a processor, by design.
//! Many guesses at once need more than there is. Waiting requests are therefore served address by
//! address: each address gets one password verified before any gets its next.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::password::HashMemory;
use crate::peer::AddressGroup;

/// Maximum number of passwords that are verified at a time, even with more processors.
const TURNS_MAX: usize = 16;

/// Free turns and waiting requests, see the module.
#[derive(Debug, Clone)]
pub(super) struct HashTurns(Arc<Mutex<TurnQueue>>);

/// One turn, held until it is dropped.
#[derive(Debug)]
pub(super) struct HashTurn {
    queue: Option<Arc<Mutex<TurnQueue>>>,
    /// Goes to the next request with the turn. It is freed when no request waits.
    pub(super) memory: HashMemory,
}

#[derive(Debug)]
struct TurnQueue {
    free: usize,
    waiting: WaitingRequests<oneshot::Sender<HashTurn>>,
}

/// Waiting requests by address. The first address is next.
#[derive(Debug)]
struct WaitingRequests<T>(VecDeque<(AddressGroup, VecDeque<T>)>);

impl Default for HashTurns {
    /// Creates one turn for each processor, up to `TURNS_MAX`.
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        HashTurns(Arc::new(Mutex::new(TurnQueue {
            free: processors.min(TURNS_MAX),
            waiting: WaitingRequests(VecDeque::new()),
        })))
    }
}

impl HashTurns {
    /// Waits for a turn. Returns `None` if none is free by `until`.
    pub(super) async fn take(&self, origin: AddressGroup, until: Instant) -> Option<HashTurn> {
        let turn = {
            let mut queue = self.0.lock();
            if queue.free > 0 {
                queue.free -= 1;
                return Some(HashTurn {
                    queue: Some(Arc::clone(&self.0)),
                    memory: HashMemory::default(),
                });
            }
            let (sender, receiver) = oneshot::channel();
            queue.waiting.push(origin, sender);
            receiver
        };
        tokio::time::timeout_at(until.into(), turn).await.ok()?.ok()
    }
}

impl Drop for HashTurn {
    /// Passes the turn to the next request that still waits.
    fn drop(&mut self) {
        let Some(turns) = self.queue.take() else {
            return;
        };
        loop {
            let next = {
                let mut queue = turns.lock();
                let next = queue.waiting.pop();
                queue.free += usize::from(next.is_none());
                next
            };
            let Some(next) = next else { return };
            let (queue, memory) = (Some(Arc::clone(&turns)), mem::take(&mut self.memory));
            match next.send(HashTurn { queue, memory }) {
                Ok(()) => return,
                // The request no longer waits. The loop passes the turn on, so this copy must not
                // return it.
                Err(mut turn) => (turn.queue, self.memory) = (None, mem::take(&mut turn.memory)),
            }
        }
    }
}

impl<T> WaitingRequests<T> {
    fn push(&mut self, origin: AddressGroup, who: T) {
        let known = self.0.iter_mut().find(|(known, _)| *known == origin);
        match known {
            Some((_, waiting)) => waiting.push_back(who),
            None => self.0.push_back((origin, VecDeque::from([who]))),
        }
    }

    fn pop(&mut self) -> Option<T> {
        let (origin, mut waiting) = self.0.pop_front()?;
        let next = waiting.pop_front();
        if !waiting.is_empty() {
            self.0.push_back((origin, waiting));
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(last: u8) -> AddressGroup {
        AddressGroup::of([192, 0, 2, last].into())
    }

    #[test]
    fn an_address_with_many_requests_does_not_delay_other_addresses() {
        let mut waiting = WaitingRequests(VecDeque::new());
        (0..4).for_each(|number| waiting.push(origin(1), (1, number)));
        waiting.push(origin(2), (2, 0));
        waiting.push(origin(3), (3, 0));
        waiting.push(origin(2), (2, 1));
        let served: Vec<_> = std::iter::from_fn(|| waiting.pop()).collect();
        let wanted = [(1, 0), (2, 0), (3, 0), (1, 1), (2, 1), (1, 2), (1, 3)];
        assert_eq!(served, wanted);
    }

    #[tokio::test]
    async fn the_memory_of_a_turn_goes_to_a_waiting_request_or_is_freed() {
        let (turns, now) = (HashTurns::default(), Instant::now());
        turns.0.lock().free = 1;
        let mut first = turns.take(origin(1), now).await.unwrap();
        assert!(!crate::password::verify("", b"guess", &mut first.memory));
        assert!(turns.take(origin(1), now).await.is_none());
        let waiting = turns.take(origin(1), now + std::time::Duration::from_secs(60));
        let (second, ()) = tokio::join!(biased; waiting, async { drop(first) });
        assert_eq!(format!("{:?}", second.unwrap().memory), "19456 KiB");
        let third = turns.take(origin(1), now).await;
        assert_eq!(format!("{:?}", third.unwrap().memory), "0 KiB");
    }

    #[tokio::test]
    async fn a_released_turn_goes_to_a_request_that_still_waits_or_becomes_free() {
        let turns = HashTurns::default();
        let now = Instant::now();
        let mut held = Vec::new();
        while let Some(turn) = turns.take(origin(1), now).await {
            held.push(turn);
        }
        let count = held.len();
        assert!((1..=TURNS_MAX).contains(&count), "{count}");
        // The last request above has given up, and so do these.
        for _ in 0..10_000 {
            assert!(turns.take(origin(2), now).await.is_none());
        }
        let patient = turns.clone();
        let until = now + std::time::Duration::from_secs(60);
        let waits = tokio::spawn(async move { patient.take(origin(3), until).await.is_some() });
        tokio::task::yield_now().await;
        held.clear();
        assert!(waits.await.unwrap());
        assert_eq!(turns.0.lock().free, count);
    }
}
