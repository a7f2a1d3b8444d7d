//! Counts the connections, messages and devices of each tenant on this node.
//!
//! `connections, gateways ─► **meters** ─► metrics, the bill`. A connection keeps the meter of its
//! tenant, so a message costs two relaxed additions.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::{Mutex, RwLock};

/// Counts of the shards' devices during which a new device keeps its place without being in one.
/// Its first fix may be on its way, or may have been rejected.
const ADMITTED_COUNTS_MAX: u8 = 5;

/// A limit of a tenant that refuses clients or their messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TenantLimit {
    Connections,
    PublishRate,
    Devices,
}

impl TenantLimit {
    pub const ALL: [TenantLimit; 3] = [Self::Connections, Self::PublishRate, Self::Devices];

    /// The name of the limit in the API.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::PublishRate => "publish_rate",
            Self::Devices => "devices",
        }
    }
}

/// Messages of a tenant's clients, and the bytes of their payloads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantTraffic {
    pub messages_received: u64,
    pub bytes_received: u64,
    pub messages_sent: u64,
    pub bytes_sent: u64,
}

/// The counts of one tenant since the start of the node.
#[derive(Debug, Default)]
pub struct TenantMeter {
    messages_received: AtomicU64,
    bytes_received: AtomicU64,
    messages_sent: AtomicU64,
    bytes_sent: AtomicU64,
    refusals: [AtomicU64; TenantLimit::ALL.len()],
    connections: AtomicU64,
    devices: Mutex<DeviceCount>,
}

#[derive(Debug, Default)]
struct DeviceCount {
    /// Devices in the shards at the last count.
    counted: u64,
    /// New devices that no count has found yet, by key, with the number of those counts. There are
    /// no more than the tenant's limit.
    admitted: HashMap<Box<str>, u8>,
}

impl DeviceCount {
    fn total(&self) -> u64 {
        self.counted + self.admitted.len() as u64
    }
}

impl TenantMeter {
    /// A client has published a message with `bytes` of payload.
    pub fn received(&self, bytes: usize) {
        self.messages_received.fetch_add(1, Relaxed);
        self.bytes_received.fetch_add(bytes as u64, Relaxed);
    }

    /// A client was sent a message with `bytes` of payload.
    pub fn sent(&self, bytes: usize) {
        self.sent_batch(1, bytes as u64);
    }

    /// A client was sent so many messages, with `bytes` of payload in all.
    pub fn sent_batch(&self, messages: u64, bytes: u64) {
        if messages > 0 {
            self.messages_sent.fetch_add(messages, Relaxed);
            self.bytes_sent.fetch_add(bytes, Relaxed);
        }
    }

    /// `limit` has refused or delayed a client or a message.
    pub fn refused(&self, limit: TenantLimit) {
        self.refusals[limit as usize].fetch_add(1, Relaxed);
    }

    /// Counts a connection until the result is dropped. If the tenant has `limit` connections
    /// already, counts a refusal instead.
    #[must_use]
    pub fn connect(self: &Arc<Self>, limit: Option<u32>) -> Option<TenantConnection> {
        let open_max = limit.map_or(u64::MAX, u64::from);
        let one_more = |open: u64| (open < open_max).then(|| open + 1);
        let counted = self.connections.try_update(Relaxed, Relaxed, one_more);
        if counted.is_err() {
            self.refused(TenantLimit::Connections);
            return None;
        }
        Some(TenantConnection(Arc::clone(self)))
    }

    /// Whether a device that no shard knows fits into `limit`. If so, it counts from now on, so
    /// that many new devices at once cannot pass the limit. Otherwise a refusal is counted.
    #[must_use]
    pub fn admit_device(&self, key: &str, limit: u32) -> bool {
        let mut devices = self.devices.lock();
        if devices.admitted.contains_key(key) {
            return true;
        }
        if devices.total() >= u64::from(limit) {
            self.refused(TenantLimit::Devices);
            return false;
        }
        devices.admitted.insert(key.into(), 0);
        true
    }

    /// Notes a count of the tenant's devices in the shards, by their keys.
    pub fn set_devices(&self, keys: &HashSet<Arc<str>>) {
        self.set_device_count(keys.len() as u64, |key| keys.contains(key));
    }

    /// Notes a count of the tenant's devices in the shards. `is_counted` tells whether it includes
    /// one of the [new devices](TenantMeter::new_devices).
    pub fn set_device_count(&self, count: u64, is_counted: impl Fn(&str) -> bool) {
        let mut devices = self.devices.lock();
        devices.counted = count;
        devices.admitted.retain(|key, counts| {
            *counts += 1;
            *counts < ADMITTED_COUNTS_MAX && !is_counted(key)
        });
    }

    /// The keys of the devices that this node has admitted, and that no count has found yet.
    #[must_use]
    pub fn new_devices(&self) -> Vec<String> {
        let devices = self.devices.lock();
        let keys = devices.admitted.keys();
        keys.map(|key| (**key).to_owned()).collect()
    }

    /// The tenant's devices in the whole cluster at the last count.
    #[must_use]
    pub fn counted_devices(&self) -> u64 {
        self.devices.lock().counted
    }

    /// The same with the devices that this node has admitted since.
    #[must_use]
    pub fn devices(&self) -> u64 {
        self.devices.lock().total()
    }

    /// Open connections on this node.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }

    /// How often `limit` has refused a client or a message.
    #[must_use]
    pub fn refusals(&self, limit: TenantLimit) -> u64 {
        self.refusals[limit as usize].load(Relaxed)
    }

    #[must_use]
    pub fn traffic(&self) -> TenantTraffic {
        TenantTraffic {
            messages_received: self.messages_received.load(Relaxed),
            bytes_received: self.bytes_received.load(Relaxed),
            messages_sent: self.messages_sent.load(Relaxed),
            bytes_sent: self.bytes_sent.load(Relaxed),
        }
    }
}

/// One open connection in the count of its tenant.
#[derive(Debug)]
pub struct TenantConnection(Arc<TenantMeter>);

impl TenantConnection {
    #[must_use]
    pub fn meter(&self) -> &Arc<TenantMeter> {
        &self.0
    }
}

impl Drop for TenantConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Relaxed);
    }
}

/// The meters, by tenant. No tenant's name is ever freed, so no meter is removed. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TenantUsage(Arc<RwLock<BTreeMap<Arc<str>, Arc<TenantMeter>>>>);

impl TenantUsage {
    /// The meter of `tenant`, which must be the name of a tenant of the cluster.
    #[must_use]
    pub fn meter(&self, tenant: &str) -> Arc<TenantMeter> {
        let known = self.0.read().get(tenant).cloned();
        known.unwrap_or_else(|| Arc::clone(self.0.write().entry(tenant.into()).or_default()))
    }

    /// All meters so far, also those of removed tenants.
    #[must_use]
    pub fn meters(&self) -> BTreeMap<Arc<str>, Arc<TenantMeter>> {
        self.0.read().clone()
    }

    /// See [`TenantMeter::devices`].
    #[must_use]
    pub fn devices(&self, tenant: &str) -> u64 {
        self.0.read().get(tenant).map_or(0, |meter| meter.devices())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_connection_makes_room_for_another() {
        let meter = TenantUsage::default().meter("acme");
        let first = meter.connect(Some(1));
        assert!(first.is_some() && meter.connect(Some(1)).is_none());
        drop(first);
        assert!(meter.connect(Some(1)).is_some());
        assert_eq!(meter.refusals(TenantLimit::Connections), 1);
    }

    #[test]
    fn new_devices_count_before_the_shards_have_them() {
        let usage = TenantUsage::default();
        let meter = usage.meter("acme");
        let counted = HashSet::from(["acme/car".into()]);
        meter.set_devices(&counted);
        assert!(meter.admit_device("acme/van", 2) && meter.admit_device("acme/van", 2));
        meter.set_devices(&counted);
        assert!(!meter.admit_device("acme/bus", 2));
        assert_eq!((usage.devices("acme"), usage.devices("other")), (2, 0));
    }
}
