//! Vehicles as people know them: the name, the plate, the group and the driver of each device.
//!
//! `HTTP ─► meta log ─► **vehicles** ─► answers, alerts, fences of groups`. Each vehicle is a
//! record of its own in the store, and one entry changes any number of them.
//!
//! An earlier description is a further record, with the key `KEY#END`. Its JSON is in an array, so
//! release 0.3 stores the same bytes, and does not take them for a vehicle.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use meridian_geo_engine::KeySelection;
use meridian_proto::v1;
use serde::{Deserialize, Serialize};

use crate::shared_map::SharedMap;
use crate::store::{Reads, Writes};
use crate::{DeviceKeys, keys, log};

/// Stands before the time in the key of an earlier description. No level of a topic can have it.
const END_MARK: char = '#';

/// The earlier descriptions of a device, by their ends in epoch milliseconds. Each one begins at
/// the end of the one before it, and the first one has no beginning.
pub type EarlierVehicles = BTreeMap<i64, Arc<Vehicle>>;

/// The description of the vehicle that carries a device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vehicle {
    /// The name that people use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The number plate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plate: Option<String>,
    /// Its only group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The name of the driver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub driver: Option<String>,
    /// The name of its picture in the dashboard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub icon: Option<String>,
    /// Free text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// Decides which users see the vehicle until its device has sent a position.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

impl Vehicle {
    /// The part of the description that alerts have; `None` if that part is empty.
    #[must_use]
    pub fn in_alert(&self) -> Option<v1::VehicleRef> {
        let part = v1::VehicleRef {
            name: self.name.clone(),
            plate: self.plate.clone(),
            group: self.group.clone(),
            driver: self.driver.clone(),
        };
        (part != v1::VehicleRef::default()).then_some(part)
    }
}

/// The change that sets the vehicle of the device with this key, or deletes it.
///
/// # Panics
/// Never: a vehicle has only texts.
#[must_use]
pub fn change(key: String, vehicle: Option<&Vehicle>) -> log::VehicleChange {
    let json = vehicle.map(|vehicle| serde_json::to_vec(vehicle).expect("texts are JSON"));
    log::VehicleChange {
        key,
        json: json.map(|json| json.into_boxed_slice().into()),
    }
}

/// The change that sets the description that ended at `until_ms`, or deletes it.
///
/// # Panics
/// Never: a vehicle has only texts.
#[must_use]
pub fn change_earlier(key: &str, until_ms: i64, vehicle: Option<&Vehicle>) -> log::VehicleChange {
    let json = vehicle.map(|vehicle| serde_json::to_vec(&[vehicle]).expect("texts are JSON"));
    log::VehicleChange {
        key: format!("{key}{END_MARK}{until_ms}"),
        json: json.map(|json| json.into_boxed_slice().into()),
    }
}

/// All vehicles, by the keys of their devices. A clone is cheap, and does not follow changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Vehicles {
    by_key: SharedMap<Arc<Vehicle>>,
    earlier: SharedMap<Arc<EarlierVehicles>>,
    earlier_count: usize,
    revision: u64,
    /// See `Settings.devices_by_tenant`.
    pub(crate) by_tenant: bool,
}

impl Vehicles {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut vehicles = Vehicles::default();
        store.scan(keys::VEHICLE, &mut |key, json| {
            if let Some(key) = keys::name(keys::VEHICLE, key) {
                vehicles.set(key, Some(json));
            }
        });
        store.scan(keys::VEHICLES_REVISION, &mut |_, value| {
            vehicles.revision = value.try_into().map_or(0, u64::from_be_bytes);
        });
        vehicles
    }

    /// Makes a change in memory and in the store.
    pub fn apply(&mut self, changes: &log::ChangeVehicles, writes: &mut dyn Writes) {
        for change in &changes.changes {
            self.set(&change.key, change.json.as_deref());
            let key = keys::named(keys::VEHICLE, &change.key);
            match &change.json {
                Some(json) => writes.put(&key, json),
                None => writes.delete(&key),
            }
        }
        self.revision += 1;
        writes.put(keys::VEHICLES_REVISION, &self.revision.to_be_bytes());
    }

    /// A record that this release cannot read counts as missing, before and after a restart.
    fn set(&mut self, key: &str, json: Option<&[u8]>) {
        if let Some((key, end)) = key.rsplit_once(END_MARK)
            && let Ok(until_ms) = end.parse()
        {
            return self.set_earlier(key, until_ms, json);
        }
        match json.and_then(|json| serde_json::from_slice::<Vehicle>(json).ok()) {
            Some(vehicle) => self.by_key.insert(key, Arc::new(vehicle)),
            None => _ = self.by_key.remove(key),
        }
    }

    fn set_earlier(&mut self, key: &str, until_ms: i64, json: Option<&[u8]>) {
        let mut shared = self.earlier.remove(key).unwrap_or_default();
        let earlier = Arc::make_mut(&mut shared);
        self.earlier_count -= earlier.len();
        match json.and_then(|json| serde_json::from_slice::<[Vehicle; 1]>(json).ok()) {
            Some([vehicle]) => earlier.insert(until_ms, Arc::new(vehicle)),
            None => earlier.remove(&until_ms),
        };
        self.earlier_count += earlier.len();
        if !earlier.is_empty() {
            self.earlier.insert(key, shared);
        }
    }

    /// The present vehicle of a device, as a position or an alert names the device.
    #[must_use]
    pub fn of(&self, region: &str, device: &str) -> Option<Arc<Vehicle>> {
        self.at(region, device, i64::MAX)
    }

    /// The vehicle of a device at a time.
    #[must_use]
    pub fn at(&self, region: &str, device: &str, ts_ms: i64) -> Option<Arc<Vehicle>> {
        if self.by_key.is_empty() && self.earlier.is_empty() {
            return None;
        }
        // The keys of a cluster have one of the two forms.
        let in_form = |by_region| {
            let keys = DeviceKeys {
                by_region,
                by_tenant: self.by_tenant,
            };
            let key = keys.key(region, device);
            let mut later = self
                .earlier(&key)
                .range((Bound::Excluded(ts_ms), Bound::Unbounded));
            later
                .next()
                .map(|(_, then)| then)
                .or_else(|| self.get(&key))
        };
        let found = in_form(false).or_else(|| in_form(true));
        found.cloned()
    }

    /// The earlier descriptions of the device with this key.
    #[must_use]
    pub fn earlier(&self, key: &str) -> &EarlierVehicles {
        static NONE: EarlierVehicles = BTreeMap::new();
        self.earlier.get(key).map_or(&NONE, |earlier| &**earlier)
    }

    /// The earlier descriptions of all devices, by key.
    pub fn all_earlier(&self) -> impl Iterator<Item = (&str, &EarlierVehicles)> {
        self.earlier
            .iter()
            .map(|(key, earlier)| (&**key, &**earlier))
    }

    /// Like [`Vehicles::all_earlier`], among the selected keys.
    pub fn earlier_among(
        &self,
        keys: &KeySelection,
    ) -> impl Iterator<Item = (&str, &EarlierVehicles)> {
        let found = keys.walk("", |from| self.earlier.since(from));
        found.map(|(key, earlier)| (&**key, &**earlier))
    }

    /// Number of the earlier descriptions of all devices.
    #[must_use]
    pub fn earlier_count(&self) -> usize {
        self.earlier_count
    }

    /// The vehicle of the device with this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Arc<Vehicle>> {
        self.by_key.get(key)
    }

    /// The vehicles behind the key `after`, by key. An empty key comes before all.
    pub fn after(&self, after: &str) -> impl Iterator<Item = (&str, &Vehicle)> + use<'_> {
        let vehicles = self.by_key.since(Bound::Excluded(after));
        vehicles.map(|(key, vehicle)| (&**key, &**vehicle))
    }

    /// Like [`Vehicles::after`], among the selected keys.
    pub fn among(
        &self,
        keys: &KeySelection,
        after: &str,
    ) -> impl Iterator<Item = (&str, &Vehicle)> {
        let vehicles = keys.walk(after, |from| self.by_key.since(from));
        vehicles.map(|(key, vehicle)| (&**key, &**vehicle))
    }

    /// Number of vehicles.
    #[must_use]
    pub fn count(&self) -> usize {
        self.by_key.len()
    }

    /// Number of the changes so far.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FenceCatalog, MemoryStore, MetaState};

    fn named(name: &str) -> Vehicle {
        Vehicle {
            name: Some(name.to_owned()),
            ..Vehicle::default()
        }
    }

    #[test]
    fn release_0_3_cannot_take_an_earlier_description_for_a_vehicle() {
        for vehicle in [named("Old"), Vehicle::default()] {
            let json = change_earlier("bus-1", 50, Some(&vehicle)).json.unwrap();
            assert!(serde_json::from_slice::<Vehicle>(&json).is_err());
        }
    }

    #[test]
    fn one_entry_changes_many_vehicles_and_a_restart_finds_the_same() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let first = vec![
            change("bus-1".to_owned(), Some(&named("One"))),
            change("hel/bus-2".to_owned(), Some(&named("Two"))),
            change_earlier("bus-1", 50, Some(&named("Old"))),
            change("bus-3".to_owned(), Some(&named("Three"))),
        ];
        for changes in [first, vec![change("bus-3".to_owned(), None)]] {
            let entry = log::MetaEntry {
                change_vehicles: Some(log::ChangeVehicles { changes }),
                ..Default::default()
            };
            meta.apply(&entry, &mut store);
        }
        let restarted = MetaState::restore(&store, FenceCatalog::default());
        let vehicles = restarted.vehicles();
        assert_eq!(vehicles, meta.vehicles());
        assert_eq!((vehicles.count(), vehicles.revision()), (2, 2));
        let name = |region, device| vehicles.of(region, device)?.name.clone();
        assert_eq!(name("tku", "bus-1").as_deref(), Some("One"));
        assert_eq!(name("hel", "bus-2").as_deref(), Some("Two"));
        assert_eq!([name("tku", "bus-2"), name("hel", "bus-3")], [None, None]);
        let names = [49, 50].map(|ts_ms| vehicles.at("tku", "bus-1", ts_ms).unwrap());
        assert_eq!(names, ["Old", "One"].map(named).map(Arc::new));
        let is_deleted = |value: &Vec<u8>| !value.windows(5).any(|part| part == b"Three");
        assert!(store.state.values().all(is_deleted));
    }
}
