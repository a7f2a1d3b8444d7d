//! Last positions in a cluster. Their keys are those of a single server, so a script can write only
//! one of them.
//!
//! `newest positions ─► hash of each device │ GEO set of each region ─► cursors`. Each script skips
//! positions that are not newer, so the scripts of a batch may arrive in any order, more than once,
//! and mixed with those of other nodes. The cursors follow when all of them are confirmed.
//!
//! Each master has its own copy of the cursors, and the lowest one counts. If a replica without the
//! last positions becomes master, it also lacks their cursors, and the sink sends them again.

mod masters;
mod scripts;
mod slots;

use std::collections::BTreeMap;

use futures::future::{try_join, try_join_all};

use self::masters::Masters;
use self::scripts::SCRIPTS;
use self::slots::{key_in_slot, slot};
use super::connection::{RedisConnection, check_moved, parse_cursors, read_cursors, unexpected};
use super::options::expiry;
use super::positions::{NewestPosition, RedisRow};
use super::{RedisOptions, messages, trial};
use crate::sink::{Cursors, SinkError};
use crate::stream::RemoteServer;

/// An open cluster.
pub(super) struct RedisCluster {
    options: RedisOptions,
    masters: Masters,
    copies: Vec<CursorCopy>,
}

/// A copy of the cursors, as it is in the cluster.
struct CursorCopy {
    key: String,
    cursors: Cursors,
}

/// The answer of `device.lua`.
struct Written {
    device: String,
    /// Time and offset of the newest position.
    newest: [String; 2],
    /// Regions whose GEO sets may still contain the device, as stored in its hash.
    left: String,
    /// The region of the written position, if the newest one is in another region.
    region: String,
}

/// Arguments of `region.lua` by region.
type RegionArguments<'a> = BTreeMap<&'a str, Vec<String>>;

impl RedisCluster {
    /// Connects to all masters, which `node` knows, and reads the cursors.
    pub(super) async fn open(
        options: &RedisOptions,
        node: &RedisConnection,
    ) -> Result<Self, SinkError> {
        let masters = Masters::connect(options, node).await?;
        let slots = masters.representatives().into_iter();
        let name = format!("cursors:{}", options.sink);
        // If the prefix leads all keys to one slot, the first copy is enough.
        let others = slots.filter_map(|slot| key_in_slot(slot, &options.prefix, &name));
        let keys = [options.cursors_key()].into_iter().chain(others);
        let copies = keys.map(|key| async {
            let found = masters.call(&key, &read_cursors(&key)).await?;
            let cursors = parse_cursors(&key, found)?;
            Ok::<_, SinkError>(CursorCopy { key, cursors })
        });
        let copies = try_join_all(copies).await?;
        Ok(RedisCluster {
            options: options.clone(),
            masters,
            copies,
        })
    }

    /// The addresses of the masters.
    pub(super) fn servers(&self) -> Vec<RemoteServer> {
        self.masters.servers()
    }

    /// For each shard, the offset up to which all masters have the positions.
    pub(super) fn cursors(&self) -> Cursors {
        let mut copies = self.copies.iter().map(|copy| &copy.cursors);
        let mut lowest = copies.next().cloned().unwrap_or_default();
        for copy in copies {
            lowest.retain(|shard, _| copy.contains_key(shard));
            for (shard, next) in &mut lowest {
                *next = (*next).min(copy[shard]);
            }
        }
        lowest
    }

    /// Writes the positions, and then the cursors.
    pub(super) async fn write(
        &mut self,
        newest: &[NewestPosition<'_>],
        cursors: &Cursors,
        now_ms: i64,
    ) -> Result<(), SinkError> {
        let ttl = self.options.ttl;
        let rows: Vec<RedisRow<'_>> = newest.iter().map(|&of| RedisRow::new(of, ttl)).collect();
        let now = now_ms.to_string();
        let mut regions = RegionArguments::new();
        for row in &rows {
            let [lon, lat] = &row.place;
            let device = [&*row.device, &row.time, &row.offset, &row.ends, lon, lat];
            let region = regions.entry(row.region).or_default();
            region.extend(device.map(str::to_owned));
        }
        let written = rows.iter().map(|row| self.write_device(row, &now));
        let written = try_join(try_join_all(written), self.write_regions(&regions, &now));
        let (written, ()) = written.await?;

        let ends = expiry(now_ms, ttl);
        let mut left = RegionArguments::new();
        for device in &written {
            let regions = device.left.split('\0').chain([&*device.region]);
            for region in regions.filter(|region| !region.is_empty()) {
                let [time, offset] = &device.newest;
                let nowhere = String::new();
                let device = [&device.device, time, offset, &ends, &nowhere, &nowhere];
                let region = left.entry(region).or_default();
                region.extend(device.map(String::clone));
            }
        }
        self.write_regions(&left, &now).await?;
        let marked = written.iter().filter(|device| !device.left.is_empty());
        try_join_all(marked.map(|device| self.clear_left(device))).await?;
        self.move_cursors(cursors).await
    }

    /// Tries to write to each master, and leaves nothing there.
    pub(super) async fn try_writes(&self) -> Result<(), SinkError> {
        let prefix = &self.options.prefix;
        let slots = self.masters.representatives().into_iter();
        // If the prefix leads all keys to one slot, the sink writes only to its master.
        let others = slots.filter_map(|slot| key_in_slot(slot, prefix, trial::NAME));
        let keys = [format!("{prefix}{}", trial::NAME)]
            .into_iter()
            .chain(others);
        for key in keys {
            self.masters.call(&key, &trial::command(&key)).await?;
        }
        Ok(())
    }

    /// Writes the last message of a topic.
    pub(super) async fn write_message(
        &self,
        key: &str,
        arguments: &[Vec<u8>],
    ) -> Result<(), SinkError> {
        self.masters
            .run(&messages::SCRIPT, &[key], arguments)
            .await?;
        Ok(())
    }

    async fn write_device(&self, row: &RedisRow<'_>, now: &str) -> Result<Written, SinkError> {
        let head = [row.region, &row.time, &row.offset, &row.ends, now].map(str::as_bytes);
        let fields = row.fields.iter().map(|field| &**field);
        let arguments: Vec<&[u8]> = head.into_iter().chain(fields).collect();
        let key = self.options.device_key(&row.device);
        let script = &SCRIPTS.device;
        let reply = self.masters.run(script, &[&key], &arguments).await?;
        let texts = reply.into_texts().and_then(|texts| texts.try_into().ok());
        let [time, offset, left, region] =
            texts.ok_or_else(|| unexpected("the script of a device"))?;
        Ok(Written {
            device: row.device.to_string(),
            newest: [time, offset],
            left,
            region,
        })
    }

    async fn write_regions(
        &self,
        regions: &RegionArguments<'_>,
        now: &str,
    ) -> Result<(), SinkError> {
        let regions = regions.iter().map(|(region, devices)| async move {
            let map = self.options.positions_key(region);
            let beside = |name: &str| {
                let prefix = &self.options.prefix;
                let key = key_in_slot(slot(&map), prefix, &format!("{name}:{region}"));
                key.ok_or_else(|| {
                    SinkError::Blocked(format!(
                        "the prefix {prefix} has a brace without its counterpart, which a cluster cannot use: set another prefix"
                    ))
                })
            };
            let (versions, expiry) = (beside("versions")?, beside("expiry")?);
            let arguments = [&[now.to_owned()][..], devices].concat();
            let keys = [&*map, &versions, &expiry];
            let done = self.masters.run(&SCRIPTS.region, &keys, &arguments);
            done.await.map(drop)
        });
        try_join_all(regions).await.map(|_| ())
    }

    async fn clear_left(&self, device: &Written) -> Result<(), SinkError> {
        let key = self.options.device_key(&device.device);
        let left = [device.left.clone()];
        let done = self.masters.run(&SCRIPTS.left, &[&key], &left).await;
        done.map(drop)
    }

    async fn move_cursors(&mut self, cursors: &Cursors) -> Result<(), SinkError> {
        let masters = &self.masters;
        let moves = self.copies.iter_mut().map(|copy| async move {
            let mut arguments = Vec::new();
            for (shard, next) in cursors {
                let seen = copy.cursors.get(shard);
                if seen != Some(next) {
                    let seen = seen.map(u64::to_string).unwrap_or_default();
                    arguments.extend([shard.clone(), seen, next.to_string()]);
                }
            }
            if arguments.is_empty() {
                return Ok(());
            }
            check_moved(
                masters
                    .run(&SCRIPTS.cursors, &[&copy.key], &arguments)
                    .await?,
            )?;
            let next = cursors.iter().map(|(shard, next)| (shard.clone(), *next));
            copy.cursors.extend(next);
            Ok(())
        });
        try_join_all(moves).await.map(|_| ())
    }
}
