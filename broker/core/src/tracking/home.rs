//! Tells whether the state of a device is where its next fixes go, without asking another node.
//!
//! `publish ─► **home** ─► the leader, or first the crossing`. With a replica of the shard, the
//! node looks into it. Without one, it presumes the place where it has last found the device, and
//! the leader checks that.

use std::collections::BTreeSet;

use meridian_geo_engine::{Residence, device_name, key_prefix};

use super::Tracking;
use super::traces::Searched;
use crate::router::ShardIndex;
use crate::shards::Shard;

/// Whether the state of a device is in the shard and the region to which its fixes go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceHome {
    /// It is there, or the device cannot be anywhere else.
    Here,
    /// It was there. The fixes must be sent with [`crate::shards::FixesItem::presumes_home`].
    Presumed,
    /// Another shard or region may have it: see [`Tracking::bring`].
    Unknown,
}

impl Tracking {
    /// See [`DeviceHome`]. `device` is the name of the device.
    pub fn home(&self, shard: &Shard, region: &str, device: &str) -> DeviceHome {
        let keys = self.agreed.device_keys();
        if !self.agreed.spans_regions(keys.prefix(region)) {
            return DeviceHome::Here;
        }
        let key = keys.key(region, device);
        let is_presumed = self.places.is_in(&key, (shard.index, region));
        // Earlier fixes may be on their way to another place, and may follow the device from there.
        if self.redirects.has(&key) || is_presumed == Some(false) {
            return DeviceHome::Unknown;
        }
        match shard.replica() {
            Some(state) if is_in(state.residence(&key), region) => DeviceHome::Here,
            None if is_presumed.is_some() => DeviceHome::Presumed,
            _ => DeviceHome::Unknown,
        }
    }

    /// Whether no other shard has a newer state of a device that is at [home](Tracking::home):
    /// releases before this one kept a state in each shard that the device published to. A node
    /// without all replicas relies on its last search.
    pub fn is_newest_in(&self, shard: ShardIndex, key: &str) -> bool {
        if !self.agreed.spans_regions(key_prefix(key)) || self.places.has(key) {
            return true;
        }
        let search = self.search_replicas(key);
        search.searched == Searched::Replicas && search.shard() == Some(shard)
    }

    /// Whether the leader of `shard` may accept fixes that only presume the state of their device
    /// there. `key` is the key of the device.
    pub(super) fn confirms_home(&self, shard: &Shard, region: &str, key: &str) -> bool {
        // In the order of their way, so that first fixes cannot pass between the two looks.
        let is_being_created = shard.admission.lock().is_creating(key);
        shard
            .replica()
            .is_some_and(|state| match state.residence(key) {
                // The log refuses the fixes, unless it has their exactly-once id.
                _ if state.is_sealed(region, device_name(key)) => true,
                Residence::Unknown => is_being_created,
                residence => is_in(residence, region),
            })
    }

    /// Whether a device is known to be in `shard`, without a look at other shards.
    pub(crate) fn is_known_in(&self, shard: &Shard, region: &str, key: &str) -> bool {
        let is_here =
            (shard.replica()).map(|state| matches!(state.residence(key), Residence::Here { .. }));
        is_here.unwrap_or_else(|| self.places.is_in(key, (shard.index, region)) == Some(true))
    }

    /// The shards that must have applied the commands of this node before a device moves: earlier
    /// fixes of the device may be on their way there.
    pub fn shards_before_move(&self, key: &str) -> BTreeSet<ShardIndex> {
        let search = self.search_replicas(key);
        if search.searched == Searched::Replicas {
            return search.shard().into_iter().collect();
        }
        let shards = self.shards.iter();
        let awaited = shards.filter(|shard| shard.has_fixes_under_way(key));
        awaited.map(|shard| shard.index).collect()
    }
}

fn is_in(residence: Residence<'_>, region: &str) -> bool {
    matches!(residence, Residence::Here { region: known, .. } if known == region)
}
