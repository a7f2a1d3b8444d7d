//! The devices whose fixes a connection publishes: once it has ended, they may be offline.
//!
//! `publish ─► **devices** ─► end ─► the devices' shards`. If the node fails together with the
//! connection, the remaining nodes report the end of all its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::broker::Broker;
use meridian_core::goodbyes::Goodbye;
use meridian_core::router::ShardIndex;
use meridian_core::session::ConnectionId;
use meridian_core::shards::{Proposal, Shard, Waiter};
use meridian_core::tracking::Whereabouts;
use meridian_shard::log;

/// Number of devices that are remembered. A gateway may publish fixes of more: the others go
/// offline only through their silence.
const DEVICES_MAX: usize = 1000;
/// Longest name of a device that is remembered, in bytes.
const NAME_BYTES_MAX: usize = 256;
/// Delay before the end of a connection is reported. Its last fixes may still be on their way to
/// the queue of their shard.
const OFFLINE_REPORT_DELAY: Duration = Duration::from_secs(2);
/// Time for a device to arrive in another shard, before the end of its connection is reported.
const DEVICE_MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Limit of the attempts to report the end of a connection to a shard that has no record of it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The devices of one connection.
#[derive(Debug, Default)]
pub(super) struct ConnectionDevices {
    /// Sorted by device and then by shard, each once.
    known: Vec<(ShardIndex, Box<str>)>,
    /// The shard that got the last fixes, for each device that has been in several shards.
    latest: BTreeMap<Box<str>, ShardIndex>,
    /// The region of the last message, for each remembered device that has no state.
    stateless: BTreeMap<Box<str>, Box<str>>,
    /// When the first fix came.
    first_fix_at: Option<Instant>,
}

impl ConnectionDevices {
    /// The shards to which fixes of `device` have gone.
    pub(super) fn shards_of(&self, device: &str) -> BTreeSet<ShardIndex> {
        let first = self.known.partition_point(|(_, known)| **known < *device);
        let of_it = (self.known[first..].iter()).take_while(|(_, known)| **known == *device);
        of_it.map(|(shard, _)| *shard).collect()
    }

    /// Whether the last fixes of `device` went to another shard, and may still be on their way
    /// there.
    pub(super) fn comes_from_another(&self, shard: ShardIndex, device: &str) -> bool {
        match self.latest.get(device) {
            Some(latest) => *latest != shard,
            None => {
                !self.known.is_empty()
                    && !self.has(shard, device)
                    && !self.shards_of(device).is_empty()
            }
        }
    }

    /// Whether the connection brings fixes of `device` to `shard` for the first time. Of devices
    /// beyond [`DEVICES_MAX`] this is not known, and false.
    pub(super) fn is_first(&self, shard: ShardIndex, device: &str) -> bool {
        self.known.len() < DEVICES_MAX && !self.has(shard, device)
    }

    fn has(&self, shard: ShardIndex, device: &str) -> bool {
        self.place(shard, device).is_ok()
    }

    fn place(&self, shard: ShardIndex, device: &str) -> Result<usize, usize> {
        self.known
            .binary_search_by(|(known_shard, known)| (&**known, *known_shard).cmp(&(device, shard)))
    }

    /// A fix of `device` goes to `shard`.
    pub(super) fn note(&mut self, shard: ShardIndex, device: &str) {
        self.first_fix_at.get_or_insert_with(runtime::now);
        if let Some(latest) = self.latest.get_mut(device) {
            *latest = shard;
        }
        if let Err(at) = self.place(shard, device)
            && self.known.len() < DEVICES_MAX
            && device.len() <= NAME_BYTES_MAX
        {
            if !self.latest.contains_key(device) && !self.shards_of(device).is_empty() {
                self.latest.insert(device.into(), shard);
            }
            self.known.insert(at, (shard, device.into()));
        }
    }

    /// Notes a message for `region` of a device that has no state. Returns whether its last message
    /// was such a one, too.
    pub(super) fn stays_in(&mut self, region: &str, device: &str) -> bool {
        if (self.stateless.get(device)).is_some_and(|last| **last == *region) {
            return true;
        }
        self.stateless.remove(device);
        let is_remembered = !self.shards_of(device).is_empty();
        if is_remembered && region.len() <= NAME_BYTES_MAX {
            self.stateless.insert(device.into(), region.into());
        }
        false
    }

    /// Notes a message of a device that has a state.
    pub(super) fn forget_region(&mut self, device: &str) {
        // A map keeps its memory when its last entry is removed.
        if self.stateless.remove(device).is_some() && self.stateless.is_empty() {
            self.stateless = BTreeMap::new();
        }
    }

    /// Reports to the devices' shards that `connection` has ended. `on_purpose`: the client has
    /// said so, as devices do that sleep between two positions.
    pub(super) fn leave(self, broker: &Arc<Broker>, connection: ConnectionId, on_purpose: bool) {
        if let Some(carrier) = carrier(broker, connection)
            && !self.known.is_empty()
        {
            let _detached = runtime::spawn(leave_later(
                Arc::downgrade(broker),
                (carrier, on_purpose.then(|| broker.goodbyes.begin())),
                self,
            ));
        }
    }
}

/// Returns the name of this node's `connection` in the log, or `None` if the end of a connection
/// does not affect its devices.
pub(super) fn carrier(broker: &Broker, connection: ConnectionId) -> Option<log::Carrier> {
    let counts = broker
        .tracking
        .agreed
        .settings()
        .shards
        .offline_after_leaving_ms
        .is_some();
    counts.then_some(log::Carrier {
        node: broker.id.0,
        boot: broker.boot,
        connection: connection.get(),
    })
}

async fn leave_later(
    broker: Weak<Broker>,
    (carrier, mut goodbye): (log::Carrier, Option<Goodbye>),
    devices: ConnectionDevices,
) {
    match &mut goodbye {
        Some(goodbye) => _ = runtime::timeout(OFFLINE_REPORT_DELAY, goodbye.awaited()).await,
        None => runtime::sleep(OFFLINE_REPORT_DELAY).await,
    }
    // A node that has stopped meanwhile reports the end of all its connections when it is back.
    let Some(broker) = broker.upgrade() else {
        return;
    };
    // A fix that is applied after the report would record the connection again, for ever.
    for shard in BTreeSet::from_iter(devices.known.iter().map(|(shard, _)| *shard)) {
        broker.shards.get(shard).fixes_drained().await;
    }
    let deadline = runtime::now() + DEVICE_MOVE_TIMEOUT;
    let search = || async {
        let places = whereabouts(&broker, &devices.known).await;
        // Between two shards, neither of them would note the end of the connection.
        let is_uncertain = |place: &Whereabouts| matches!(place, Whereabouts::Uncertain(_));
        match places.iter().any(is_uncertain) {
            true => Err(places),
            false => Ok(places),
        }
    };
    let (Ok(places) | Err(places)) =
        runtime::retry_until(deadline, OFFLINE_REPORT_DELAY, search).await;
    let first_fix_at = devices.first_fix_at.unwrap_or_else(runtime::now);
    for of_shard in with_present_shards(devices.known, places).chunk_by(|(a, _), (b, _)| a == b) {
        let left = log::DevicesLeft {
            carrier: Some(carrier),
            devices: of_shard
                .iter()
                .map(|(_, device)| device.to_string())
                .collect(),
            on_purpose: goodbye.is_some(),
        };
        // Devices whose region has got a shard of its own meanwhile are known there.
        let noted = of_shard[0].0;
        let successor_shards = broker.shards.map().successor_shards(noted);
        for shard in std::iter::once(noted).chain(successor_shards) {
            report(&broker, broker.shards.get(shard), &left, first_fix_at).await;
        }
    }
}

/// Submits `left`, also if the queue of the shard is full while its log stands still for a time.
async fn report(broker: &Broker, shard: &Shard, left: &log::DevicesLeft, first_fix_at: Instant) {
    let command = || log::command::Body::DevicesLeft(left.clone());
    let deadline = runtime::now() + REPORT_TIMEOUT;
    while !broker.references.is_stopping.load(Ordering::Acquire) {
        let proposal = Proposal {
            command: command(),
            connection: None,
            waiter: Waiter::None,
        };
        if shard.submit_with(Box::new(proposal)).await {
            return;
        }
        // The clients of a shard that is down come and go, and their reports would pile up. Few of
        // their connections are recorded, but each of those would hide all later losses.
        let is_overdue = shard.is_down() || runtime::now() >= deadline;
        if is_overdue && !may_be_recorded(shard, left, first_fix_at) {
            return tracing::debug!(
                shard = shard.name,
                "Could not report the end of a connection"
            );
        }
        runtime::sleep(OFFLINE_REPORT_DELAY).await;
    }
    // The queue ends with the node, so only an applied report counts.
    if let Err(refusal) = shard.propose(command()).await {
        tracing::debug!(shard = shard.name, %refusal, "Could not report the end of a connection");
    }
}

/// Whether `shard` may have the connection of `left`. Without a replica, this node knows only
/// whether the shard has answered since the first fix of that connection.
fn may_be_recorded(shard: &Shard, left: &log::DevicesLeft, first_fix_at: Instant) -> bool {
    if shard.is_removed() {
        return false;
    }
    let Some(state) = shard.replica() else {
        return shard.time_without_progress() <= runtime::since(first_fix_at);
    };
    left.carrier.is_some_and(|carrier| {
        (left.devices.iter()).any(|device| state.records_carrier(device, &carrier))
    })
}

/// Tells for each device whether it is still in the shard to which its fixes went.
async fn whereabouts(broker: &Broker, devices: &[(ShardIndex, Box<str>)]) -> Vec<Whereabouts> {
    let mut asked = Vec::with_capacity(devices.len());
    for (shard, device) in devices {
        asked.push((broker.tracking).whereabouts(broker.shards.get(*shard), device));
    }
    join_all(asked).await
}

/// Adds the present shards of devices that have changed shards since their fixes came. `places` has
/// the whereabouts of each device.
fn with_present_shards(
    mut devices: Vec<(ShardIndex, Box<str>)>,
    places: Vec<Whereabouts>,
) -> Vec<(ShardIndex, Box<str>)> {
    let moved = devices.iter().zip(places);
    let moved = moved.filter_map(|((_, device), place)| match place {
        Whereabouts::Moved(shard) | Whereabouts::Uncertain(Some(shard)) => {
            Some((shard, device.clone()))
        }
        Whereabouts::Unmoved | Whereabouts::Uncertain(None) => None,
    });
    let moved: Vec<_> = moved.collect();
    devices.extend(moved);
    devices.sort_unstable();
    devices.dedup();
    devices
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_device_is_remembered_once_and_not_without_end() {
        let mut devices = ConnectionDevices::default();
        for device in ["b", "a", "b", "a"] {
            devices.note(ShardIndex(1), device);
        }
        assert!(devices.is_first(ShardIndex(0), "b") && !devices.is_first(ShardIndex(1), "b"));
        devices.note(ShardIndex(0), "b");
        let known: Vec<(u16, &str)> = devices
            .known
            .iter()
            .map(|(shard, device)| (shard.0, &**device))
            .collect();
        assert_eq!(known, [(1, "a"), (0, "b"), (1, "b")]);
        for (device, shards) in [("a", &[1][..]), ("ab", &[]), ("b", &[0, 1]), ("c", &[])] {
            let found = Vec::from_iter(devices.shards_of(device).iter().map(|shard| shard.0));
            assert_eq!(found, shards, "{device}");
        }
        (0..2 * DEVICES_MAX).for_each(|number| devices.note(ShardIndex(2), &number.to_string()));
        devices.note(ShardIndex(0), &"x".repeat(NAME_BYTES_MAX + 1));
        assert_eq!(devices.known.len(), DEVICES_MAX);
        assert!(!devices.is_first(ShardIndex(2), "beyond"));
    }

    #[test]
    fn a_device_stays_only_in_the_region_of_its_last_message() {
        let mut devices = ConnectionDevices::default();
        devices.note(ShardIndex(0), "a");
        devices.note(ShardIndex(0), "b");
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for (region, device, stays) in [
            ("hel", "a", false),
            ("hel", "b", false),
            ("hel", "a", true),
            ("tku", "a", false),
            ("hel", "a", false),
            ("hel", "b", true),
            (&long, "b", false),
            ("hel", "b", false),
            ("hel", "not remembered", false),
            ("hel", "not remembered", false),
        ] {
            assert_eq!(devices.stays_in(region, device), stays, "{region} {device}");
        }
        devices.forget_region("a");
        assert!(!devices.stays_in("hel", "a") && devices.stays_in("hel", "b"));
    }
}
