//! Deletes the data of forgotten devices.
//!
//! `state, retained messages ─► events ─► queues`, in this order over all shards: the queues of
//! sessions are filled from the events.

use std::collections::BTreeSet;

use meridian_geo_engine::Residence;

use super::ShardState;
use crate::device_keys::DeviceKeys;
use crate::device_topics::DeviceTopics;
use crate::effect::{Effect, Reply};
use crate::log;
use crate::session::QueueSearch;
use crate::store::Writes;

impl ShardState {
    pub(super) fn forget_devices(
        &mut self,
        forget: &log::ForgetDevices,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let topics = DeviceTopics::new(&forget.inputs, DeviceKeys::of(&self.settings));
        for device in &forget.devices {
            let region = match self.engine.residence(device) {
                Residence::Here { region, .. } => Some(region.to_owned()),
                _ => None,
            };
            self.forget_device(device, writes);
            effects.push(Effect::Forgotten {
                device: device.clone(),
            });
            if let Some(region) = region {
                self.clear_position(&region, device, writes, effects);
            }
            if !forget.inputs.is_empty() {
                for topic in self.retained_topics_of(device, &topics) {
                    self.clear_topic(topic, writes, effects);
                }
            }
        }
        Reply::Done
    }

    pub(super) fn erase_queued(
        &mut self,
        erase: &log::EraseQueued,
        writes: &mut dyn Writes,
    ) -> Reply {
        self.erasures += u64::from(erase.refuse_earlier);
        let topics = DeviceTopics::new(&erase.inputs, DeviceKeys::of(&self.settings));
        let devices: BTreeSet<&str> = erase.devices.iter().map(String::as_str).collect();
        let is_selected = |message: &log::Message| {
            let device = topics.device_of(message);
            device.is_some_and(|device| devices.contains(&*device))
        };
        let clients = (erase.after.as_str(), erase.upto.as_str());
        self.sessions.erase(clients, is_selected, writes);
        Reply::Done
    }

    /// The topics of a device that have a retained message here, sorted. Topics that have left this
    /// shard are not included.
    #[must_use]
    pub fn retained_topics_of(&self, device: &str, topics: &DeviceTopics) -> BTreeSet<String> {
        self.expect_replica();
        let mut found = self.retained.topics_of(device, topics);
        found.retain(|topic| !self.regions.is_topic_sealed(topic));
        found
    }

    /// Searches the queues of the sessions after client id `after` for messages about some devices.
    /// `device_of` returns the key of such a device. Ends after about `visits_max` messages.
    /// Returns `None` if no session follows.
    #[must_use]
    pub fn search_queues(
        &self,
        after: &str,
        visits_max: usize,
        device_of: impl Fn(&log::Message) -> Option<String>,
    ) -> Option<QueueSearch> {
        self.sessions.search(after, visits_max, device_of)
    }

    /// Number of erasures after which earlier collections of messages are refused; see
    /// [`log::Enqueue`].
    #[must_use]
    pub fn erasures(&self) -> u64 {
        self.erasures
    }
}
