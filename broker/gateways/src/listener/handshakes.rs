//! Limits the handshakes under way, so that no address can use them all up.
//!
//! `slot ─► **turn** ─► TLS, WebSocket ─► connection`. When all turns are taken, a new connection
//! takes one from the address that has most of them. If its own address has fewer, it gets the turn
//! at once. Otherwise it waits until the oldest of those handshakes has had its time. A healthy
//! handshake takes a few round trips, so eviction hits stalled ones.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_auth::peer::AddressGroup;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// Limit for the handshakes under way.
const TURNS_MAX: usize = 512;
/// How long a handshake may take when others of the same address wait.
const CONTENDED_TIMEOUT: Duration = Duration::from_millis(500);

/// The turns of all listeners of a node.
#[derive(Debug, Default)]
pub(super) struct Handshakes {
    turns: Mutex<HandshakeTurns>,
    freed: Notify,
}

/// One handshake's turn, until it is dropped.
#[derive(Debug)]
pub(super) struct HandshakeTurn {
    handshakes: Arc<Handshakes>,
    number: u64,
    expelled: oneshot::Receiver<()>,
}

impl Handshakes {
    /// Waits for a turn.
    pub(super) async fn enter(self: &Arc<Self>, origin: AddressGroup) -> HandshakeTurn {
        loop {
            let freed = self.freed.notified();
            let until = match self.turns.lock().enter(origin, Instant::now()) {
                Ok((number, expelled)) => {
                    return HandshakeTurn {
                        handshakes: Arc::clone(self),
                        number,
                        expelled,
                    };
                }
                Err(until) => until,
            };
            tokio::select! {
                () = freed => {}
                () = tokio::time::sleep_until(until.into()) => {}
            }
        }
    }
}

impl HandshakeTurn {
    /// Returns when another connection is given this turn.
    pub(super) async fn expelled(&mut self) {
        // The sender is dropped with the entry, and sends nothing.
        let _gone = (&mut self.expelled).await;
    }
}

impl Drop for HandshakeTurn {
    fn drop(&mut self) {
        self.handshakes.turns.lock().leave(self.number);
        self.handshakes.freed.notify_one();
    }
}

#[derive(Debug, Default)]
struct HandshakeTurns {
    next: u64,
    /// In the order in which they began.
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
    /// Returns a turn for `origin`, or the time at which to ask again.
    fn enter(
        &mut self,
        origin: AddressGroup,
        now: Instant,
    ) -> Result<(u64, oneshot::Receiver<()>), Instant> {
        if self.under_way.len() >= TURNS_MAX {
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
        assert!(self.under_way.len() <= TURNS_MAX, "the bound holds");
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
        let mut many = fill(&mut turns, 1, TURNS_MAX, now);
        let _newcomer = turns.enter(origin(2), now).unwrap();
        assert_eq!(expelled(&mut many), 1);
        assert!(many[0].1.try_recv().is_err(), "the oldest of them");
        let _others = fill(&mut turns, 2, TURNS_MAX / 2 - 1, now);
        assert!(
            turns.enter(origin(2), now).is_err(),
            "until both have the same"
        );
        assert_eq!(turns.under_way.len(), TURNS_MAX);
    }

    #[test]
    fn one_address_alone_waits_until_a_handshake_has_had_its_time() {
        let (mut turns, now) = (HandshakeTurns::default(), Instant::now());
        let mut many = fill(&mut turns, 1, TURNS_MAX, now);
        assert_eq!(
            turns.enter(origin(1), now).unwrap_err(),
            now + CONTENDED_TIMEOUT
        );
        assert_eq!(expelled(&mut many), 0);
        turns.enter(origin(1), now + CONTENDED_TIMEOUT).unwrap();
        assert_eq!(expelled(&mut many), 1);
    }

    #[test]
    fn a_turn_that_ends_is_free_and_ends_once() {
        let (mut turns, now) = (HandshakeTurns::default(), Instant::now());
        let held = fill(&mut turns, 1, TURNS_MAX, now);
        turns.leave(held[5].0);
        turns.leave(held[5].0);
        assert_eq!(turns.under_way.len(), TURNS_MAX - 1);
        turns.enter(origin(1), now).unwrap();
        assert_eq!(turns.by_origin[&origin(1)], TURNS_MAX);
    }
}
