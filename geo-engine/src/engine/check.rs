//! The rules that the indexes of the engine keep between two calls.

use super::absence::Runs;
use super::{GeoEngine, Tracked};
use crate::presence::Lapse;

impl GeoEngine {
    /// Panics if the indexes disagree with the states of the devices. Looks at all devices.
    pub fn check(&self) {
        self.positions.check();
        self.check_leaving();
        let mut runs = Runs::default();
        for (device, tracked) in &self.devices {
            let device = device.as_str();
            assert!(
                !self.released.contains_key(device),
                "{device} is here, and was released"
            );
            let shown = self.positions.get(device);
            let last_ms = tracked.device.last.ts_ms;
            assert!(
                shown.is_some_and(|shown| shown.fix.ts_ms >= last_ms),
                "the position of {device} is older than its last fix"
            );
            runs.add(tracked.device.presence.carriers());
            if let Some(hold) = tracked.device.hold.as_ref().filter(|_| !tracked.is_aside) {
                let is_listed = self.holds.contains(&(hold.until_ms, device.into()));
                assert!(is_listed, "the hold of {device} is not listed");
            }
            self.check_silences(device, tracked);
            self.check_step(device, tracked.noted_step_ms);
        }
        let leaving = self.leaving_devices().count();
        assert_eq!(
            self.positions.len(),
            self.devices.len() + leaving,
            "devices with a position"
        );
        let arrived = self.devices.values().filter(|it| it.device.moves > 0);
        assert_eq!(self.arrived, arrived.count(), "devices from other shards");
        assert_eq!(self.runs, runs, "the nodes of the devices' connections");
        self.check_proximity();
    }

    /// Each silence that counts is found in time.
    fn check_silences(&self, device: &str, tracked: &Tracked) {
        for lapse in Lapse::ALL {
            let at = lapse as usize;
            if let Some(noted_ms) = tracked.noted[at] {
                assert!(
                    self.silences.has(lapse, noted_ms, device),
                    "the silence of {device} is not listed: {lapse:?}"
                );
            }
            let since_ms = tracked.device.presence.since_ms(lapse);
            if let Some(since_ms) = since_ms.filter(|_| !tracked.is_aside) {
                let noted_ms = tracked.noted[at];
                assert!(
                    noted_ms.is_some_and(|noted_ms| noted_ms <= since_ms),
                    "the silence of {device} would be noticed late: {lapse:?}"
                );
            }
        }
    }

    /// The reported positions are those of the devices that are not set aside.
    fn check_proximity(&self) {
        let Some(proximity) = &self.proximity else {
            return;
        };
        let reported = proximity.reported();
        reported.check();
        let devices = self.devices.iter().filter(|(_, known)| !known.is_aside);
        let mut count = 0;
        for (device, tracked) in devices {
            let expected = tracked.device.reported;
            let known = reported.get(device).map(|known| known.fix);
            assert!(
                known.is_some_and(|fix| fix.ts_ms == expected.ts_ms && fix.at == expected.at),
                "another position of {device} was reported"
            );
            count += 1;
        }
        assert_eq!(reported.len(), count, "devices with a reported position");
    }
}
