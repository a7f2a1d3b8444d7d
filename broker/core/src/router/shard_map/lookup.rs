//! Finds the shards of a topic, of a topic filter, and of a client.

use std::collections::BTreeSet;

use meridian_geo_engine::key_prefix;
use meridian_mqtt::topic::{PROTOBUF, TopicFilter, TopicName};
use meridian_shard::{DeviceKeys, covers, hash_of};

use super::{MappedRegion, MoveStage, ShardIndex, ShardMap, index};

/// The shards that a filter can match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// Exactly this one.
    One(ShardIndex),
    /// Any of these.
    Many(Vec<ShardIndex>),
}

impl Reach {
    /// The shards, in order.
    #[must_use]
    pub fn shards(&self) -> &[ShardIndex] {
        match self {
            Reach::One(shard) => std::slice::from_ref(shard),
            Reach::Many(shards) => shards,
        }
    }
}

impl ShardMap {
    /// The one shard that a topic belongs to.
    #[must_use]
    pub fn of_topic(&self, topic: &TopicName) -> ShardIndex {
        self.topic_shard(topic, |stage| {
            matches!(stage, MoveStage::Routed | MoveStage::Closing)
        })
    }

    /// Returns the shard that a topic belongs to or, if its messages are held back, will belong to.
    #[must_use]
    pub fn next_of_topic(&self, topic: &TopicName) -> ShardIndex {
        self.topic_shard(topic, |stage| {
            matches!(stage, MoveStage::Held | MoveStage::Routed)
        })
    }

    /// Whether publishes to `topic` must wait.
    #[must_use]
    pub fn holds(&self, topic: &TopicName) -> bool {
        let is_held =
            |region: &MappedRegion| matches!(region.stage, MoveStage::Held | MoveStage::Closing);
        self.regions.iter().any(is_held) && self.next_of_topic(topic) != self.of_topic(topic)
    }

    fn topic_shard(&self, topic: &TopicName, counts: impl Fn(MoveStage) -> bool) -> ShardIndex {
        let topic = without_protobuf(topic.as_str());
        let mut levels = topic.splitn(4, '/');
        let root = levels.next().unwrap_or_default();
        if !self.is_root(root) {
            return self.by_hash(&[topic]);
        }
        match (levels.next(), levels.next()) {
            (Some(region), device) => {
                let device = device.unwrap_or_default();
                match self.region(region, device, |region| counts(region.stage)) {
                    Some(region) => region.shard,
                    None => self.by_hash(&[region, device]),
                }
            }
            (None, _) => self.by_hash(&[topic]),
        }
    }

    /// Returns the shards whose topics `filter` can match. There are several only if a wildcard
    /// comes before the shard key, or if a region has got its own shard: its older messages may
    /// still be in flight in the former shards.
    #[must_use]
    pub fn of_filter(&self, filter: &TopicFilter) -> Reach {
        let pattern = without_protobuf(filter.pattern());
        let mut levels = pattern.splitn(4, '/');
        let root = levels.next().unwrap_or_default();
        if root == "#" || root == "+" {
            return Reach::Many(self.all().collect());
        }
        if !self.is_root(root) {
            return if filter.has_wildcard() {
                Reach::Many(self.defaults().collect())
            } else {
                Reach::One(self.by_hash(&[pattern]))
            };
        }
        match (levels.next(), levels.next()) {
            // `gps/#` matches `gps` as well.
            (Some("#" | "+"), _) => Reach::Many(self.all().collect()),
            (Some(name), device) => {
                let is_any = matches!(device, Some("#" | "+"));
                let device = device.unwrap_or_default();
                match self.routed(name, device) {
                    // All parts of the region.
                    Some(region) if is_any => {
                        let parts = self.regions.iter();
                        let parts = parts.filter(|part| part.name == region.name);
                        self.reach_of(parts.filter(|part| part.stage == MoveStage::Routed))
                    }
                    Some(region) => self.reach_of(std::iter::once(region)),
                    None if is_any => Reach::Many(self.defaults().collect()),
                    None => Reach::One(self.by_hash(&[name, device])),
                }
            }
            (None, _) => Reach::One(self.by_hash(&[pattern])),
        }
    }

    /// Whether all new messages for `filter` are in `shard`, also after the moves that have begun.
    pub(crate) fn is_only_in(&self, filter: &str, shard: ShardIndex) -> bool {
        let mut levels = without_protobuf(filter).splitn(4, '/');
        let name = levels
            .next()
            .filter(|root| self.is_root(root))
            .and_then(|_| levels.next());
        let device = levels.next().unwrap_or_default();
        name.and_then(|name| self.region(name, device, |_| true))
            .is_some_and(|region| {
                let mut parts = self.regions.iter().filter(|part| part.name == region.name);
                match device {
                    "#" | "+" => parts.all(|part| part.shard == shard),
                    _ => region.shard == shard,
                }
            })
    }

    /// The home shard of a client's new session: the shard of its region, if the client id names
    /// one.
    #[must_use]
    pub fn of_client(&self, client_id: &str) -> ShardIndex {
        self.of_client_in(self.client_region(client_id), client_id)
    }

    /// The same for a client of `region`.
    pub(crate) fn of_client_in(&self, region: Option<&str>, client_id: &str) -> ShardIndex {
        let region = region.and_then(|region| self.routed(region, client_id));
        region.map_or_else(|| self.default_of_client(client_id), |region| region.shard)
    }

    /// The default shard of a client id. It depends on no configuration.
    pub(crate) fn default_of_client(&self, client_id: &str) -> ShardIndex {
        self.by_hash(&[client_id])
    }

    /// Whether new sessions may begin in `shard`.
    #[must_use]
    pub fn takes_sessions(&self, shard: ShardIndex) -> bool {
        self.sessions_by_region
            || self.client_region.is_some()
            || self.defaults.contains(&shard.at())
    }

    /// Returns former home shards, latest first, where the client may have a session that began
    /// before its region got its own shard.
    #[must_use]
    pub fn former_homes(&self, client_id: &str) -> Vec<ShardIndex> {
        let mut homes = Vec::new();
        let Some(name) = self.client_region(client_id) else {
            return homes;
        };
        let mut region = self.routed(name, client_id);
        while let Some(later) = region.filter(|region| !region.sources.is_empty()) {
            let is_earlier =
                |of: &MappedRegion| of.stage == MoveStage::Routed && of.shard < later.shard;
            region = self.region(name, client_id, is_earlier);
            let home = region.map(|region| region.shard);
            homes.push(home.unwrap_or_else(|| self.by_hash(&[client_id])));
        }
        homes
    }

    /// The region that a client id names, with or without a shard of its own.
    #[must_use]
    pub fn client_region<'a>(&self, client_id: &'a str) -> Option<&'a str> {
        let found = self.client_region.as_ref()?.captures(client_id)?;
        Some(found.name("region")?.as_str())
    }

    /// Whether the data that `shard` has of a device were left behind when the device's region got
    /// its own shard.
    #[must_use]
    pub fn has_left(&self, shard: ShardIndex, region: &str, device: &str) -> bool {
        // A younger shard has taken the device over, though this node does not route there yet.
        let is_younger = |region: &MappedRegion| region.shard > shard && !region.sources.is_empty();
        self.routed(region, device).is_some_and(is_younger)
    }

    /// Whether the message that `shard` retains under `topic` was left behind in the same way.
    #[must_use]
    pub fn topic_has_left(&self, shard: ShardIndex, topic: &TopicName) -> bool {
        let mut levels = topic.as_str().splitn(4, '/');
        let root = levels.next().unwrap_or_default();
        let region = levels.next().filter(|_| self.is_root(root));
        let device = levels.next().unwrap_or_default();
        region.is_some_and(|region| self.has_left(shard, region, device))
    }

    /// The region of `shard`; `None` for a default shard.
    #[must_use]
    pub fn region_of_shard(&self, shard: ShardIndex) -> Option<&str> {
        let region = self.regions.iter().find(|region| region.shard == shard)?;
        Some(&region.name)
    }

    /// Whether `shard` can have data of `region`, also from before the region got its own shard.
    #[must_use]
    pub fn may_have_region(&self, shard: ShardIndex, region: &str) -> bool {
        (self.region_of_shard(shard)).is_none_or(|own| covers(own, region))
    }

    /// The same for a topic.
    pub(crate) fn may_have_topic(&self, shard: ShardIndex, topic: &TopicName) -> bool {
        let region = without_protobuf(topic.as_str()).split('/').nth(1);
        self.may_have_region(shard, region.unwrap_or_default())
    }

    /// The same for the device with this key. No device leaves the regions of its tenant.
    #[must_use]
    pub fn may_have_device(&self, shard: ShardIndex, keys: DeviceKeys, key: &str) -> bool {
        let prefix = key_prefix(key);
        self.region_of_shard(shard).is_none_or(|own| {
            keys.tenant(own) == prefix || prefix.is_some_and(|prefix| covers(own, prefix))
        })
    }

    fn routed(&self, region: &str, device: &str) -> Option<&MappedRegion> {
        self.region(region, device, |region| region.stage == MoveStage::Routed)
    }

    /// The longest matching name wins, then the smallest part that has the device.
    fn region(
        &self,
        name: &str,
        device: &str,
        counts: impl Fn(&MappedRegion) -> bool,
    ) -> Option<&MappedRegion> {
        let has_device = |region: &MappedRegion| {
            let hashes = region.hashes.as_ref();
            hashes.is_none_or(|hashes| hashes.contains(&hash_of(device)))
        };
        let mut regions = self.regions.iter();
        regions.find(|region| counts(region) && covers(&region.name, name) && has_device(region))
    }

    /// Returns the present and former shards of `regions`; messages may still be in flight in the
    /// former ones.
    fn reach_of<'a>(&self, regions: impl Iterator<Item = &'a MappedRegion>) -> Reach {
        let shards = regions.flat_map(|region| region.sources.iter().chain([&region.shard]));
        let shards = shards.filter(|shard| !self.removed.contains(shard));
        let shards: BTreeSet<ShardIndex> = shards.copied().collect();
        match shards.into_iter().collect::<Vec<_>>()[..] {
            [shard] => Reach::One(shard),
            ref shards => Reach::Many(shards.to_vec()),
        }
    }

    /// Whether the level after this first one is a region.
    pub(crate) fn is_root(&self, level: &str) -> bool {
        self.roots.iter().any(|root| root == level)
    }

    pub(crate) fn defaults(&self) -> impl Iterator<Item = ShardIndex> + use<> {
        self.defaults.clone().map(index)
    }

    pub(super) fn by_hash(&self, parts: &[&str]) -> ShardIndex {
        let hash = usize::try_from(fnv1a(parts) % self.defaults.len() as u64)
            .expect("less than the number of shards");
        index(self.defaults.start + hash)
    }
}

/// The messages of a topic below `$protobuf/` come from the shard of the topic without that.
fn without_protobuf(topic: &str) -> &str {
    topic.strip_prefix(PROTOBUF).unwrap_or(topic)
}

/// FNV-1a, 64 bits. The result must be the same on every node and in every version, because it
/// determines where data are stored.
pub fn fnv1a(parts: &[&str]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for part in parts {
        for byte in part.bytes().chain(*b"/") {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    hash
}
