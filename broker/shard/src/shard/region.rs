//! Moves a region out of this shard, or into it.
//!
//! `seal ─► **export** ─► the region's own shard: **import** ─► drop`. Devices and retained
//! messages move. The newest known connections, the leaders' terms and the ids of published wills
//! are copied, so that the new shard rejects the same outdated and repeated commands as this one.
//! The ids of QoS 2 publications stay, because their clients release them here.
//!
//! If the region's own shard is removed, the same way leads back: `close ─► **export** ─► the
//! shards that have the topics then: **import**`. Only an empty shard closes, so only the facts
//! about connections, leaders and wills return.

use prost::Message as _;

use super::ShardState;
use super::fixes::delete_pages;
use crate::effect::{Contents, Effect, Reply};
use crate::offset::Offset;
use crate::store::Writes;
use crate::{keys, log};

impl ShardState {
    pub(super) fn seal_region(&mut self, seal: log::SealRegion) -> Reply {
        let region = seal.region.clone();
        if self.regions.seal(seal, self.events.next) {
            self.engine
                .set_aside_where(|device, of| self.regions.left_with(of, device) == Some(&region));
            self.retained
                .leave_where(|topic| self.regions.topic_left_with(topic) == Some(&region));
        }
        Reply::Done
    }

    /// Seals the region of this shard if the shard is empty. The check and the seal are one entry,
    /// so no acknowledged message can come between them.
    pub(super) fn close_region(&mut self, close: log::CloseRegion) -> Reply {
        if self.is_closed() {
            return Reply::Done;
        }
        let contents = self.contents();
        if !contents.is_empty() {
            return Reply::NotEmpty(Box::new(contents));
        }
        self.seal_region(log::SealRegion {
            region: self.shard.clone(),
            roots: close.roots,
            part: close.part,
        })
    }

    /// The data of this shard besides its event log.
    #[must_use]
    pub fn contents(&self) -> Contents {
        self.expect_replica();
        let devices = self.engine.device_count() + self.engine.leaving_devices().count();
        // The ids of published wills return with the region.
        let publications = self.names().filter(|once| once.packet_id != 0);
        let unfinished = publications.count() + self.leaving_wills().count();
        Contents {
            devices: devices as u64,
            sessions: self.sessions.iter().count() as u64,
            queued: self.sessions.kept().messages,
            retained: self.retained.len() as u64,
            unfinished: unfinished as u64,
        }
    }

    pub(super) fn import_region(
        &mut self,
        import: log::ImportRegion,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if !self.regions.import(&import, &mut self.next_epoch) {
            return Reply::Duplicate;
        }
        for record in &import.records {
            self.import_record(record, writes);
        }
        if import.returns && import.complete {
            self.drop_region(&import.source, writes);
            self.regions.take_back(&import.source);
            let shard = import.source;
            effects.push(Effect::TookBack { shard });
        }
        Reply::Done
    }

    fn import_record(&mut self, record: &log::StateRecord, writes: &mut dyn Writes) {
        let (key, value) = (&record.key[..], &record.value[..]);
        if let Some(device) = keys::name(keys::DEVICE, key) {
            // No replica can read a state that this version cannot read. The device is then
            // unknown.
            let _unknown = self.engine.restore_device(device, value);
            let region = self.engine.region_of(device);
            if region.is_some_and(|region| self.regions.is_sealed(region, device)) {
                self.engine.set_aside(device);
            }
            writes.put(key, value);
            if self.with_track(device, writes, |_| ()).is_some() {
                self.save_device(device, writes);
            }
        } else if let Some(topic) = keys::name(keys::RETAINED, key) {
            if let Ok(mut retained) = log::Retained::decode(value) {
                // Older than every event of this shard.
                retained.next_offset = 0;
                let has_left = self.regions.is_topic_sealed(topic);
                self.retained.take_over(topic, retained, has_left, writes);
            }
        } else if keys::name(keys::CONNECTION, key).is_some() {
            if let Ok(connection) = log::Connection::decode(value) {
                // Records the connection as the client's newest one.
                self.connections.is_outdated(&connection, writes);
            }
        } else if let Some(shard) = keys::name(keys::LEAD, key) {
            if let Ok(term) = value.try_into() {
                let (shard, term) = (shard.to_owned(), u64::from_be_bytes(term));
                self.leader_terms
                    .is_outdated(&log::Lead { shard, term }, writes);
            }
        } else if let Some((client_id, epoch, packet_id)) = keys::split_once(key) {
            let once = log::Once {
                client_id: client_id.to_owned(),
                epoch,
                packet_id,
            };
            self.exactly_once_ids.claim(&once, writes);
        }
    }

    pub(crate) fn drop_region(&mut self, region: &str, writes: &mut dyn Writes) {
        for device in self.devices_of(region) {
            self.drop_device(&device, writes);
        }
        self.retained.remove_where(
            |topic| self.regions.topic_left_with(topic) == Some(region),
            writes,
        );
    }

    /// Deletes the devices and retained messages of the region: those with the keys, or else all.
    pub(super) fn drop_records(
        &mut self,
        drop: &log::DropRegion,
        writes: &mut dyn Writes,
    ) -> Reply {
        let region = drop.region.as_str();
        if drop.keys.is_empty() {
            self.drop_region(region, writes);
        }
        for key in &drop.keys {
            if let Some(device) = keys::name(keys::DEVICE, key) {
                let of = self.engine.region_of_message(device);
                if of.and_then(|of| self.regions.left_with(of, device)) == Some(region) {
                    self.drop_device(device, writes);
                }
            } else if let Some(topic) = keys::name(keys::RETAINED, key)
                && self.regions.topic_left_with(topic) == Some(region)
            {
                self.retained.remove_left(topic, writes);
            }
        }
        Reply::Done
    }

    fn drop_device(&mut self, device: &str, writes: &mut dyn Writes) {
        delete_pages(device, self.engine.page_slots(device), writes);
        self.engine.remove_device(device);
        self.work.forget(device);
        writes.delete(&keys::named(keys::DEVICE, device));
    }

    /// The devices that left with `region`, sorted.
    fn devices_of(&self, region: &str) -> Vec<String> {
        let devices = self.engine.devices();
        let of_it =
            devices.filter(|(device, of)| self.regions.left_with(of, device) == Some(region));
        let mut devices: Vec<String> = of_it.map(|(device, _)| device.to_owned()).collect();
        devices.sort_unstable();
        devices
    }

    /// The state of a region that was sealed here, from the first key after `after`: records of up
    /// to `bytes_max`, but at least one. `complete` is set if no more follow.
    #[must_use]
    pub fn export(&self, region: &str, after: &[u8], bytes_max: usize) -> log::ImportRegion {
        self.expect_replica();
        let mut part = log::ImportRegion {
            source: self.shard.clone(),
            after: after.to_vec().into(),
            epochs_above: self.next_epoch,
            ..Default::default()
        };
        if self.regions.seal_of(region).is_none() {
            return part;
        }
        let is_next = |key: &[u8]| *key > *after;
        // A part begins at its first record, so that its work does not grow with the region.
        let connections = name_before(keys::CONNECTION, after).into_iter();
        let connections = connections.flat_map(|before| self.connections.after(before));
        let connections = connections.map(|connection| {
            let key = keys::named(keys::CONNECTION, &connection.client_id);
            (key, connection.encode_to_vec())
        });
        let devices = name_before(keys::DEVICE, after).into_iter();
        let devices = devices.flat_map(|before| self.engine.devices_after(before));
        let devices = devices.filter(|(key, of)| self.regions.left_with(of, key) == Some(region));
        let devices = devices.filter_map(|(device, _)| {
            let state = self.engine.device_state(device)?;
            Some((keys::named(keys::DEVICE, device), state))
        });
        let leads = self.leader_terms.iter().filter_map(|(shard, term)| {
            let key = keys::named(keys::LEAD, shard);
            is_next(&key).then(|| (key, term.to_be_bytes().to_vec()))
        });
        let wills = self.names().filter(|once| once.packet_id == 0);
        let wills = wills.filter_map(|once| {
            let key = keys::once(&once.client_id, once.epoch, once.packet_id);
            is_next(&key).then(|| (key, Vec::new()))
        });
        // The topics are kept by their levels, which is another order than that of the keys.
        let retained = name_before(keys::RETAINED, after).into_iter();
        let retained = retained.flat_map(|before| {
            self.retained.sorted_topics(move |topic| {
                topic > before && self.regions.topic_left_with(topic) == Some(region)
            })
        });
        let retained = retained.filter_map(|topic| {
            Some((
                keys::named(keys::RETAINED, topic),
                self.retained.row(topic)?,
            ))
        });
        // In the order of the keys.
        let mut left = bytes_max;
        let records = connections.chain(devices).chain(leads).chain(wills);
        for (key, value) in records.chain(retained) {
            let bytes = key.len() + value.len();
            if !part.records.is_empty() && bytes > left {
                return part;
            }
            left = left.saturating_sub(bytes);
            part.records.push(log::StateRecord {
                key: key.into(),
                value: value.into(),
            });
        }
        part.complete = true;
        part
    }

    /// Whether this shard accepts nothing more for a device in a region, because another shard has
    /// taken over or is about to.
    #[must_use]
    pub fn is_sealed(&self, region: &str, device: &str) -> bool {
        self.regions.is_sealed(region, device)
    }

    /// Like [`ShardState::is_sealed`], for a topic.
    #[must_use]
    pub fn is_topic_sealed(&self, topic: &str) -> bool {
        self.regions.is_topic_sealed(topic)
    }

    /// Whether the log may have returned commands that this shard no longer accepts.
    #[must_use]
    pub fn may_have_returned_commands(&self) -> bool {
        self.expect_replica();
        self.has_sealed() || self.engine.has_moved_devices()
    }

    /// Whether any region was sealed here.
    #[must_use]
    pub fn has_sealed(&self) -> bool {
        self.regions.has_sealed()
    }

    /// Offset at which the events of a region that was sealed here end.
    #[must_use]
    pub fn sealed_at(&self, region: &str) -> Option<Offset> {
        let seal = self.regions.seal_of(region);
        seal.map(|seal| Offset(seal.offset))
    }

    /// The most recent seal, with its region and the offset at which the region's events end.
    #[must_use]
    pub fn last_seal(&self) -> Option<&log::Seal> {
        self.regions.last_seal()
    }

    /// Progress of the import from the shard `source`.
    #[must_use]
    pub fn imported(&self, source: &str) -> log::Imported {
        self.regions.imported(source)
    }

    /// Whether the shard of a region that was added later has imported all state of the region.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.regions.is_open()
    }

    /// Whether this shard accepts nothing more for its own region, because it is being removed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed_at().is_some()
    }

    /// Offset at which the events of this shard end, if it is being removed.
    #[must_use]
    pub fn closed_at(&self) -> Option<Offset> {
        self.sealed_at(&self.shard)
    }

    /// The removed shards whose topics belong to this shard again.
    #[must_use]
    pub fn taken_back(&self) -> &[String] {
        self.regions.taken_back()
    }
}

/// The name that the records of `kind` after the key `after` follow: empty if all are after it, and
/// `None` if none is.
fn name_before<'a>(kind: &[u8], after: &'a [u8]) -> Option<&'a str> {
    keys::name(kind, after).or((after < kind).then_some(""))
}
