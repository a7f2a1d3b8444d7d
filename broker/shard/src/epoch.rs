//! The numbers that a home shard gives to sessions and to their connections.
//!
//! Both kinds come from one counter of the shard. The log stores them as plain numbers.

/// Distance from the session epochs of the source shards to those of a new shard. A client that had
/// a session in a source shard never gets the same epoch again in the new one. The epochs of
/// pointers begin here, too.
pub(crate) const EPOCHS_APART: u64 = 1 << 40;

/// The number of a session, for its whole life. Later sessions of the client have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionEpoch(pub u64);

impl SessionEpoch {
    /// Whether this session began after `other`, which the same client had in another shard. Low
    /// epochs do not tell: their shards have counted on their own.
    #[must_use]
    pub fn succeeds(self, other: Self) -> bool {
        self > other && self.0 > EPOCHS_APART
    }
}

/// The number of a connection to a session, on any node. Later connections of the client have
/// higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionEpoch(pub u64);

/// The connection on another node that a new connection of the client may take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MayTakeOver {
    /// The new connection knows of no other one.
    Nothing,
    /// The other node has read all packets of this connection, or cannot do so any more.
    Drained(ConnectionEpoch),
    /// Any connection, even if its last packets were not read.
    Any,
}

impl MayTakeOver {
    /// The value of `OpenSession.heard`.
    #[must_use]
    pub fn to_log(self) -> u64 {
        match self {
            MayTakeOver::Nothing => 0,
            MayTakeOver::Drained(epoch) => epoch.0,
            MayTakeOver::Any => u64::MAX,
        }
    }

    /// Whether `heard`, a value of `OpenSession.heard`, allows the takeover of `connection`.
    pub(crate) fn allows(heard: u64, connection: ConnectionEpoch) -> bool {
        let allowing = [MayTakeOver::Drained(connection), MayTakeOver::Any];
        allowing.map(MayTakeOver::to_log).contains(&heard)
    }
}
