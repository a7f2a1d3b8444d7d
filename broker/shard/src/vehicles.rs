//! Vehicles as people know them: the name, the plate, the group and the driver of each device.
//!
//! `HTTP ─► meta log ─► **vehicles** ─► answers, alerts, fences of groups`. Each vehicle is a
//! record of its own in the store, and one entry changes any number of them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use meridian_proto::v1;
use serde::{Deserialize, Serialize};

use crate::store::{Reads, Writes};
use crate::{DeviceKeys, keys, log};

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
        json: json.map(Into::into),
    }
}

/// All vehicles, by the keys of their devices. A clone is cheap, and does not follow changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Vehicles {
    by_key: Arc<BTreeMap<Arc<str>, Arc<Vehicle>>>,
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
        let by_key = Arc::make_mut(&mut self.by_key);
        match json.and_then(|json| serde_json::from_slice::<Vehicle>(json).ok()) {
            Some(vehicle) => by_key.insert(key.into(), Arc::new(vehicle)),
            None => by_key.remove(key),
        };
    }

    /// The vehicle of a device, as a position or an alert names the device.
    #[must_use]
    pub fn of(&self, region: &str, device: &str) -> Option<Arc<Vehicle>> {
        if self.by_key.is_empty() {
            return None;
        }
        // The keys of a cluster have one of the two forms.
        let in_form = |by_region| {
            let by_tenant = self.by_tenant;
            self.get(
                &DeviceKeys {
                    by_region,
                    by_tenant,
                }
                .key(region, device),
            )
        };
        let found = in_form(false).or_else(|| in_form(true));
        found.cloned()
    }

    /// The vehicle of the device with this key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Arc<Vehicle>> {
        self.by_key.get(key)
    }

    /// The vehicles behind the key `after`, by key. An empty key comes before all.
    pub fn after(&self, after: &str) -> impl Iterator<Item = (&str, &Vehicle)> + use<'_> {
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let vehicles = self.by_key.range::<str, _>(behind);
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
    fn one_entry_changes_many_vehicles_and_a_restart_finds_the_same() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let first = vec![
            change("bus-1".to_owned(), Some(&named("One"))),
            change("hel/bus-2".to_owned(), Some(&named("Two"))),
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
        let is_deleted = |value: &Vec<u8>| !value.windows(5).any(|part| part == b"Three");
        assert!(store.state.values().all(is_deleted));
    }
}
