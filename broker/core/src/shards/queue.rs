//! A queue on the way into a shard, bounded by number of elements and by bytes.
//!
//! `publish ─► **queue** ─► pipeline, fixes`.
//!
//! If the queue is full, the sender waits, and the broker reads nothing from that client meanwhile.
//! An element that was taken out keeps its room until it is dropped.
//!
//! A queue may also have *credits*. A sender can wait for several at once, and then add its next
//! elements without waiting again. The first element holds all these credits, so a sender that adds
//! no more elements blocks no other one.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use meridian_base::runtime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The sending side of the queue.
pub(crate) struct CommandQueue<T> {
    sender: mpsc::Sender<Queued<T>>,
    room: Arc<Semaphore>,
    bytes_max: u32,
    credits: Arc<Semaphore>,
    longest_wait_ms: AtomicU64,
}

/// A queued element, and the room that it takes.
pub struct Queued<T> {
    pub(crate) element: T,
    /// When it was added.
    pub(crate) arrived: Instant,
    room: OwnedSemaphorePermit,
    credits: Option<OwnedSemaphorePermit>,
}

/// Reserved room for one element.
pub(crate) struct QueueSlot<'a, T> {
    slot: mpsc::Permit<'a, Queued<T>>,
    room: OwnedSemaphorePermit,
    credits: Option<OwnedSemaphorePermit>,
}

/// Creates a queue with a limit for the number of elements and for their bytes.
pub(crate) fn queue<T>(
    count_max: usize,
    bytes_max: u32,
) -> (CommandQueue<T>, mpsc::Receiver<Queued<T>>) {
    let (sender, receiver) = mpsc::channel(count_max);
    let queue = CommandQueue {
        sender,
        room: Arc::new(Semaphore::new(bytes_max as usize)),
        bytes_max,
        credits: Arc::new(Semaphore::new(0)),
        longest_wait_ms: AtomicU64::new(0),
    };
    (queue, receiver)
}

/// Creates a queue with so many credits. The receiver must call [`Queued::free_credits`].
pub(crate) fn queue_with_credits<T>(
    credits: usize,
    bytes_max: u32,
) -> (CommandQueue<T>, mpsc::Receiver<Queued<T>>) {
    // An element may come after the one that has held its credit was taken out.
    let (queue, receiver) = queue(2 * credits, bytes_max);
    queue.credits.add_permits(credits);
    (queue, receiver)
}

impl<T> CommandQueue<T> {
    /// An element that is larger than the whole queue takes all of its room.
    fn weight(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).map_or(self.bytes_max, |bytes| bytes.min(self.bytes_max))
    }

    /// Adds an element of `bytes` bytes, or returns it if there is no room now.
    pub(crate) fn try_send(&self, element: T, bytes: usize) -> Result<(), T> {
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(self.weight(bytes)) else {
            return Err(element);
        };
        match self.sender.try_send(Queued::new(element, room, None)) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(queued)) => Err(queued.element),
            // The receiver closes only when the node stops. The waiter's channel closes with the
            // element.
            Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
        }
    }

    /// Number of the elements that the receiver has not taken yet.
    pub(crate) fn len(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity()
    }

    /// The longest wait for room that has ended since the last call.
    pub(crate) fn take_longest_wait(&self) -> Duration {
        Duration::from_millis(self.longest_wait_ms.swap(0, Ordering::Relaxed))
    }

    /// Reserves room and credits if there are enough, and no sender waits for them.
    pub(crate) fn try_reserve(&self, bytes: usize, credits: u8) -> Option<QueueSlot<'_, T>> {
        let take = || Arc::clone(&self.credits).try_acquire_many_owned(credits.into());
        let credits = (credits > 0).then(take).transpose().ok()?;
        let room = Arc::clone(&self.room).try_acquire_many_owned(self.weight(bytes));
        let (room, slot) = (room.ok()?, self.sender.try_reserve().ok()?);
        Some(QueueSlot {
            slot,
            room,
            credits,
        })
    }

    /// Waits for room and credits, in order of arrival. Returns `None` if the node stops.
    pub(crate) async fn reserve(&self, bytes: usize, credits: u8) -> Option<QueueSlot<'_, T>> {
        let begun = runtime::now();
        let take = || Arc::clone(&self.credits).acquire_many_owned(credits.into());
        let credits = OptionFuture::from((credits > 0).then(take)).await;
        let credits = credits.transpose().ok()?;
        let room = Arc::clone(&self.room).acquire_many_owned(self.weight(bytes));
        let room = room.await.ok()?;
        let slot = self.sender.reserve().await.ok()?;
        let waited_ms = u64::try_from(runtime::since(begun).as_millis()).unwrap_or(u64::MAX);
        self.longest_wait_ms.fetch_max(waited_ms, Ordering::Relaxed);
        Some(QueueSlot {
            slot,
            room,
            credits,
        })
    }
}

impl<T> QueueSlot<'_, T> {
    /// Adds the element.
    pub(crate) fn send(self, element: T) {
        self.slot
            .send(Queued::new(element, self.room, self.credits));
    }
}

impl<T> Queued<T> {
    fn new(element: T, room: OwnedSemaphorePermit, credits: Option<OwnedSemaphorePermit>) -> Self {
        Queued {
            element,
            arrived: runtime::now(),
            room,
            credits,
        }
    }

    /// Gives the credits of this element to the next senders.
    pub(crate) fn free_credits(&mut self) {
        self.credits = None;
    }

    /// Creates an element that is in no queue and has waited since `arrived`.
    #[cfg(test)]
    pub(crate) fn since(arrived: Instant, element: T, bytes: usize) -> Self {
        let (queue, mut receiver) = queue(1, u32::MAX);
        assert!(queue.try_send(element, bytes).is_ok(), "there is room");
        let queued = receiver.try_recv().expect("it was sent");
        Queued { arrived, ..queued }
    }

    /// Size of the element in bytes, at most the size of the queue.
    pub(crate) fn bytes(&self) -> usize {
        self.room.num_permits()
    }
}

impl<T> Deref for Queued<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.element
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn an_item_without_room_in_the_queue_waits_until_earlier_items_are_done() {
        let (queue, mut receiver) = queue(100, 1000);
        assert_eq!(queue.try_send('a', 600), Ok(()));
        assert_eq!(queue.try_send('b', 600), Err('b'));
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = pin!(queue.reserve(600, 0));
        assert!(waits.as_mut().poll(&mut context).is_pending());
        assert_eq!(queue.try_send('c', 500), Err('c'), "others wait behind it");
        let first = receiver.try_recv().unwrap();
        assert_eq!((*first, first.bytes()), ('a', 600));
        assert!(
            waits.as_mut().poll(&mut context).is_pending(),
            "it is on its way still"
        );
        drop(first);
        let Poll::Ready(Some(credit)) = waits.as_mut().poll(&mut context) else {
            panic!("there is room")
        };
        credit.send('b');
        assert_eq!(*receiver.try_recv().unwrap(), 'b');
    }

    #[test]
    fn a_sender_with_several_credits_adds_its_next_items_ahead_of_those_that_wait() {
        let (queue, mut receiver) = queue_with_credits(3, 1000);
        queue.try_reserve(1, 2).unwrap().send("a1");
        let mut context = Context::from_waker(Waker::noop());
        let mut waits = pin!(queue.reserve(1, 2));
        assert!(waits.as_mut().poll(&mut context).is_pending());
        assert!(queue.try_reserve(1, 1).is_none(), "others wait behind it");
        queue.try_reserve(1, 0).unwrap().send("a2");
        let mut first = receiver.try_recv().unwrap();
        first.free_credits();
        let Poll::Ready(Some(slot)) = waits.as_mut().poll(&mut context) else {
            panic!("there are credits")
        };
        slot.send("b1");
        let rest = [(); 2].map(|()| *receiver.try_recv().unwrap());
        assert_eq!((*first, rest), ("a1", ["a2", "b1"]));
    }

    #[test]
    fn an_item_larger_than_the_queue_is_accepted_alone_and_the_item_count_is_limited() {
        let (queue, mut receiver) = queue(2, 1000);
        assert_eq!(queue.try_send('a', usize::MAX), Ok(()));
        assert_eq!(queue.try_send('b', 1), Err('b'));
        drop(receiver.try_recv());
        assert_eq!(
            [1, 1, 1].map(|bytes| queue.try_send('b', bytes).is_ok()),
            [true, true, false]
        );
        drop(receiver);
        assert_eq!(
            queue.try_send('c', 1),
            Ok(()),
            "an item without a receiver is discarded"
        );
    }
}
