//! A queue on the way into a shard, bounded by number of elements and by bytes.
//!
//! `publish ─► **queue** ─► pipeline, fixes`.
//!
//! If the queue is full, the sender waits, and the broker reads nothing from that client meanwhile.
//! An element that was taken out keeps its room until it is dropped.
//!
//! A queue may also have *credits*. A sender can wait for several at once, and then add its next
//! elements without waiting again. The first element holds all these credits, so a sender that adds
//! no more elements blocks no other one. A sender waits for its credits before it waits for room,
//! so one that needs no credits does not wait behind those that lack them.
//!
//! Thousands of senders may wait. So a batch waits once for all its elements, and an element that
//! concerns all senders may overtake them.
//!
//! The receiver runs in another thread than the clients. While it waits for a batch tick, it is not
//! woken for each element that waits for this tick, too.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use futures::future::OptionFuture;
use meridian_base::runtime;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc};

use super::room_waits::RoomWaits;

/// So many elements wake the receiver in any case, because it has limits for a batch.
const UNSEEN_MAX: usize = 32;
/// So does one element of this size.
const UNSEEN_BYTES_MAX: usize = 4 << 10;

/// The sending side of the queue.
pub(crate) struct CommandQueue<T> {
    sender: mpsc::Sender<Queued<T>>,
    /// `room` bounds it.
    overtaking: mpsc::UnboundedSender<Queued<T>>,
    room: Arc<Semaphore>,
    bytes_max: u32,
    credits: Arc<Semaphore>,
    waits: RoomWaits,
    waits_for_tick: fn(&T) -> bool,
    wake: Arc<Notify>,
}

/// The receiving side of the queue.
pub struct QueueReceiver<T> {
    elements: mpsc::Receiver<Queued<T>>,
    overtaking: mpsc::UnboundedReceiver<Queued<T>>,
    wake: Arc<Notify>,
}

/// A queued element, and the room that it takes.
pub(crate) struct Queued<T> {
    pub(crate) element: T,
    /// When it was added.
    pub(crate) arrived: Instant,
    room: OwnedSemaphorePermit,
    credits: Option<OwnedSemaphorePermit>,
}

/// Reserved room for one element.
pub(crate) struct QueueSlot<'a, T> {
    queue: &'a CommandQueue<T>,
    slot: mpsc::Permit<'a, Queued<T>>,
    room: OwnedSemaphorePermit,
    credits: Option<OwnedSemaphorePermit>,
}

/// Creates a queue with a limit for the number of elements and for their bytes.
pub(crate) fn queue<T>(
    count_max: usize,
    bytes_max: u32,
    waits_for_tick: fn(&T) -> bool,
) -> (CommandQueue<T>, QueueReceiver<T>) {
    let (sender, elements) = mpsc::channel(count_max);
    let (overtaking, overtakers) = mpsc::unbounded_channel();
    let wake = Arc::new(Notify::new());
    let queue = CommandQueue {
        sender,
        overtaking,
        room: Arc::new(Semaphore::new(bytes_max as usize)),
        bytes_max,
        credits: Arc::new(Semaphore::new(0)),
        waits: RoomWaits::default(),
        waits_for_tick,
        wake: Arc::clone(&wake),
    };
    let receiver = QueueReceiver {
        elements,
        overtaking: overtakers,
        wake,
    };
    (queue, receiver)
}

/// Creates a queue with so many credits. The receiver must call [`Queued::free_credits`].
pub(crate) fn queue_with_credits<T>(
    credits: usize,
    bytes_max: u32,
    waits_for_tick: fn(&T) -> bool,
) -> (CommandQueue<T>, QueueReceiver<T>) {
    // An element may come after the one that has held its credit was taken out.
    let (queue, receiver) = queue(2 * credits, bytes_max, waits_for_tick);
    (queue.with_credits(credits), receiver)
}

impl<T> CommandQueue<T> {
    /// Gives the queue so many credits. An element holds its credits at most until it is dropped.
    pub(crate) fn with_credits(self, credits: usize) -> Self {
        self.credits.add_permits(credits);
        self
    }

    /// An element that is larger than the whole queue takes all of its room.
    fn weight(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).map_or(self.bytes_max, |bytes| bytes.min(self.bytes_max))
    }

    /// Adds an element of `bytes` bytes without credits, or returns it if there is no room now.
    #[cfg(test)]
    fn try_send(&self, element: T, bytes: usize) -> Result<(), T> {
        let Some(slot) = self.try_reserve(bytes, 0) else {
            return Err(element);
        };
        slot.send(element);
        Ok(())
    }

    /// Adds an element before those that the receiver has not taken yet. Returns it if its bytes
    /// have no room now.
    pub(crate) fn try_overtake(&self, element: T, bytes: usize) -> Result<(), T> {
        let Ok(room) = Arc::clone(&self.room).try_acquire_many_owned(self.weight(bytes)) else {
            return Err(element);
        };
        let _stopped = self.overtaking.send(Queued::new(element, room, None));
        Ok(())
    }

    /// Number of the elements that the receiver has not taken yet.
    pub(crate) fn len(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity()
    }

    /// The waits of the senders for room.
    pub(super) fn waits(&self) -> &RoomWaits {
        &self.waits
    }

    /// Reserves room and credits if there are enough, and no sender waits for them.
    pub(crate) fn try_reserve(&self, bytes: usize, credits: u32) -> Option<QueueSlot<'_, T>> {
        let take = || Arc::clone(&self.credits).try_acquire_many_owned(credits);
        let credits = (credits > 0).then(take).transpose().ok()?;
        let room = Arc::clone(&self.room).try_acquire_many_owned(self.weight(bytes));
        let (room, slot) = (room.ok()?, self.sender.try_reserve().ok()?);
        Some(QueueSlot {
            queue: self,
            slot,
            room,
            credits,
        })
    }

    /// Waits for room and credits, in order of arrival. Returns `None` if the node stops.
    pub(crate) async fn reserve(&self, bytes: usize, credits: u32) -> Option<QueueSlot<'_, T>> {
        let wait = self.waits.begin(runtime::now());
        let take = || Arc::clone(&self.credits).acquire_many_owned(credits);
        let credits = OptionFuture::from((credits > 0).then(take)).await;
        let credits = credits.transpose().ok()?;
        let room = Arc::clone(&self.room).acquire_many_owned(self.weight(bytes));
        let room = room.await.ok()?;
        let slot = self.sender.reserve().await.ok()?;
        wait.succeed(runtime::now());
        Some(QueueSlot {
            queue: self,
            slot,
            room,
            credits,
        })
    }

    /// Waits once for the room of elements with these sizes. They must not be more than the queue
    /// holds. Returns `None` if the node stops.
    pub(crate) async fn reserve_all(&self, sizes: &[usize]) -> Option<Vec<QueueSlot<'_, T>>> {
        let wait = self.waits.begin(runtime::now());
        let room = Arc::clone(&self.room).acquire_many_owned(self.weight(sizes.iter().sum()));
        let mut room = room.await.ok()?;
        let slots = self.sender.reserve_many(sizes.len()).await.ok()?;
        wait.succeed(runtime::now());
        let with_room = |(slot, bytes): (_, &usize)| {
            Some(QueueSlot {
                queue: self,
                slot,
                room: room.split(room.num_permits().min(*bytes))?,
                credits: None,
            })
        };
        slots.zip(sizes).map(with_room).collect()
    }
}

impl<T> QueueSlot<'_, T> {
    /// Adds the element.
    pub(crate) fn send(self, element: T) {
        let queued = Queued::new(element, self.room, self.credits);
        let may_wait = queued.bytes() < UNSEEN_BYTES_MAX && (self.queue.waits_for_tick)(&queued);
        self.slot.send(queued);
        if !may_wait || self.queue.len() >= UNSEEN_MAX {
            self.queue.wake.notify_one();
        }
    }
}

impl<T> QueueReceiver<T> {
    /// Waits for elements, and adds up to `count_max` to `taken`. Returns 0 if the node stops.
    pub(crate) async fn recv_many(
        &mut self,
        taken: &mut Vec<Queued<T>>,
        count_max: usize,
    ) -> usize {
        tokio::select! {
            biased;
            Some(first) = self.overtaking.recv() => {
                taken.push(first);
                1
            }
            count = self.elements.recv_many(taken, count_max) => count,
        }
    }

    /// Puts the elements that overtake before those in `taken`.
    pub(crate) fn take_overtaking(&mut self, taken: &mut Vec<Queued<T>>) {
        if !self.overtaking.is_empty() {
            let overtaking = std::iter::from_fn(|| self.overtaking.try_recv().ok());
            taken.splice(..0, overtaking);
        }
    }

    /// Takes an element that has arrived.
    fn try_recv(&mut self) -> Option<Queued<T>> {
        self.elements.try_recv().ok()
    }

    /// Takes the elements that have arrived, until `taken` has `count_max`.
    pub(crate) fn fill(&mut self, taken: &mut Vec<Queued<T>>, count_max: usize) {
        let room = count_max.saturating_sub(taken.len());
        taken.extend(std::iter::from_fn(|| self.try_recv()).take(room));
    }

    /// Takes elements until `due` ends, and returns true then. Returns false sooner if an element
    /// must not wait, or if there are `count_max`. That may be up to [`UNSEEN_MAX`] elements late.
    pub(crate) async fn gather(
        &mut self,
        taken: &mut Vec<Queued<T>>,
        (due, count_max): (impl Future<Output = ()>, usize),
        mut may_wait: impl FnMut(&Queued<T>) -> bool,
    ) -> bool {
        let (mut checked, mut due, mut is_due) = (0, pin!(due), false);
        loop {
            self.fill(taken, count_max);
            if taken.len() >= count_max || !taken[checked..].iter().all(&mut may_wait) {
                return false;
            }
            if is_due {
                return true;
            }
            checked = taken.len();
            tokio::select! {
                biased;
                () = &mut due => is_due = true,
                () = self.wake.notified() => {}
            }
        }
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
        let (queue, mut receiver) = queue(1, u32::MAX, |_| false);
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
    use std::task::{Context, Poll, Waker};
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;

    /// Element 0 is urgent.
    fn numbers() -> (CommandQueue<u8>, QueueReceiver<u8>) {
        queue(100, u32::MAX, |number| *number > 0)
    }

    #[tokio::test]
    async fn gathering_ends_at_the_tick_at_an_urgent_element_or_at_the_limit() {
        let never = Instant::now() + Duration::from_secs(3600);
        for (sent, due, is_tick) in [
            (vec![1], Instant::now(), true),
            (vec![1, 0], never, false),
            (vec![1, 1, 1], never, false),
        ] {
            let ((queue, mut receiver), mut taken) = (numbers(), Vec::new());
            sent.iter().for_each(|one| queue.try_send(*one, 1).unwrap());
            let limits = (runtime::sleep_until(due), 3);
            let ended = receiver.gather(&mut taken, limits, |one| **one > 0).await;
            let taken = Vec::from_iter(taken.into_iter().map(|one| one.element));
            assert_eq!((ended, taken), (is_tick, sent));
        }
    }

    #[tokio::test]
    async fn only_an_urgent_element_a_large_one_or_many_wake_a_receiver_before_the_tick() {
        let never = Instant::now() + Duration::from_secs(3600);
        for (before, last, bytes) in [(3, 0, 1), (3, 1, UNSEEN_BYTES_MAX), (UNSEEN_MAX - 1, 1, 1)] {
            let ((queue, mut receiver), mut taken) = (numbers(), Vec::new());
            let limits = (runtime::sleep_until(never), 100);
            let mut gathering = pin!(receiver.gather(&mut taken, limits, |one| **one > 0));
            assert_eq!(gathering.as_mut().now_or_never(), None);
            (0..before).for_each(|_| queue.try_send(1, 1).unwrap());
            assert_eq!(gathering.as_mut().now_or_never(), None);
            assert_eq!(queue.len(), before);
            queue.try_send(last, bytes).unwrap();
            assert_eq!(gathering.now_or_never(), (last == 0).then_some(false));
            assert_eq!(queue.len(), 0);
        }
    }

    #[test]
    fn an_item_without_room_in_the_queue_waits_until_earlier_items_are_done() {
        let (queue, mut receiver) = queue(100, 1000, |_| false);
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
    fn a_batch_waits_once_and_an_item_may_overtake_a_full_queue() {
        let (queue, mut receiver) = queue(3, 1000, |_| false);
        "abc"
            .chars()
            .for_each(|one| queue.try_send(one, 1).unwrap());
        let mut batch = pin!(queue.reserve_all(&[10, 20]));
        let mut later = pin!(queue.reserve(1, 0));
        assert!(batch.as_mut().now_or_never().is_none() && later.as_mut().now_or_never().is_none());
        assert_eq!(queue.try_overtake('!', 999), Err('!'));
        queue.try_overtake('!', 1).unwrap();
        queue.try_overtake('?', 1).unwrap();
        let mut taken = Vec::new();
        receiver.fill(&mut taken, 2);
        receiver.take_overtaking(&mut taken);
        assert!(later.as_mut().now_or_never().is_none());
        let slots = batch.now_or_never().flatten().expect("there is room");
        (slots.into_iter().zip(['d', 'e'])).for_each(|(slot, one)| slot.send(one));
        receiver.fill(&mut taken, 9);
        assert_eq!(String::from_iter(taken.iter().map(|one| **one)), "!?abcde");
        assert_eq!(taken[6].bytes(), 20);
    }

    #[test]
    fn a_sender_with_several_credits_adds_its_next_items_ahead_of_those_that_wait() {
        let (queue, mut receiver) = queue_with_credits(3, 1000, |_| false);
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
        let (queue, mut receiver) = queue(2, 1000, |_| false);
        assert_eq!(queue.try_send('a', usize::MAX), Ok(()));
        assert_eq!(queue.try_send('b', 1), Err('b'));
        drop(receiver.try_recv());
        assert_eq!(
            [1, 1, 1].map(|bytes| queue.try_send('b', bytes).is_ok()),
            [true, true, false]
        );
        drop(receiver);
        let reserved = queue.reserve(1, 0).now_or_never();
        assert!(matches!(reserved, Some(None)), "the node stops");
    }
}
