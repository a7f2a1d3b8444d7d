//! One publish rate for each device, over all protocols and nodes.
//!
//! `publication ─► **device rates** ─► taken, or the time to wait`. A node has one bucket for each
//! device that has published lately. The nodes tell each other twice a second how many messages of
//! busy devices they have taken, and take the same number from their own buckets. So the rate holds
//! over all nodes, although none of them asks another one before it takes a message.
//!
//! Between two reports, a device may spend the burst at each node. It waits the longer after that,
//! so that its average is the rate. A node reports no device for which it takes less than a
//! sixteenth of the rate.
//!
//! A connection counts several messages about the same device at a time: no more than a node may
//! take between two reports without telling the others.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

use compact_str::CompactString;
use parking_lot::Mutex;

use crate::bucket::Bucket;
use crate::runtime;

/// Interval between two reports to the other nodes, which go with their vitals.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// Share of the rate up to which nothing is reported to the other nodes.
const UNREPORTED_SHARE: u64 = 16;
/// Devices in one report. The others follow in the next one.
const REPORTED_MAX: usize = 1000;
/// Length of a name, bytes, above which the device has its rate on each node.
const NAME_BYTES_MAX: usize = 1024;
/// Parts of the map, each with a lock of its own, so that connections seldom wait for each other.
const PARTS: usize = 16;
/// Devices of one part that are remembered although their buckets are full.
const REMEMBERED_MAX: usize = 256;

/// The buckets of all devices; see the module.
#[derive(Debug)]
pub struct DeviceRates {
    /// Messages per second; `None` means no limit.
    rate: Option<u64>,
    parts: [Mutex<RateStripe>; PARTS],
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct RateStripe {
    devices: HashMap<Box<str>, DeviceRate>,
    /// Number of devices above which those with full buckets are removed.
    sweep_above: usize,
}

#[derive(Debug)]
struct DeviceRate {
    bucket: Bucket,
    /// Messages taken since the last report.
    unreported: u32,
}

impl DeviceRates {
    /// Gives each device the same rate, in messages per second.
    #[must_use]
    pub fn new(rate: Option<u64>) -> Self {
        DeviceRates {
            rate,
            parts: Default::default(),
            hasher: RandomState::new(),
        }
    }

    /// Whether devices have a limit.
    pub fn are_limited(&self) -> bool {
        self.rate.is_some()
    }

    /// Takes a message of `device`, on credit if need be. Returns when the next one may be taken;
    /// `None` means at once.
    pub fn take(&self, device: &str, now: Instant) -> Option<Instant> {
        self.take_several(device, 1, now)
    }

    fn take_several(&self, device: &str, messages: u32, now: Instant) -> Option<Instant> {
        self.with_device(device, now, |device| {
            device.unreported = device.unreported.saturating_add(messages);
            device.bucket.take(messages.into(), now)
        })?
    }

    /// Returns when the next message of `device` may be taken; `None` means at once.
    pub fn ready(&self, device: &str, now: Instant) -> Option<Instant> {
        self.rate?;
        let part = self.part(device).lock();
        let known = part.devices.get(device);
        known.and_then(|device| device.bucket.ready(now))
    }

    /// Takes the messages of `device` that another node has taken.
    pub fn taken_elsewhere(&self, device: &str, messages: u32, now: Instant) {
        self.with_device(device, now, |device| {
            device.bucket.take(messages.into(), now);
        });
    }

    /// Returns the busy devices, each with the number of messages that were taken since the last
    /// call.
    pub fn report(&self) -> Vec<(String, u32)> {
        let Some(rate) = self.rate else {
            return Vec::new();
        };
        let unreported_max = unreported_max(rate);
        let mut busy = Vec::new();
        for part in &self.parts {
            for (name, device) in &mut part.lock().devices {
                if device.unreported <= unreported_max {
                    device.unreported = 0;
                } else if name.len() <= NAME_BYTES_MAX && busy.len() < REPORTED_MAX {
                    busy.push((name.to_string(), std::mem::take(&mut device.unreported)));
                }
            }
        }
        busy
    }

    fn part(&self, device: &str) -> &Mutex<RateStripe> {
        let hash = self.hasher.hash_one(device);
        &self.parts[hash as usize % PARTS]
    }

    /// Returns `None` if there is no rate.
    fn with_device<T>(
        &self,
        name: &str,
        now: Instant,
        change: impl FnOnce(&mut DeviceRate) -> T,
    ) -> Option<T> {
        let rate = self.rate?;
        let mut part = self.part(name).lock();
        if let Some(device) = part.devices.get_mut(name) {
            return Some(change(device));
        }
        if part.devices.len() >= part.sweep_above.max(REMEMBERED_MAX) {
            let unreported_max = unreported_max(rate);
            let must_stay = |device: &DeviceRate| {
                !device.bucket.is_full(now) || device.unreported > unreported_max
            };
            part.devices.retain(|_, device| must_stay(device));
            part.sweep_above = 2 * part.devices.len();
        }
        let device = part.devices.entry(name.into()).or_insert(DeviceRate {
            bucket: Bucket::new(rate, now),
            unreported: 0,
        });
        Some(change(device))
    }
}

/// The messages about one device that a connection has read and not counted yet. Most connections
/// publish for one device only, so most messages need neither a lock nor the clock.
#[derive(Debug, Default)]
pub struct Uncounted {
    device: CompactString,
    messages: u32,
}

impl Uncounted {
    /// Adds a message about `device`. Returns when the next one may be read; `None` means at once.
    pub fn add(&mut self, device: &str, rates: &DeviceRates) -> Option<Instant> {
        let together_max = unreported_max(rates.rate?);
        let mut ready = None;
        if *self.device != *device {
            ready = self.count(rates);
            self.device = device.into();
        }
        self.messages += 1;
        if self.messages >= together_max {
            ready = ready.max(self.count(rates));
        }
        ready
    }

    /// Counts the messages now, because the connection ends or has messages about another device.
    /// Returns when the next one may be read; `None` means at once.
    pub fn count(&mut self, rates: &DeviceRates) -> Option<Instant> {
        match std::mem::take(&mut self.messages) {
            0 => None,
            messages => rates.take_several(&self.device, messages, runtime::now()),
        }
    }
}

/// Messages between two reports up to which nothing is reported to the other nodes.
fn unreported_max(rate: u64) -> u32 {
    let of_interval = u128::from(rate) * REPORT_INTERVAL.as_millis() / 1000;
    u32::try_from(of_interval / u128::from(UNREPORTED_SHARE)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: u64 = 100;

    /// Publishes without pause to each of `nodes`, which get the reports of the others. Returns how
    /// many messages they take in `time`.
    fn taken_by(nodes: &[DeviceRates], from: Instant, time: Duration) -> usize {
        let step = Duration::from_millis(1);
        let (mut taken, mut now, mut reported) = (0, from, from);
        while now < from + time {
            for node in nodes {
                if node.ready("truck", now).is_none() {
                    node.take("truck", now);
                    taken += 1;
                }
            }
            if now >= reported + REPORT_INTERVAL {
                reported = now;
                let reports: Vec<_> = nodes.iter().map(DeviceRates::report).collect();
                for (at, node) in nodes.iter().enumerate() {
                    let others = reports.iter().enumerate().filter(|(from, _)| *from != at);
                    for (name, messages) in others.flat_map(|(_, report)| report) {
                        node.taken_elsewhere(name, *messages, now);
                    }
                }
            }
            now += step;
        }
        taken
    }

    #[test]
    fn a_device_has_one_rate_over_all_nodes() {
        let now = Instant::now();
        let minute = Duration::from_secs(60);
        let node = || DeviceRates::new(Some(RATE));
        let alone = taken_by(&[node()], now, minute);
        assert!((6190..=6210).contains(&alone), "{alone}");
        // Each node gives away a burst, and what comes between two reports.
        let of_three = taken_by(&[node(), node(), node()], now, minute);
        assert!((6000..=6900).contains(&of_three), "{of_three}");
    }

    #[test]
    fn devices_have_buckets_of_their_own_and_slow_ones_are_not_reported() {
        let now = Instant::now();
        let rates = DeviceRates::new(Some(RATE));
        let at_once = (0..).take_while(|_| rates.take("fast", now).is_none());
        assert_eq!(
            at_once.count(),
            199,
            "two seconds' worth, with the last one"
        );
        assert_eq!(rates.take("slow", now), None);
        assert!(rates.ready("fast", now).is_some() && rates.ready("slow", now).is_none());
        assert_eq!(rates.report(), [("fast".to_owned(), 200)]);
        assert!(rates.report().is_empty());
        let off = DeviceRates::new(None);
        assert!((0..1000).all(|_| off.take("fast", now).is_none()));
        assert!(off.report().is_empty());
    }

    #[test]
    fn a_connection_counts_each_message_although_it_counts_several_at_a_time() {
        let rates = DeviceRates::new(Some(RATE));
        let mut connection = Uncounted::default();
        let taken = |device: &str| {
            let part = rates.part(device).lock();
            part.devices
                .get(device)
                .map_or(0, |device| device.unreported)
        };
        let together = unreported_max(RATE);
        assert!(together > 1);
        for _ in 1..together {
            connection.add("truck", &rates);
        }
        assert_eq!(taken("truck"), 0);
        connection.add("truck", &rates);
        assert_eq!(taken("truck"), together);
        connection.add("truck", &rates);
        connection.add("van", &rates);
        assert_eq!((taken("truck"), taken("van")), (together + 1, 0));
        connection.count(&rates);
        connection.count(&rates);
        assert_eq!(taken("van"), 1);
        // Without a pause, the connection has to wait after two seconds' worth.
        let waits = (0..100 * RATE).any(|_| connection.add("truck", &rates).is_some());
        assert!(waits);
    }

    #[test]
    fn devices_that_owe_nothing_are_forgotten() {
        let now = Instant::now();
        let rates = DeviceRates::new(Some(RATE));
        for number in 0..20 * PARTS * REMEMBERED_MAX {
            // Each one is paid for before the next one comes.
            let later = now + Duration::from_millis(10) * u32::try_from(number).unwrap();
            rates.take(&format!("device-{number}"), later);
        }
        let known = rates.parts.iter().map(|part| part.lock().devices.len());
        assert!(known.sum::<usize>() <= PARTS * REMEMBERED_MAX);
    }
}
