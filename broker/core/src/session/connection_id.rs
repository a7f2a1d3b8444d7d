//! The ids by which a node tells the connections of its clients apart.

use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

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

    /// Lower half of the number. Numbers are consecutive, so two connections of one session do not
    /// share it by chance.
    fn lower_half(self) -> u32 {
        u32::try_from(self.get() & u64::from(u32::MAX)).unwrap_or(0)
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
    /// Lower half of its number, because there is one for each session; 0 for none.
    newest: AtomicU32,
}

impl RefusedConnections {
    /// Adds `connection`. If a newer connection was refused, that one stays recorded.
    pub(super) fn add(&self, connection: ConnectionId) {
        let newest = |newest| (!is_up_to(connection, newest)).then(|| connection.lower_half());
        let _before = self
            .newest
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, newest);
    }

    /// Whether `connection` was refused, or a later one.
    pub(super) fn contains(&self, connection: ConnectionId) -> bool {
        is_up_to(connection, self.newest.load(Ordering::Acquire))
    }
}

/// Whether `connection` is the refused connection `newest`, or an earlier one.
fn is_up_to(connection: ConnectionId, newest: u32) -> bool {
    newest != 0 && newest.wrapping_sub(connection.lower_half()) < 1 << 31
}
