//! Devices that fall silent: finds the next one that is due, and its alert.
//!
//! The devices are sorted by the time of their last fix, in one list for each [`Lapse`]. So a
//! change of the rules costs nothing, however many devices there are.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use super::{GeoEngine, Tracked};
use crate::alert::AlertFacts;
use crate::fix::Fix;
use crate::presence::{FixConnection, Lapse, Presence, PresenceRules};

/// For each [`Lapse`], the devices that it can happen to, by the beginning of their silence. A
/// listed time may be earlier than the real one, but never later.
#[derive(Debug, Default)]
pub(super) struct Silences([BTreeSet<(i64, Box<str>)>; 3]);

/// For each [`Lapse`], the time at which a device is listed in [`Silences`].
pub(super) type Noted = [Option<i64>; 3];

impl Silences {
    /// Whether a device is listed at this time.
    pub(super) fn has(&self, lapse: Lapse, since_ms: i64, device: &str) -> bool {
        self.0[lapse as usize].contains(&(since_ms, device.into()))
    }
}

/// Number of the connections in the devices' records, by the node and its boot.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Runs(BTreeMap<(u64, u64), usize>);

impl Runs {
    pub(super) fn add(&mut self, carriers: &[FixConnection]) {
        for carrier in carriers {
            *self.0.entry(carrier.run()).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, carriers: &[FixConnection]) {
        for carrier in carriers {
            if let btree_map::Entry::Occupied(mut count) = self.0.entry(carrier.run()) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

/// A device that has been silent for too long or is back, with its alert.
#[derive(Debug, Clone, PartialEq)]
pub struct Absence {
    /// The device's key.
    pub device: String,
    /// Its region.
    pub region: String,
    /// Its last accepted fix.
    pub last: Fix,
    /// The alert.
    pub alert: AlertFacts,
}

impl GeoEngine {
    /// Sets the times of silence after which alerts are sent.
    pub fn set_presence_rules(&mut self, rules: PresenceRules) {
        self.presence_rules = rules;
    }

    /// Whether `carrier` is already recorded as a source of the device's fixes. True for an unknown
    /// device, which needs no record.
    #[must_use]
    pub fn is_carried_by(&self, device: &str, carrier: &FixConnection) -> bool {
        self.devices
            .get(device)
            .is_none_or(|tracked| tracked.device.presence.is_carried_by(carrier))
    }

    /// Records that `carrier` has delivered fixes of a device. The device has not left before all
    /// its carriers end.
    pub fn carry(&mut self, device: &str, carrier: FixConnection) {
        if self.is_carried_by(device, &carrier) {
            return;
        }
        self.change_carriers(device, |presence| presence.carry(carrier));
    }

    /// The recorded connections that have delivered fixes of a device.
    #[must_use]
    pub fn carriers(&self, device: &str) -> &[FixConnection] {
        let tracked = self.devices.get(device);
        tracked.map_or(&[], |tracked| tracked.device.presence.carriers())
    }

    fn change_carriers(&mut self, device: &str, change: impl FnOnce(&mut Presence)) {
        if let Some(tracked) = self.devices.get_mut(device) {
            let presence = &mut tracked.device.presence;
            self.runs.remove(presence.carriers());
            change(presence);
            self.runs.add(presence.carriers());
        }
    }

    /// Records the end of a connection that delivered fixes of a device. If the device is not
    /// `lost`, it has ended the connection itself, and only its silence can mean that it is
    /// offline. `now_ms` is the log's clock.
    pub fn leave(&mut self, device: &str, carrier: &FixConnection, lost: bool, now_ms: i64) {
        let ends_earlier = !lost && self.infers_unseen;
        self.change_carriers(device, |presence| {
            let was_left = presence.has_left();
            // An earlier connection may be lost without a report yet, and the device has spoken
            // since. One that lasts is recorded again with its next fix.
            let place = presence.carriers().iter().position(|it| it == carrier);
            let earlier =
                presence.carriers()[..place.filter(|_| ends_earlier).unwrap_or(0)].to_vec();
            let has_changed = presence.leave(now_ms, |it| it == carrier || earlier.contains(it));
            if has_changed && !lost && !was_left {
                presence.fall_asleep();
            }
        });
        self.schedule(device);
    }

    /// Records the end of all connections of a node's boot. `now_ms` is the log's clock. Returns
    /// the changed devices, sorted. Looks at all devices, unless the connections have ended one by
    /// one before.
    pub fn leave_run(&mut self, run: (u64, u64), now_ms: i64) -> Vec<Box<str>> {
        let mut left = Vec::new();
        if self.runs.0.remove(&run).is_none() {
            return left;
        }
        for (name, tracked) in &mut self.devices {
            let presence = &mut tracked.device.presence;
            if presence.leave(now_ms, |carrier| carrier.run() == run) {
                left.push(name.as_str().into());
            }
        }
        left.sort_unstable();
        left.iter().for_each(|device| self.schedule(device));
        left
    }

    /// Number and boot of the nodes with connections that have delivered fixes and have not ended.
    pub fn carrying_runs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.runs.0.keys().copied()
    }

    /// Records that fixes of a device were received without an entry. `now_ms` is the log's clock.
    pub fn record_suppressed(&mut self, device: &str, now_ms: i64) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked.device.presence.record_suppressed(now_ms);
            self.schedule(device);
        }
    }

    /// Records that a device has just sent something, whether or not it was a new fix. Returns the
    /// alert if the device was offline. `now_ms` is the log's clock.
    pub fn mark_online(&mut self, device: &str, now_ms: i64) -> Option<Absence> {
        let tracked = self.devices.get_mut(device);
        let state = &mut tracked.filter(|known| !known.is_aside)?.device;
        let alert = state.mark_online(now_ms);
        let back = alert.map(|alert| Absence {
            device: device.to_owned(),
            region: state.region.to_string(),
            last: state.last.clone(),
            alert,
        });
        self.schedule(device);
        back
    }

    /// Whether the next message of a device changes its presence: its connection has ended, or it
    /// is offline.
    #[must_use]
    pub fn is_in_doubt(&self, device: &str) -> bool {
        let tracked = self.devices.get(device).filter(|known| !known.is_aside);
        tracked.is_some_and(|tracked| tracked.device.presence.is_in_doubt())
    }

    /// Whether the recorded silence of a device has lasted for half of the time after which the
    /// device is offline. `now_ms` is the log's clock.
    #[must_use]
    pub fn is_long_unheard(&self, device: &str, now_ms: i64) -> bool {
        let tracked = self.devices.get(device).filter(|known| !known.is_aside);
        let silence_ms = tracked.and_then(|tracked| tracked.device.presence.silence_ms(now_ms));
        (silence_ms.zip(self.presence_rules.offline_after_silence_ms))
            .is_some_and(|(silence_ms, allowed_ms)| silence_ms >= allowed_ms / 2)
    }

    /// Time of the next result of [`GeoEngine::next_absence`], unless a fix is received before.
    /// `None` if it is after `until_ms`.
    pub fn next_absence_ms(&mut self, until_ms: i64) -> Option<i64> {
        self.next_silence(until_ms).map(|(due_ms, ..)| due_ms)
    }

    /// The next device whose alert for its silence was due by `until_ms`. Sorted by time, then by
    /// name. `now_ms` is the log's clock.
    pub fn next_absence(&mut self, until_ms: i64, now_ms: i64) -> Option<Absence> {
        let (_, name, lapse) = self.next_silence(until_ms)?;
        let device = &mut self.devices.get_mut(&*name)?.device;
        device.presence.lapse(lapse);
        let (kind, reason) = lapse.alert();
        let alert = AlertFacts {
            dwell_ms: device.presence.silence_ms(now_ms),
            reason: reason.map(str::to_owned),
            ..AlertFacts::new(kind, None)
        };
        Some(Absence {
            device: name.into(),
            region: device.region.to_string(),
            last: device.last.clone(),
            alert,
        })
    }

    /// The next [`Lapse`] up to `until_ms`, with its time and its device.
    fn next_silence(&mut self, until_ms: i64) -> Option<(i64, Box<str>, Lapse)> {
        let mut next: Option<(i64, Box<str>, Lapse)> = None;
        for lapse in Lapse::ALL {
            let Some(after_ms) = lapse.after_ms(&self.presence_rules) else {
                continue;
            };
            let last_ms = until_ms.saturating_sub(after_ms);
            let Some((since_ms, name)) = self.first_silent(lapse, last_ms) else {
                continue;
            };
            let found = (since_ms.saturating_add(after_ms), name, lapse);
            if next.as_ref().is_none_or(|next| found < *next) {
                next = Some(found);
            }
        }
        next
    }

    /// The device that `lapse` can happen to first, and the beginning of its silence, if that is no
    /// later than `last_ms`. Devices that are listed later are not examined.
    fn first_silent(&mut self, lapse: Lapse, last_ms: i64) -> Option<(i64, Box<str>)> {
        let at = lapse as usize;
        loop {
            let first = self.silences.0[at].first();
            let (noted_ms, name) = first.filter(|(noted_ms, _)| *noted_ms <= last_ms)?.clone();
            let since_ms = self.silent_since_ms(&name, lapse);
            if since_ms == Some(noted_ms) {
                return Some((noted_ms, name));
            }
            // The device has sent a fix meanwhile, or is deleted.
            self.silences.0[at].pop_first();
            if let Some(tracked) = self.devices.get_mut(&*name)
                && tracked.noted[at] == Some(noted_ms)
            {
                tracked.noted[at] = since_ms;
                self.silences.0[at].extend(since_ms.map(|since_ms| (since_ms, name)));
            }
        }
    }

    fn silent_since_ms(&self, device: &str, lapse: Lapse) -> Option<i64> {
        let tracked = self.devices.get(device).filter(|known| !known.is_aside)?;
        tracked.device.presence.since_ms(lapse)
    }

    /// Forgets the connections and the silences of a state that has left the engine.
    pub(super) fn unlist(&mut self, device: &str, tracked: &Tracked) {
        self.runs.remove(tracked.device.presence.carriers());
        self.arrived -= usize::from(tracked.device.moves > 0);
        for (silent, noted_ms) in self.silences.0.iter_mut().zip(tracked.noted) {
            if let Some(noted_ms) = noted_ms {
                silent.remove(&(noted_ms, device.into()));
            }
        }
    }

    /// Lists the device so that it is examined in time. After a fix it stays at its old time, and
    /// is moved when that time is due, so that a fix costs no search.
    pub(super) fn schedule(&mut self, device: &str) {
        self.note_step(device);
        let tracked = self.devices.get_mut(device);
        let Some(tracked) = tracked.filter(|known| !known.is_aside) else {
            return;
        };
        if let Some(hold) = &tracked.device.hold {
            self.holds.insert((hold.until_ms, device.into()));
        }
        for lapse in Lapse::ALL {
            let at = lapse as usize;
            let Some(since_ms) = tracked.device.presence.since_ms(lapse) else {
                continue;
            };
            let noted_ms = tracked.noted[at];
            if noted_ms.is_some_and(|noted_ms| noted_ms <= since_ms) {
                continue;
            }
            let name: Box<str> = device.into();
            if let Some(noted_ms) = noted_ms {
                self.silences.0[at].remove(&(noted_ms, name.clone()));
            }
            self.silences.0[at].insert((since_ms, name));
            tracked.noted[at] = Some(since_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinate::Coordinate;
    use crate::engine::{HandoverTarget, Verdict};
    use crate::movement::Settings;

    const FIRST: FixConnection = FixConnection {
        node: 1,
        boot: 7,
        connection: 1,
    };
    const SECOND: FixConnection = FixConnection {
        connection: 2,
        ..FIRST
    };

    fn engine() -> GeoEngine {
        let mut engine = GeoEngine::new(Settings {
            min_distance_m: 50.0,
            max_silence_ms: None,
            max_speed_mps: None,
            max_future_ms: i64::MAX,
        });
        engine.set_presence_rules(PresenceRules {
            offline_after_leaving_ms: Some(30),
            offline_after_silence_ms: Some(600),
            inactive_after_ms: Some(1_000),
        });
        engine
    }

    /// Applies a fix of `device` at `now_ms`. Returns the kinds of its alerts.
    fn observe_fix(engine: &mut GeoEngine, device: &str, now_ms: i64) -> Vec<&'static str> {
        let at = Coordinate::from_degrees(60.0, 25.0).expect("a place");
        let seen = engine.observe(device, "r", &Fix::new(now_ms, at), None, false, now_ms);
        seen.alerts
            .iter()
            .map(|alert| alert.kind.as_str())
            .collect()
    }

    /// All alerts for silence up to `now_ms`: device, kind, reason.
    fn alerts(engine: &mut GeoEngine, now_ms: i64) -> Vec<String> {
        std::iter::from_fn(|| engine.next_absence(now_ms, now_ms))
            .map(|Absence { device, alert, .. }| {
                let reason = alert.reason.unwrap_or_default();
                format!("{device} {} {reason}", alert.kind.as_str())
            })
            .collect()
    }

    #[test]
    fn a_device_is_offline_some_time_after_its_last_connection_and_online_with_its_next_fix() {
        let mut engine = engine();
        assert!(
            observe_fix(&mut engine, "d", 100).is_empty(),
            "it is new, not back"
        );
        engine.carry("d", FIRST);
        engine.carry("d", SECOND);
        engine.leave("d", &FIRST, true, 110);
        assert!(alerts(&mut engine, 200).is_empty(), "it has another one");
        engine.leave("d", &SECOND, true, 200);
        assert_eq!(engine.next_absence_ms(i64::MAX), Some(230));
        assert!(alerts(&mut engine, 229).is_empty());
        assert_eq!(alerts(&mut engine, 230), ["d deviceOffline disconnected"]);
        assert!(alerts(&mut engine, 900).is_empty(), "it is reported once");
        assert_eq!(observe_fix(&mut engine, "d", 900), ["deviceOnline"]);
        assert!(observe_fix(&mut engine, "d", 901).is_empty());
    }

    #[test]
    fn a_fix_within_the_time_keeps_a_device_online_and_is_never_suppressed() {
        let mut engine = engine();
        observe_fix(&mut engine, "d", 100);
        engine.carry("d", FIRST);
        let here = engine.positions().get("d").expect("known").fix;
        let next = |ts_ms| Fix {
            ts_ms,
            ..here.clone()
        };
        assert!(matches!(
            engine.admit("d", "r", &next(101), None, 101),
            Verdict::Suppress(_)
        ));
        engine.leave("d", &FIRST, true, 110);
        assert_eq!(engine.admit("d", "r", &next(120), None, 120), Verdict::Log);
        assert!(observe_fix(&mut engine, "d", 120).is_empty());
        assert!(alerts(&mut engine, 700).is_empty());
    }

    #[test]
    fn a_device_that_is_set_aside_causes_no_more_alerts() {
        let mut engine = engine();
        observe_fix(&mut engine, "a", 100);
        observe_fix(&mut engine, "b", 101);
        engine.set_aside("a");
        engine.leave_run(FIRST.run(), 102);
        assert_eq!(engine.next_absence_ms(i64::MAX), Some(701));
        assert_eq!(
            alerts(&mut engine, 2_000),
            ["b deviceOffline silent", "b deviceInactive "]
        );
        assert!(engine.device_state("a").is_some(), "it is still there");
        let at = Coordinate::from_degrees(60.0, 25.0).expect("a place");
        engine.observe("a", "other", &Fix::new(3_000, at), None, false, 3_000);
        assert_eq!(alerts(&mut engine, 3_600), ["a deviceOffline silent"]);
    }

    #[test]
    fn alerts_for_silence_come_in_the_order_of_time() {
        let mut engine = engine();
        observe_fix(&mut engine, "b", 100);
        observe_fix(&mut engine, "a", 100);
        observe_fix(&mut engine, "c", 50);
        observe_fix(&mut engine, "c", 300);
        assert_eq!(
            alerts(&mut engine, 1_100),
            [
                "a deviceOffline silent",
                "b deviceOffline silent",
                "c deviceOffline silent",
                "a deviceInactive ",
                "b deviceInactive ",
            ]
        );
        engine.record_suppressed("c", 1_000);
        assert_eq!(engine.next_absence_ms(i64::MAX), Some(2_000));
    }

    #[test]
    fn the_end_of_a_run_ends_all_connections_of_its_node() {
        let mut engine = engine();
        let elsewhere = FixConnection { node: 2, ..FIRST };
        for (device, carrier) in [("a", FIRST), ("b", SECOND), ("c", elsewhere)] {
            observe_fix(&mut engine, device, 100);
            engine.carry(device, carrier);
        }
        assert!(engine.carrying_runs().eq([(1, 7), (2, 7)]));
        let left = engine.leave_run((1, 7), 100);
        assert_eq!(
            left.iter().map(|device| &**device).collect::<Vec<_>>(),
            ["a", "b"]
        );
        assert!(engine.carrying_runs().eq([(2, 7)]));
        assert_eq!(alerts(&mut engine, 130).len(), 2);
    }

    #[test]
    fn a_run_is_known_until_the_last_of_its_connections_has_ended_or_lost_its_device() {
        let mut engine = engine();
        for (device, carrier) in [("a", FIRST), ("a", SECOND), ("b", FIRST), ("c", SECOND)] {
            observe_fix(&mut engine, device, 100);
            engine.carry(device, carrier);
            engine.carry(device, carrier);
        }
        engine.leave("a", &FIRST, true, 110);
        engine.leave("a", &SECOND, true, 110);
        engine.leave("a", &SECOND, true, 110);
        let south = HandoverTarget {
            shard: "south",
            region: "south",
            erasures: 0,
        };
        engine.release("b", 0, south, None);
        let state = engine.device_state("c").expect("known");
        engine.restore_device("c", &state).expect("its own state");
        assert!(engine.carrying_runs().eq([(1, 7)]));
        engine.remove_device("c");
        assert_eq!(engine.carrying_runs().count(), 0);
    }

    #[test]
    fn a_restored_device_has_its_alert_at_the_same_time() {
        let mut engine = engine();
        observe_fix(&mut engine, "d", 100);
        engine.carry("d", FIRST);
        engine.leave("d", &FIRST, true, 110);
        let state = engine.device_state("d").expect("known");
        let mut restored = self::engine();
        restored
            .restore_device("d", &state)
            .expect("what was written");
        assert_eq!(restored.device_state("d"), Some(state));
        assert_eq!(restored.next_absence_ms(i64::MAX), Some(140));
        assert_eq!(
            restored.next_absence(140, 140),
            engine.next_absence(140, 140)
        );
    }

    #[test]
    fn rules_that_change_hold_for_devices_that_are_silent_already() {
        let mut engine = engine();
        observe_fix(&mut engine, "d", 100);
        assert_eq!(engine.next_absence_ms(i64::MAX), Some(700));
        engine.set_presence_rules(PresenceRules {
            offline_after_silence_ms: Some(10),
            ..Default::default()
        });
        assert_eq!(engine.next_absence_ms(i64::MAX), Some(110));
        engine.set_presence_rules(PresenceRules::default());
        assert_eq!(engine.next_absence_ms(i64::MAX), None);
    }

    /// No later search would remove it from the list of a rule that is off.
    #[test]
    fn a_device_that_has_left_the_engine_is_not_listed_as_silent() {
        let mut engine = engine();
        let listed = |engine: &GeoEngine| engine.silences.0.iter().flatten().count();
        observe_fix(&mut engine, "released", 0);
        observe_fix(&mut engine, "removed", 0);
        assert!(listed(&engine) > 0);
        let to = HandoverTarget {
            shard: "s",
            region: "s",
            erasures: 0,
        };
        assert!(engine.release("released", 0, to, None));
        engine.remove_device("removed");
        assert_eq!(listed(&engine), 0);
    }
}
