//! The ids by which a node tells the connections of its clients apart.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};

/// A connection of a client to this node, in this run of the node. Later connections have higher
/// ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionId(NonZeroU64);

impl ConnectionId {
    /// Returns the id as a number, as the log stores it. Never 0, which stands there for all
    /// connections of a run.
    #[must_use]
    pub fn get(self) -> u64 {
        self.0.get()
    }

    /// The connection with this `number`, which is not 0.
    #[cfg(test)]
    pub(crate) fn numbered(number: u64) -> Self {
        ConnectionId(NonZeroU64::new(number).expect("ids begin with 1"))
    }
}

/// Gives each connection of this node its id.
#[derive(Debug, Default)]
pub struct ConnectionIds {
    given: AtomicU64,
}

impl ConnectionIds {
    /// Returns an id that no other connection has.
    #[must_use]
    pub fn assign(&self) -> ConnectionId {
        let given = self.given.fetch_add(1, Ordering::Relaxed);
        ConnectionId(NonZeroU64::MIN.saturating_add(given))
    }
}

/// The newest connection of a session whose publishes are no longer accepted. Those of earlier
/// connections are not accepted, either.
#[derive(Debug, Default)]
pub(super) struct RefusedConnections {
    /// Its number; 0 for none.
    newest: AtomicU64,
}

impl RefusedConnections {
    /// Adds `connection`. If a newer connection was refused, that one stays recorded.
    pub(super) fn add(&self, connection: ConnectionId) {
        self.newest.fetch_max(connection.get(), Ordering::AcqRel);
    }

    /// Whether `connection` was refused, or a later one.
    pub(super) fn contains(&self, connection: ConnectionId) -> bool {
        connection.get() <= self.newest.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_holds_for_earlier_connections_and_for_no_later_one() {
        let refused = RefusedConnections::default();
        for number in [7, 3] {
            refused.add(ConnectionId::numbered(number));
        }
        let numbers = [1, 7, 8, 3 << 30, (1 << 32) + 7];
        let are_refused = numbers.map(|number| refused.contains(ConnectionId::numbered(number)));
        assert_eq!(are_refused, [true, true, false, false, false]);
    }
}
