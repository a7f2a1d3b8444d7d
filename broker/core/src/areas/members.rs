//! Calculates which devices entered an area, moved in it, or left it, since the last
//! report to the client.
//!
//! `events ─► **members** ─► changes for one client`. Pure code. An event only marks a device. Its
//! position is looked up when the client takes the change, so a slow client gets the newest one,
//! and the set needs no memory for positions. Events that are repeated or late do no harm.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;

/// Devices that one call of [`Members::take`] looks up. After a change of the area, most of a
/// hundred thousand may be as before, and other clients would wait.
const LOOKED_UP_MAX: usize = 1000;

/// A change of a device, from the point of view of one client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AreaChange {
    /// The device was in the area when the subscription began.
    Present,
    /// It entered the area.
    Entered,
    /// It has a new position in the area.
    Moved,
    /// It is no longer in the area.
    Left,
    /// Another member of the client's group has it from now on.
    Reassigned,
}

impl AreaChange {
    /// The value of `change` in messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            AreaChange::Present => "present",
            AreaChange::Entered => "entered",
            AreaChange::Moved => "moved",
            AreaChange::Left => "left",
            AreaChange::Reassigned => "reassigned",
        }
    }
}

/// Where a device is now.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Location<P> {
    /// In the area, since `ts_ms` at this position.
    Inside { ts_ms: i64, position: P },
    /// In the area, but another member of the client's group has the device.
    Reassigned(P),
    /// Elsewhere; `None` if its position is unknown.
    Outside(Option<P>),
    /// Another node must be asked first.
    NotFetched,
}

/// The devices that were reported to one client as inside the area, and those that may have
/// changed since.
#[derive(Debug)]
pub(super) struct Members<K> {
    /// Each with the time of the position that the client has.
    reported: HashMap<K, i64>,
    /// Devices that may have changed, in the order of their first change.
    changed: VecDeque<K>,
    /// Further such devices, which wait for their positions from another node.
    parked: VecDeque<K>,
    /// All these devices. The value is true for one that was found when the subscription began.
    waiting: HashMap<K, bool>,
    /// Whether the devices that are found may have been reported to another client, because the
    /// client shares the area with a group.
    is_shared: bool,
}

impl<K> Default for Members<K> {
    fn default() -> Self {
        Members {
            reported: HashMap::new(),
            changed: VecDeque::new(),
            parked: VecDeque::new(),
            waiting: HashMap::new(),
            is_shared: false,
        }
    }
}

impl<K> Members<K> {
    /// The devices of a client that shares the area with a group.
    pub(super) fn in_group() -> Self {
        Members {
            is_shared: true,
            ..Self::default()
        }
    }
}

impl<K: Clone + Eq + Hash> Members<K> {
    /// A device was found in the area when the subscription began, or when the client took it over
    /// from another member of its group.
    pub(super) fn found(&mut self, device: &K) {
        self.mark(device, true);
    }

    /// The client already has the position of a device, which is in the area.
    pub(super) fn assume(&mut self, device: K, ts_ms: i64) {
        self.reported.insert(device, ts_ms);
    }

    /// A device has reported a position, in the area or elsewhere, or its position was deleted.
    pub(super) fn observe(&mut self, device: &K, is_inside: bool) {
        if is_inside || self.reported.contains_key(device) {
            self.mark(device, false);
        }
    }

    /// Checks all devices again that were reported to the client.
    pub(super) fn review(&mut self) {
        let reported: Vec<K> = self.reported.keys().cloned().collect();
        reported.iter().for_each(|device| self.mark(device, false));
    }

    fn mark(&mut self, device: &K, is_first: bool) {
        if !self.waiting.contains_key(device) {
            self.waiting.insert(device.clone(), is_first);
            self.changed.push_back(device.clone());
        }
    }

    /// Takes the next change to report to the client. `locate` returns where a device is now.
    /// `None` means that there is no change among the next [`LOOKED_UP_MAX`] devices: there may be
    /// more until [`Members::is_settled`].
    pub(super) fn take<P>(
        &mut self,
        mut locate: impl FnMut(&K) -> Location<P>,
    ) -> Option<(K, AreaChange, Option<P>)> {
        for _ in 0..LOOKED_UP_MAX {
            let device = self.changed.pop_front()?;
            let is_first = self.waiting.remove(&device).unwrap_or(false);
            let reported_ms = self.reported.get(&device).copied();
            match locate(&device) {
                Location::Inside { ts_ms, position } if reported_ms != Some(ts_ms) => {
                    self.reported.insert(device.clone(), ts_ms);
                    let change = match reported_ms {
                        Some(_) => AreaChange::Moved,
                        None if is_first => AreaChange::Present,
                        None => AreaChange::Entered,
                    };
                    return Some((device, change, Some(position)));
                }
                // The former member may no longer have a device that was just taken over.
                Location::Outside(position)
                    if reported_ms.is_some() || is_first && self.is_shared =>
                {
                    self.reported.remove(&device);
                    return Some((device, AreaChange::Left, position));
                }
                Location::Reassigned(position) if reported_ms.is_some() => {
                    self.reported.remove(&device);
                    return Some((device, AreaChange::Reassigned, Some(position)));
                }
                Location::NotFetched => {
                    self.waiting.insert(device.clone(), is_first);
                    self.parked.push_back(device);
                }
                // The client knows the position, or the device was never reported to it.
                Location::Inside { .. } | Location::Outside(_) | Location::Reassigned(_) => {}
            }
        }
        None
    }

    /// The devices that wait for their positions, in the order of [`Members::unpark`].
    pub(super) fn parked(&self) -> impl Iterator<Item = &K> {
        self.parked.iter()
    }

    /// Goes on with the first devices that wait, as far as their positions are `fetched`. The
    /// others wait behind the rest.
    pub(super) fn unpark(&mut self, fetched: &[bool]) {
        for is_fetched in fetched {
            let first = self.parked.pop_front();
            match is_fetched {
                true => self.changed.extend(first),
                false => self.parked.extend(first),
            }
        }
    }

    /// Whether all changes were reported to the client, except those of parked devices.
    pub(super) fn is_settled(&self) -> bool {
        self.changed.is_empty()
    }

    /// The number of devices that cost memory. During a review, the reported ones are
    /// waiting, too, and count once.
    pub(super) fn remembered(&self) -> usize {
        self.reported.len().max(self.waiting.len())
    }

    /// The devices that were reported to the client as inside the area.
    pub(super) fn reported(&self) -> impl Iterator<Item = &K> {
        self.reported.keys()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_geo_engine::{Area, Coordinate, UNITS_PER_DEGREE};

    use super::*;

    /// Degrees that one turn around the earth has, in units of a coordinate.
    const TURN: i64 = 360 * UNITS_PER_DEGREE as i64;

    /// A generator of the kind xorshift64*, so that each run is the same.
    struct Random(u64);

    impl Random {
        fn below(&mut self, limit: u64) -> u64 {
            self.0 ^= self.0 >> 12;
            self.0 ^= self.0 << 25;
            self.0 ^= self.0 >> 27;
            (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % limit
        }

        /// A whole number of degrees between two others, inclusive.
        fn degrees(&mut self, from: i32, to: i32) -> i32 {
            from + i32::try_from(self.below(u64::from(from.abs_diff(to)) + 1)).expect("small")
        }

        fn place(&mut self) -> Coordinate {
            let (lat, lon) = (self.degrees(-4, 4), self.degrees(172, 188));
            let lon = if lon > 180 { lon - 360 } else { lon };
            Coordinate::from_degrees(f64::from(lat), f64::from(lon)).expect("a place")
        }

        /// A box near the antimeridian, which most of them cross: west, south, east and north.
        fn sides(&mut self) -> [f64; 4] {
            let (west, south) = (self.degrees(172, 184), self.degrees(-4, 2));
            let (east, north) = (west + self.degrees(1, 6), south + self.degrees(0, 4));
            let turned = |lon: i32| if lon > 180 { lon - 360 } else { lon };
            [turned(west), south, turned(east), north].map(f64::from)
        }
    }

    /// Whether a box has a place, calculated by the way to the east from its western side.
    fn is_inside([west, south, east, north]: [f64; 4], at: Coordinate) -> bool {
        let units = |degrees: f64| degrees as i64 * i64::from(UNITS_PER_DEGREE);
        let way = |lon: i64| (lon - units(west)).rem_euclid(TURN);
        (units(south)..=units(north)).contains(&i64::from(at.lat_e7()))
            && way(i64::from(at.lon_e7())) <= way(units(east))
    }

    /// The devices of a client that follows the changes.
    #[derive(Default)]
    struct Client(BTreeMap<u64, Coordinate>);

    impl Client {
        fn receive(&mut self, device: u64, change: AreaChange, at: Option<Coordinate>) {
            let known = match change {
                AreaChange::Left => self.0.remove(&device),
                _ => self.0.insert(device, at.expect("a position")),
            };
            let was_known = matches!(change, AreaChange::Moved | AreaChange::Left);
            assert_eq!(known.is_some(), was_known, "{device}: {change:?}");
        }
    }

    type World = BTreeMap<u64, (i64, Coordinate)>;

    fn locate(world: &World, sides: [f64; 4], device: u64) -> Location<Coordinate> {
        match world.get(&device) {
            Some((ts_ms, at)) if Area::Box(sides).contains("r", "d", *at) => Location::Inside {
                ts_ms: *ts_ms,
                position: *at,
            },
            found => Location::Outside(found.map(|(_, at)| *at)),
        }
    }

    /// Tracks, viewports that change, lost and repeated positions, events that come late and twice,
    /// and a client that takes some changes at a time. The seed is fixed.
    #[test]
    fn the_client_has_exactly_the_devices_that_an_independent_calculation_finds() {
        let mut random = Random(20_261_221);
        let mut changes = 0;
        for _ in 0..200 {
            let mut world = World::new();
            let mut sides = random.sides();
            let (mut members, mut client) = (Members::default(), Client::default());
            let mut events: VecDeque<(u64, bool)> = VecDeque::new();
            for ts_ms in 0..300 {
                let device = random.below(12);
                match random.below(20) {
                    0 => _ = world.remove(&device),
                    // The device repeats its last position.
                    1 => {}
                    _ => _ = world.insert(device, (ts_ms, random.place())),
                }
                let at = world.get(&device).map(|(_, at)| *at);
                let is_in = at.is_some_and(|at| Area::Box(sides).contains("r", "d", at));
                (0..=random.below(2)).for_each(|_| events.push_back((device, is_in)));
                if random.below(100) == 0 {
                    sides = random.sides();
                    members.review();
                    let found = |device: &&u64| {
                        matches!(locate(&world, sides, **device), Location::Inside { .. })
                    };
                    world
                        .keys()
                        .filter(found)
                        .for_each(|device| members.found(device));
                }
                let is_checked = random.below(10) == 0;
                let handled = if is_checked {
                    events.len()
                } else {
                    events.len() / 2
                };
                for (device, is_in) in events.drain(..handled) {
                    members.observe(&device, is_in);
                }
                let taken = if is_checked {
                    u64::MAX
                } else {
                    random.below(3)
                };
                for _ in 0..taken {
                    let next = members.take(|device| locate(&world, sides, *device));
                    let Some((device, change, at)) = next else {
                        break;
                    };
                    client.receive(device, change, at);
                    changes += 1;
                }
                if is_checked {
                    let inside = world.iter().filter(|(_, (_, at))| is_inside(sides, *at));
                    let expected: BTreeMap<_, _> = inside.map(|(id, (_, at))| (*id, *at)).collect();
                    assert_eq!(client.0, expected, "{sides:?}");
                    assert!(members.is_settled() && members.reported().count() == expected.len());
                }
            }
        }
        assert!(changes > 2_000, "only {changes} changes");
    }

    #[test]
    fn a_client_is_told_only_the_newest_position_and_nothing_of_a_visit_that_it_missed() {
        let mut members = Members::default();
        let inside = |ts_ms| Location::Inside {
            ts_ms,
            position: ts_ms,
        };
        members.found(&"parked");
        members.observe(&"bus", true);
        members.observe(&"bus", true);
        members.observe(&"far", false);
        let parked = members.take(|_| inside(1));
        assert_eq!(parked, Some(("parked", AreaChange::Present, Some(1))));
        assert_eq!(
            members.take(|_| inside(2)),
            Some(("bus", AreaChange::Entered, Some(2)))
        );
        assert_eq!(members.take(|_| inside(2)), None);
        members.observe(&"bus", false);
        members.observe(&"van", true);
        let gone = |_: &&str| Location::<i64>::Outside(None);
        assert_eq!(members.take(gone), Some(("bus", AreaChange::Left, None)));
        assert_eq!(members.take(gone), None, "the client never knew the van");
    }

    #[test]
    fn a_device_that_leaves_while_its_member_changes_is_reported_by_the_new_member() {
        let (mut former, mut new) = (Members::in_group(), Members::in_group());
        former.found(&"bus");
        let inside = |_: &&str| Location::Inside {
            ts_ms: 1,
            position: 1,
        };
        let present = Some(("bus", AreaChange::Present, Some(1)));
        assert_eq!(former.take(inside), present);
        former.review();
        let reassigned = Some(("bus", AreaChange::Reassigned, Some(1)));
        assert_eq!(former.take(|_| Location::Reassigned(1)), reassigned);
        new.found(&"bus");
        let left = Some(("bus", AreaChange::Left, Some(2)));
        assert_eq!(new.take(|_| Location::Outside(Some(2))), left);
        // Neither has the device any more.
        for members in [&mut former, &mut new] {
            members.observe(&"bus", false);
            assert!(members.is_settled() && members.reported().next().is_none());
        }
    }

    #[test]
    fn a_device_waits_for_its_position_from_another_node_while_the_others_go_on() {
        let mut members = Members::default();
        members.found(&"far");
        members.found(&"near");
        let inside = Location::Inside {
            ts_ms: 1,
            position: 1,
        };
        let taken = members.take(|device| match *device {
            "far" => Location::NotFetched,
            _ => inside.clone(),
        });
        assert_eq!(taken, Some(("near", AreaChange::Present, Some(1))));
        members.unpark(&[false]);
        assert_eq!(members.take(|_| inside.clone()), None);
        members.unpark(&[true]);
        let taken = members.take(|_| inside.clone());
        assert_eq!(taken, Some(("far", AreaChange::Present, Some(1))));
    }

    #[test]
    fn a_client_that_comes_back_is_told_only_of_devices_that_have_changed() {
        let mut members = Members::default();
        for device in ["parked", "left", "moved"] {
            members.assume(device, 1);
        }
        members.review();
        let mut reported = Vec::new();
        while let Some((device, change, _)) = members.take(|device| match *device {
            "left" => Location::Outside(Some(2)),
            "moved" => Location::Inside {
                ts_ms: 2,
                position: 2,
            },
            _ => Location::Inside {
                ts_ms: 1,
                position: 1,
            },
        }) {
            reported.push((device, change));
        }
        reported.sort_by_key(|(device, _)| *device);
        assert_eq!(
            reported,
            [("left", AreaChange::Left), ("moved", AreaChange::Moved)]
        );
    }
}
