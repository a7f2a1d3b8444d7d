//! The facts about a publication that only the shards have.
//!
//! `PUBLISH ─► **lookups** ─► decision`. A node with all replicas knows them at once. Any other
//! node mostly does, too. If it must ask, the connection reads no further packet meanwhile.

use meridian_auth::Tenant;
use meridian_core::broker::Broker;
use meridian_core::router::{RoutedMessage, ShardIndex};
use meridian_core::shards::{CommandRefusal, Reservation};
use meridian_shard::log;

/// The results of a [`Lookup`].
pub(super) struct ShardFacts {
    /// The shards that have the publication from an earlier attempt.
    pub(super) holders: Vec<ShardIndex>,
    /// Room among the retained messages of the user.
    pub(super) reservation: Reservation,
    /// Whether the tenant of the client may have the device.
    pub(super) admits_device: bool,
}

impl ShardFacts {
    /// For a message that the client may not publish: it must use up no room.
    pub(super) fn unneeded() -> Self {
        ShardFacts {
            holders: Vec::new(),
            reservation: Ok(None),
            admits_device: true,
        }
    }
}

/// A publication that its client may make.
pub(super) struct Lookup<'a> {
    pub(super) broker: &'a Broker,
    pub(super) tenant: Option<&'a Tenant>,
    pub(super) message: &'a RoutedMessage,
    /// Its exactly-once id, if the client has sent it before.
    pub(super) resent: Option<&'a log::Once>,
}

impl Lookup<'_> {
    /// Returns `None` if other nodes must be [asked](Lookup::ask).
    pub(super) fn at_once(&self) -> Option<ShardFacts> {
        let (broker, topic) = (self.broker, &self.message.topic);
        let holders = match self.resent {
            Some(once) => broker.shards.holders(once, topic)?,
            None => Vec::new(),
        };
        let reservation = (broker.retained_quota).try_reserve(self.message, &broker.shards)?;
        let admits_device = match self.tenant.filter(|_| reservation.is_ok()) {
            Some(tenant) => broker.try_admit_device(tenant, topic)?,
            None => true,
        };
        Some(ShardFacts {
            holders,
            reservation,
            admits_device,
        })
    }

    /// # Errors
    /// [`CommandRefusal::Unavailable`] if a shard has not answered.
    pub(super) async fn ask(&self) -> Result<ShardFacts, CommandRefusal> {
        let (broker, topic) = (self.broker, &self.message.topic);
        let holders = match self.resent {
            Some(once) => broker.shards.ask_for_holders(once, topic).await,
            None => Ok(Vec::new()),
        };
        let holders = holders.map_err(|_| CommandRefusal::Unavailable)?;
        let reservation = broker.retained_quota.reserve(self.message, &broker.shards);
        let reservation = reservation.await.map_err(|_| CommandRefusal::Unavailable)?;
        let admits_device = match self.tenant.filter(|_| reservation.is_ok()) {
            Some(tenant) => broker.admits_device(tenant, topic).await?,
            None => true,
        };
        Ok(ShardFacts {
            holders,
            reservation,
            admits_device,
        })
    }
}
