//! The rules that the state of a shard keeps between two entries.

use std::sync::Arc;

use meridian_geo_engine::Residence;

use super::ShardState;

impl ShardState {
    /// Panics if a part of the state disagrees with another one: indexes with their tables,
    /// counters with what they count, offsets with their order. Looks at the whole state, so it is
    /// for tests, the simulation and fuzzing, after each step.
    pub fn check(&self) {
        assert!(self.events.first <= self.events.next, "the event log");
        for source in self.handed_clients.keys() {
            assert!(
                self.handed.contains_key(source),
                "an event of {source} is partly handed over, but it is unknown which"
            );
        }
        self.check_regions();
        self.check_fences();
        self.check_open_devices();
        self.sessions.check(self.next_epoch);
        self.check_pointers();
        let regions = &self.regions;
        self.retained.check(|topic| regions.is_topic_sealed(topic));
        self.exactly_once_ids.check();
        self.connections.check();
        self.choices.check();
        self.engine.check();
        self.engine.check_saved();
    }

    /// The devices of sealed regions are set aside, and no others.
    fn check_regions(&self) {
        self.regions.check(self.events.next);
        for (device, region) in self.engine.devices() {
            let is_aside = match self.engine.residence(device) {
                // It has sent no position yet.
                Residence::Unknown => continue,
                residence => matches!(residence, Residence::Aside { .. }),
            };
            assert_eq!(
                is_aside,
                self.regions.is_sealed(region, device),
                "{device} of {region} is set aside"
            );
        }
    }

    /// The devices are compared with the fences of this shard.
    fn check_fences(&self) {
        self.fences.check();
        assert!(
            Arc::ptr_eq(&self.fences.index(), self.engine.fences()),
            "the engine has other fences"
        );
        assert_eq!(
            self.fence_change.is_some(),
            self.engine.is_reviewing(),
            "a review of the devices is in progress"
        );
    }
}
