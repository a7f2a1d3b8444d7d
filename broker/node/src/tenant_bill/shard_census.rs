//! Counts the devices of tenants shard by shard, for a node that does not store all shards.
//!
//! `positions of a replica ─► **shard census** ─► census of any node`. A node sends each other node
//! one question for all shards that it reads there. Only numbers travel, and the keys of new
//! devices.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_geo_engine::Residence;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::ShardState;
use parking_lot::Mutex;

/// Keys that are copied while a shard is locked.
pub(super) const CHUNK: usize = 2000;
/// The pause is so many times as long as the count before it, which limits its share of a core.
pub(super) const PAUSE_FACTOR: u32 = 50;
/// The keys of a shard answer all questions for at least this long.
const KEYS_LIFETIME_MIN: Duration = Duration::from_millis(500);

/// The last count of each shard, by its name.
pub(super) type Counts = BTreeMap<String, v1::ShardCensus>;

/// The part of a device's key that shows its owner.
pub(super) fn prefix_of(key: &str) -> Option<&str> {
    key.split_once('/').map(|(prefix, _)| prefix)
}

/// The devices of one replica that may belong to a tenant.
struct ShardKeys {
    /// Sorted.
    keys: Vec<Arc<str>>,
    /// Their numbers, without `new_keys`.
    census: v1::ShardCensus,
    valid_until: Instant,
}

impl ShardKeys {
    /// Returns `None` without a replica, and if a region leaves or returns meanwhile.
    async fn read(shard: &Shard) -> Option<Self> {
        let seals = shard.replica()?.outline().seals;
        let (mut keys, mut busy) = (Vec::new(), Duration::ZERO);
        let mut after: Arc<str> = "".into();
        loop {
            let begun = runtime::now();
            let Some(last) = add_chunk(shard, &after, &mut keys)? else {
                break;
            };
            after = last;
            busy += runtime::since(begun);
            tokio::task::yield_now().await;
        }
        if shard.replica()?.outline().seals != seals {
            return None;
        }
        let mut census = v1::ShardCensus::default();
        (census.sealed).extend(seals.into_iter().map(|seal| seal.region));
        for group in keys.chunk_by(|one, next| prefix_of(one) == prefix_of(next)) {
            let prefix = prefix_of(&group[0]).unwrap_or_default().to_owned();
            *census.devices.entry(prefix).or_default() += group.len() as u64;
        }
        Some(ShardKeys {
            keys,
            census,
            valid_until: runtime::now() + KEYS_LIFETIME_MIN.max(busy * PAUSE_FACTOR),
        })
    }

    fn census_with(&self, new_keys: &[String]) -> v1::ShardCensus {
        let has = |key: &&String| {
            let place = self.keys.binary_search_by(|it| (**it).cmp(key.as_str()));
            place.is_ok()
        };
        v1::ShardCensus {
            new_keys: new_keys.iter().filter(has).cloned().collect(),
            ..self.census.clone()
        }
    }
}

/// Adds the next keys behind `after`, without those of devices that have left. Returns the last key
/// that was looked at, if any; `None` without a replica.
fn add_chunk(shard: &Shard, after: &str, keys: &mut Vec<Arc<str>>) -> Option<Option<Arc<str>>> {
    let state = shard.replica()?;
    let chunk = state.positions().names_after(after, CHUNK);
    let counts = |key: &Arc<str>| prefix_of(key).is_some() && !has_left(&state, key);
    let last = chunk.last().cloned();
    keys.extend(chunk.into_iter().filter(counts));
    Some(last)
}

/// Whether a device has left the shard, alone or with its region. The shard keeps the position for
/// some time after the next shard has taken the device.
fn has_left(state: &ShardState, key: &str) -> bool {
    let is_sealed = || {
        let device = state.positions().get(key);
        device.is_some_and(|device| state.is_sealed(&device.region, key))
    };
    matches!(state.residence(key), Residence::Released { .. }) || state.has_sealed() && is_sealed()
}

/// The keys of this node's replicas. They are kept for a moment, because many nodes ask for them.
#[derive(Clone, Default)]
pub(super) struct ShardCensus(Arc<Mutex<BTreeMap<String, Arc<ShardKeys>>>>);

impl ShardCensus {
    /// Frees the keys that are too old for an answer.
    pub(super) fn forget_old(&self) {
        let now = runtime::now();
        self.0.lock().retain(|_, keys| now < keys.valid_until);
    }

    /// Counts all shards anew. A shard without an answer keeps its last count.
    pub(super) async fn update(&self, shards: &Shards, new_keys: &[String], counts: &mut Counts) {
        counts.retain(|shard, _| shards.named(shard).is_some());
        let mut by_source: BTreeMap<NodeId, Vec<&Shard>> = BTreeMap::new();
        let mut here = Vec::new();
        for shard in shards.iter() {
            if shard.has_replica() {
                here.push(shard.name.clone());
            } else if let Some(source) = shard.remote.source() {
                by_source.entry(source).or_default().push(shard);
            }
        }
        counts.extend(self.count(shards, &here, new_keys).await);
        let ask = |(source, wanted)| ask_source(source, wanted, new_keys);
        let asked: Vec<_> = by_source.into_iter().map(ask).collect();
        let answers = join_all(asked).await;
        counts.extend(answers.into_iter().flatten());
    }

    /// Counts those of the shards `names` of which this node has a replica.
    async fn count(&self, shards: &Shards, names: &[String], new_keys: &[String]) -> Counts {
        let mut counts = Counts::new();
        for name in names {
            if let Some(shard) = shards.named(name)
                && let Some(keys) = self.keys_of(shard).await
            {
                counts.insert(name.clone(), keys.census_with(new_keys));
            }
        }
        counts
    }

    async fn keys_of(&self, shard: &Shard) -> Option<Arc<ShardKeys>> {
        let known = self.0.lock().get(&shard.name).cloned();
        if let Some(known) = known.filter(|keys| runtime::now() < keys.valid_until) {
            return Some(known);
        }
        let keys = Arc::new(ShardKeys::read(shard).await?);
        self.0.lock().insert(shard.name.clone(), Arc::clone(&keys));
        Some(keys)
    }
}

/// Asks `source` for the counts of `wanted`, which is not empty.
async fn ask_source(source: NodeId, wanted: Vec<&Shard>, new_keys: &[String]) -> Counts {
    let query = v1::CensusQuery {
        shards: wanted.iter().map(|shard| shard.name.clone()).collect(),
        new_keys: new_keys.to_vec(),
    };
    let asked = wanted[0].ask_node::<ShardCensus>(source, &query, Respondent::Replica);
    match asked.await {
        Ok(answer) => answer.shards,
        Err(reason) => {
            tracing::debug!(reason, "Could not count the devices of tenants yet");
            wanted.iter().for_each(|shard| shard.remote.avoid(source));
            Counts::new()
        }
    }
}

impl Question for ShardCensus {
    const NAME: &'static str = "census";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
    type Query = v1::CensusQuery;
    type Answer = v1::CensusAnswer;

    async fn answer(
        &self,
        shards: &Shards,
        _shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let shards = self.count(shards, &query.shards, &query.new_keys).await;
        Ok(v1::CensusAnswer { shards })
    }
}

/// Whether the devices of `shard` count. They do not while one of the shards from which its region
/// comes, `sources`, counts them.
pub(super) fn has_taken_over(counts: &Counts, shard: &str, sources: &[&str]) -> bool {
    let mut known = sources.iter().filter_map(|source| counts.get(*source));
    known.all(|source| source.sealed.iter().any(|sealed| sealed == shard))
}

#[cfg(test)]
mod tests {
    use meridian_shard::{FenceCatalog, MemoryStore, log};

    use super::*;

    #[test]
    fn a_released_device_does_not_count_though_its_position_is_kept() {
        const NOW_MS: i64 = 1_700_000_000_000;
        let (key, mut store) = ("acme/bus", MemoryStore::default());
        let mut state = ShardState::restore("hel", FenceCatalog::default(), &store);
        let fixes = log::command::Body::Fixes(Box::new(log::Fixes {
            device: key.into(),
            region: "hel".into(),
            fixes: vec![log::Fix {
                ts_ms: NOW_MS,
                lat_e7: 600_000_000,
                lon_e7: 250_000_000,
                ..Default::default()
            }],
            ..Default::default()
        }));
        let release = log::command::Body::ReleaseDevice(log::ReleaseDevice {
            device: key.into(),
            to: "tku".into(),
            region: "tku".into(),
            ..Default::default()
        });
        for (first, body, is_released) in [(1, fixes, false), (2, release, true)] {
            let entry = log::Entry {
                proposed_at_ms: NOW_MS,
                lag_ms: 0,
                absence_delay_ms: 0,
                commands: vec![log::Command {
                    body: Some(body),
                    connection: None,
                }],
                node: 1,
                boot: 1,
                first,
            };
            let _applied = state.apply(entry, &mut store, &mut Vec::new());
            assert!(state.positions().get(key).is_some());
            assert_eq!(has_left(&state, key), is_released);
        }
    }

    #[test]
    fn the_devices_of_a_moving_region_count_in_one_shard_only() {
        let with_seals = |sealed: &[&str]| v1::ShardCensus {
            sealed: sealed.iter().map(|name| (*name).to_owned()).collect(),
            ..Default::default()
        };
        let counts = Counts::from([
            ("default-0".to_owned(), with_seals(&["hel", "oulu"])),
            ("default-1".to_owned(), with_seals(&["hel"])),
        ]);
        let defaults = ["default-0", "default-1"];
        assert!(has_taken_over(&counts, "hel", &defaults));
        assert!(!has_taken_over(&counts, "oulu", &defaults));
        assert!(has_taken_over(&counts, "default-0", &[]));
        assert!(
            has_taken_over(&counts, "tku#8", &["tku"]),
            "no count of tku"
        );
    }
}
