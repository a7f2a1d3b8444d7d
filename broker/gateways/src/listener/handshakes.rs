//! Limits the handshakes under way. Stalled ones keep no client out, and slow ones can succeed.
//!
//! `slot ─► **turn** ─► TLS, WebSocket ─► connection`.
//!
//! A handshake keeps a *protected* turn to its end. Further handshakes get *contended* turns. When
//! these are all taken, too, a new connection takes one from the address that has most of them. If
//! its own address has fewer, it gets the turn at once. Otherwise it waits until the oldest of
//! those handshakes has had its time.
//!
//! A modem needs seconds for a handshake. Without protected turns, a crowd of modems would only
//! expel each other.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::OptionFuture;
use meridian_auth::peer::AddressGroup;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// Number of the protected turns. It suffices for 500 devices a second that each need 4 s.
const PROTECTED_MAX: usize = 2048;
/// Number of the contended turns.
const CONTENDED_MAX: usize = 512;
/// How long a contended handshake may take when others wait.
const CONTENDED_TIMEOUT: Duration = Duration::from_millis(500);
/// Shortest pause between two attempts to expel a handshake, because thousands may wait for that.
const RETRY_DELAY: Duration = Duration::from_millis(50);
const EXPELLED: &str = "aborted, because other handshakes had waited longer";
const NO_TURN: &str = "too many other handshakes were under way; the client must connect again";

/// The turns of all listeners of a node.
#[derive(Debug, Default)]
pub(super) struct Handshakes {
    turns: Mutex<HandshakeTurns>,
    freed: Notify,
}

/// One handshake's turn, until it is dropped.
struct HandshakeTurn<'a> {
    handshakes: &'a Handshakes,
    /// The number of a contended turn, and a channel that closes when another connection takes it.
    contended: Option<(u64, oneshot::Receiver<()>)>,
}

impl Handshakes {
    /// Waits for a turn until `deadline`, and then does the `handshake` of a client at `origin`.
    ///
    /// # Errors
    /// The handshake has failed, has got no turn, or has lost its turn to another connection.
    pub(super) async fn run<T>(
        &self,
        origin: AddressGroup,
        deadline: Instant,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let turn = tokio::time::timeout_at(deadline, self.wait_for_turn(origin)).await;
        let mut turn = turn.map_err(|_| io::Error::other(NO_TURN))?;
        let expelled = OptionFuture::from(turn.contended.as_mut().map(|(_, expelled)| expelled));
        tokio::select! {
            handshaken = handshake => handshaken,
            Some(_) = expelled => Err(io::Error::other(EXPELLED)),
        }
    }

    async fn wait_for_turn(&self, origin: AddressGroup) -> HandshakeTurn<'_> {
        // It outlives the pauses, so that the connection keeps its place in the line.
        let mut freed = pin!(self.freed.notified());
        let contended = loop {
            let now = Instant::now();
            if self.turns.lock().enter_protected() {
                break None;
            }
            let until = match self.turns.lock().enter(origin, now) {
                Ok(contended) => break Some(contended),
                Err(until) => until.max(now + RETRY_DELAY),
            };
            tokio::select! {
                () = &mut freed => freed.set(self.freed.notified()),
                () = tokio::time::sleep_until(until) => {}
            }
        };
        HandshakeTurn {
            handshakes: self,
            contended,
        }
    }
}

impl Drop for HandshakeTurn<'_> {
    fn drop(&mut self) {
        match self.contended {
            Some((number, _)) => self.handshakes.turns.lock().leave(number),
            None => self.handshakes.turns.lock().protected -= 1,
        }
        // The connection that has waited longest would have no time left for its handshake.
        self.handshakes.freed.notify_last();
    }
}

#[derive(Debug, Default)]
struct HandshakeTurns {
    /// Number of the protected turns that are taken.
    protected: usize,
    next: u64,
    /// The contended turns, in the order in which they began.
    under_way: BTreeMap<u64, AddressHandshakes>,
    by_origin: HashMap<AddressGroup, usize>,
}

#[derive(Debug)]
struct AddressHandshakes {
    origin: AddressGroup,
    since: Instant,
    /// Dropped to say that the turn is over.
    _expel: oneshot::Sender<()>,
}

impl HandshakeTurns {
    /// Takes a protected turn, if one is free.
    fn enter_protected(&mut self) -> bool {
        let is_free = self.protected < PROTECTED_MAX;
        self.protected += usize::from(is_free);
        is_free
    }

    /// Returns a contended turn for `origin`, or the time at which to ask again.
    fn enter(
        &mut self,
        origin: AddressGroup,
        now: Instant,
    ) -> Result<(u64, oneshot::Receiver<()>), Instant> {
        if self.under_way.len() >= CONTENDED_MAX {
            let own = self.by_origin.get(&origin).copied().unwrap_or(0);
            let most = self.by_origin.values().copied().max().unwrap_or(0);
            let is_heaviest =
                |entry: &AddressHandshakes| self.by_origin.get(&entry.origin) == Some(&most);
            let oldest = self.under_way.iter().find(|(_, entry)| is_heaviest(entry));
            let (number, since) = oldest
                .map(|(number, entry)| (*number, entry.since))
                .expect("all turns are taken, so one group has most of them");
            if own + 1 >= most && now < since + CONTENDED_TIMEOUT {
                return Err(since + CONTENDED_TIMEOUT);
            }
            self.leave(number);
        }
        let (expel, expelled) = oneshot::channel();
        let number = self.next;
        self.next += 1;
        let entry = AddressHandshakes {
            origin,
            since: now,
            _expel: expel,
        };
        self.under_way.insert(number, entry);
        *self.by_origin.entry(origin).or_default() += 1;
        assert!(self.under_way.len() <= CONTENDED_MAX, "the bound holds");
        Ok((number, expelled))
    }

    fn leave(&mut self, number: u64) {
        let Some(entry) = self.under_way.remove(&number) else {
            return; // it was expelled
        };
        if let Some(count) = self.by_origin.get_mut(&entry.origin) {
            *count -= 1;
            if *count == 0 {
                self.by_origin.remove(&entry.origin);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;

    fn origin(last: u8) -> AddressGroup {
        AddressGroup::of([192, 0, 2, last].into())
    }
    type Held = Vec<(u64, oneshot::Receiver<()>)>;
    fn fill(turns: &mut HandshakeTurns, last: u8, count: usize, now: Instant) -> Held {
        (0..count)
            .map(|_| turns.enter(origin(last), now).unwrap())
            .collect()
    }
    fn expelled(held: &mut Held) -> usize {
        held.iter_mut()
            .filter_map(|(_, expelled)| expelled.try_recv().err())
            .filter(|error| *error == oneshot::error::TryRecvError::Closed)
            .count()
    }

    /// Attacks S14 and S28.
    #[test]
    fn an_address_with_few_handshakes_takes_a_turn_from_the_address_with_the_most() {
        let (mut turns, now) = (HandshakeTurns::default(), Instant::now());
        let mut many = fill(&mut turns, 1, CONTENDED_MAX, now);
        let _newcomer = turns.enter(origin(2), now).unwrap();
        assert_eq!(expelled(&mut many), 1);
        assert!(many[0].1.try_recv().is_err(), "the oldest of them");
        let _others = fill(&mut turns, 2, CONTENDED_MAX / 2 - 1, now);
        assert!(
            turns.enter(origin(2), now).is_err(),
            "until both have the same"
        );
        assert_eq!(turns.under_way.len(), CONTENDED_MAX);
    }

    #[test]
    fn one_address_alone_waits_until_a_handshake_has_had_its_time() {
        let (mut turns, now) = (HandshakeTurns::default(), Instant::now());
        let mut many = fill(&mut turns, 1, CONTENDED_MAX, now);
        assert_eq!(
            turns.enter(origin(1), now).unwrap_err(),
            now + CONTENDED_TIMEOUT
        );
        assert_eq!(expelled(&mut many), 0);
        turns.enter(origin(1), now + CONTENDED_TIMEOUT).unwrap();
        assert_eq!(expelled(&mut many), 1);
    }

    #[tokio::test]
    async fn connections_wait_until_their_deadline_and_the_newest_gets_a_free_turn() {
        let (handshakes, far) = (
            Handshakes::default(),
            Instant::now() + Duration::from_secs(3600),
        );
        // These begin in the future, so that they are never old enough to be expelled.
        let _contended = fill(&mut handshakes.turns.lock(), 1, CONTENDED_MAX, far);
        let set_start = |since| {
            let mut turns = handshakes.turns.lock();
            (turns.under_way.values_mut()).for_each(|entry| entry.since = since);
        };
        let begin = |handshake: BoxFuture<'static, io::Result<()>>| {
            let run = tokio::task::unconstrained(handshakes.run(origin(1), far, handshake));
            let mut run = Box::pin(run);
            assert!(run.as_mut().now_or_never().is_none());
            run
        };
        let all = 0..PROTECTED_MAX;
        let mut stalled = Vec::from_iter(all.map(|_| begin(pending().boxed())));
        let impatient = handshakes.run(origin(1), Instant::now(), ready(Ok(())));
        assert_eq!(impatient.await.unwrap_err().to_string(), NO_TURN);
        // The older one will try again in vain, which must not make it the newest.
        let soon = Instant::now() + CONTENDED_TIMEOUT;
        set_start(soon);
        let mut older = begin(ready(Ok(())).boxed());
        set_start(far);
        let newer = begin(ready(Ok(())).boxed());
        tokio::time::sleep_until(soon + CONTENDED_TIMEOUT + RETRY_DELAY).await;
        assert!(older.as_mut().now_or_never().is_none());
        drop(stalled.remove(0));
        assert!(older.as_mut().now_or_never().is_none());
        assert!(matches!(newer.now_or_never(), Some(Ok(()))));
        assert!(matches!(older.now_or_never(), Some(Ok(()))));
    }

    #[test]
    fn a_turn_that_ends_is_free_and_ends_once() {
        let (mut turns, now) = (HandshakeTurns::default(), Instant::now());
        let held = fill(&mut turns, 1, CONTENDED_MAX, now);
        turns.leave(held[5].0);
        turns.leave(held[5].0);
        assert_eq!(turns.under_way.len(), CONTENDED_MAX - 1);
        turns.enter(origin(1), now).unwrap();
        assert_eq!(turns.by_origin[&origin(1)], CONTENDED_MAX);
    }
}
