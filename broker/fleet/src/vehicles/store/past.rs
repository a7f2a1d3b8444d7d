//! Decides what a change of a vehicle does to its earlier descriptions. Pure code.
//!
//! `new description, its times ─► **past** ─► further records in the same log entry`.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_geo_engine::KeySelection;
use meridian_shard::log;
use meridian_shard::vehicles::{EarlierVehicles, Vehicle, Vehicles, change_earlier};

use crate::vehicles::fields::VehicleField;

/// Earlier descriptions of one device: almost a year of three shifts a day.
const OF_DEVICE_MAX: usize = 1_000;
/// Expired descriptions that one change deletes in addition to one for each of its vehicles.
const EXPIRED_MAX: usize = 10_000;
/// The end of the present description.
const NEVER_MS: i64 = i64::MAX;

/// The past times for which a description holds.
#[derive(Debug, Clone)]
pub struct PastCorrection {
    /// 0 for the whole past.
    pub(in crate::vehicles) since_ms: i64,
    /// With an end, the present description stays as it is.
    pub(in crate::vehicles) until_ms: Option<i64>,
    /// The other fields keep their earlier values.
    pub(in crate::vehicles) fields: Vec<VehicleField>,
}

/// The conditions that are the same for all vehicles of a change.
pub(super) struct PastPlan {
    pub(super) known: Vehicles,
    /// The regions of the changed devices that have sent a position, by key.
    pub(super) regions: HashMap<String, String>,
    pub(super) now_ms: i64,
    /// `None` if the change holds from now on.
    pub(super) correction: Option<PastCorrection>,
    /// Whether the devices may have more earlier descriptions than they have now.
    pub(super) has_room: bool,
    /// The history has no events before this time.
    pub(super) expired_ms: i64,
    /// The devices whose expired descriptions are deleted.
    pub(super) swept: KeySelection,
}

impl PastPlan {
    /// The changes of earlier descriptions that go with these new descriptions.
    pub(super) fn changes(&self, present: &[log::VehicleChange]) -> Vec<log::VehicleChange> {
        let expired = self
            .known
            .earlier_among(&self.swept)
            .flat_map(|(key, earlier)| {
                let ended = earlier.range(..self.expired_ms);
                ended.map(move |(until_ms, _)| change_earlier(key, *until_ms, None))
            });
        let mut changes = Vec::from_iter(expired.take(EXPIRED_MAX + present.len()));
        for log::VehicleChange { key, json } in present {
            let read = |json| serde_json::from_slice(json).expect("this node has written it");
            let before = self.known.earlier(key);
            let after = self.earlier_after(key, json.as_deref().map(read));
            let removed = before.keys().filter(|end| !after.contains_key(end));
            changes.extend(removed.map(|end| change_earlier(key, *end, None)));
            let set = after
                .iter()
                .filter(|(end, then)| before.get(end) != Some(then));
            changes.extend(set.map(|(end, then)| change_earlier(key, *end, Some(then))));
        }
        changes
    }

    fn earlier_after(&self, key: &str, new: Option<Vehicle>) -> EarlierVehicles {
        let (mut all, former) = (self.known.earlier(key).clone(), self.known.get(key));
        if all.is_empty() && former.is_none() && self.correction.is_none() {
            // The first description also names all that the device has done so far.
            return all;
        }
        let changes_present = self
            .correction
            .as_ref()
            .is_none_or(|past| past.until_ms.is_none());
        let stays_described = if changes_present {
            new.is_some()
        } else {
            former.is_some()
        };
        let region = self.regions.get(key);
        let count_max = match (self.has_room, stays_described || region.is_some()) {
            (true, _) => OF_DEVICE_MAX,
            (false, true) => all.len().max(1),
            // No other limit counts a device without a description and without a position.
            (false, false) => all.len(),
        };
        let former = Arc::unwrap_or_clone(former.cloned().unwrap_or_default());
        let former = Vehicle {
            icon: None,
            notes: None,
            region: region.cloned().or(former.region),
            ..former
        };
        all.insert(NEVER_MS, Arc::new(former));
        let mut new = new.unwrap_or_default();
        if let Some(correction) = &self.correction {
            correct(&mut all, correction, self.now_ms, &mut new);
        }
        if changes_present {
            divide(&mut all, self.now_ms);
            // The node of the last change may have had a faster clock.
            all.retain(|until_ms, _| *until_ms <= self.now_ms);
            all.insert(NEVER_MS, Arc::new(new));
        }
        let pairs = all.iter().zip(all.values().skip(1));
        let differing = pairs.filter(|((_, one), next)| one.in_alert() != next.in_alert());
        let earlier = differing.map(|((until_ms, one), _)| (*until_ms, Arc::clone(one)));
        shortened(earlier.collect(), count_max)
    }
}

/// Makes a description end at `at_ms`, and an equal one begin there.
fn divide(all: &mut EarlierVehicles, at_ms: i64) {
    if let Some((_, then)) = all.range(at_ms..).next().filter(|_| at_ms > 0) {
        all.insert(at_ms, Arc::clone(then));
    }
}

fn correct(all: &mut EarlierVehicles, past: &PastCorrection, now_ms: i64, right: &mut Vehicle) {
    let until_ms = past.until_ms.unwrap_or(now_ms);
    divide(all, past.since_ms);
    divide(all, until_ms);
    let later = all.range_mut(past.since_ms + 1..);
    for (_, then) in later.take_while(|(end_ms, _)| **end_ms <= until_ms) {
        let then = Arc::make_mut(then);
        then.region = then.region.take().or_else(|| right.region.clone());
        for field in &past.fields {
            if let Some((place, value)) = field.in_vehicle(then).zip(field.in_vehicle(right)) {
                place.clone_from(value);
            }
        }
    }
}

/// The times of dropped descriptions get no names, so that no later driver is blamed for them.
fn shortened(mut earlier: EarlierVehicles, count_max: usize) -> EarlierVehicles {
    while earlier.len() > count_max {
        earlier.pop_first();
        if let Some(mut oldest) = earlier.first_entry() {
            oldest.insert(Arc::default());
        }
    }
    earlier
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;
    use meridian_shard::vehicles::change;

    use super::*;

    /// A van whose driver has changed at the times 2, 4, 6 and so on. `-` removes the description.
    fn after_shifts(drivers: &str) -> PastPlan {
        let mut plan = PastPlan {
            known: Vehicles::default(),
            regions: HashMap::from([("van".to_owned(), "hel".to_owned())]),
            now_ms: 0,
            correction: None,
            has_room: true,
            expired_ms: 0,
            swept: KeySelection::ALL,
        };
        for driver in drivers.chars() {
            put(&mut plan, driver);
        }
        plan
    }

    /// Returns the drivers at the times 0 to 7.
    fn put(plan: &mut PastPlan, driver: char) -> String {
        let vehicle = (driver != '-').then(|| Vehicle {
            driver: Some(driver.into()),
            ..Vehicle::default()
        });
        let present = [change("van".to_owned(), vehicle.as_ref())];
        let mut changes = plan.changes(&present);
        if plan
            .correction
            .as_ref()
            .is_none_or(|past| past.until_ms.is_none())
        {
            changes.extend(present);
        }
        plan.known.apply(
            &log::ChangeVehicles { changes },
            &mut MemoryStore::default(),
        );
        plan.now_ms += 2;
        let driver_at = |ts_ms| plan.known.at("hel", "van", ts_ms)?.driver.clone();
        (0..8)
            .map(|ts_ms| driver_at(ts_ms).unwrap_or_else(|| "-".to_owned()))
            .collect()
    }

    #[test]
    fn each_time_keeps_its_driver_and_a_repetition_stores_nothing() {
        assert_eq!(put(&mut after_shifts("AB-"), 'C'), "AABB--CC");
        assert!(after_shifts("AAA").known.earlier("van").is_empty());
    }

    #[test]
    fn a_correction_changes_only_its_times_and_its_fields() {
        for (since_ms, until_ms, field, expected) in [
            (0, None, VehicleField::Driver, "XXXXXXXX"),
            (3, None, VehicleField::Driver, "AABXXXXX"),
            (1, Some(5), VehicleField::Driver, "AXXXXCCC"),
            (2, Some(4), VehicleField::Driver, "AAXXCCCC"),
            (0, None, VehicleField::Plate, "AABBCCXX"),
        ] {
            let mut plan = after_shifts("ABC");
            plan.correction = Some(PastCorrection {
                since_ms,
                until_ms,
                fields: vec![field],
            });
            assert_eq!(put(&mut plan, 'X'), expected);
        }
    }

    #[test]
    fn without_room_the_oldest_times_lose_their_names() {
        let mut plan = after_shifts("ABC");
        plan.has_room = false;
        assert_eq!(put(&mut plan, 'D'), "----CCDD");
    }

    #[test]
    fn after_a_removal_without_room_the_next_driver_does_not_get_the_past() {
        for (shifts, expected) in [("A", "----XXXX"), ("AB", "------XX")] {
            let mut plan = after_shifts(shifts);
            plan.has_room = false;
            put(&mut plan, '-');
            assert_eq!(put(&mut plan, 'X'), expected);
        }
    }

    #[test]
    fn without_room_a_device_that_has_sent_nothing_leaves_no_record() {
        let mut plan = after_shifts("A");
        (plan.has_room, plan.regions) = (false, HashMap::new());
        put(&mut plan, '-');
        assert_eq!(plan.known.earlier_count(), 0);
    }

    #[test]
    fn any_change_deletes_the_descriptions_that_are_older_than_the_history() {
        let mut plan = after_shifts("ABC");
        plan.expired_ms = 3;
        assert_eq!(plan.changes(&[]), [change_earlier("van", 2, None)]);
    }
}
