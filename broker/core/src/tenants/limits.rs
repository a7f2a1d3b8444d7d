//! The limits of a tenant on the path of a message: its rate, and the number of its devices.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_base::bucket::Bucket;
use meridian_base::runtime;
use meridian_mqtt::topic::TopicName;
use parking_lot::Mutex;

use super::topics::owner_of;
use crate::decision::PublicationRefusal;
use crate::router::RoutedMessage;
use crate::shards::CommandRefusal;
use crate::tenant_usage::{TenantLimit, TenantMeter, TenantUsage};
use crate::tracking::Tracking;

/// So many bytes of positions count as one message. Their number is known only after decoding.
const COUNTED_BYTES: usize = 1 << 10;

/// The bucket of a tenant on this node, with the rate for which it was made.
type TenantBucket = Arc<Mutex<Option<(u32, Bucket)>>>;

/// The buckets of all tenants that have had clients on this node.
#[derive(Debug, Default)]
pub struct TenantRates(Mutex<HashMap<Arc<str>, TenantBucket>>);

impl TenantRates {
    /// Returns what a client of `tenant` keeps until the tenant changes.
    #[must_use]
    pub fn join(&self, tenant: Arc<Tenant>, usage: &TenantUsage) -> ClientTenant {
        let bucket = Arc::clone(self.0.lock().entry(Arc::clone(&tenant.name)).or_default());
        ClientTenant {
            meter: usage.meter(&tenant.name),
            bucket,
            tenant,
        }
    }
}

/// The tenant of a client, with the counts that all its clients on this node share.
#[derive(Debug, Clone)]
pub struct ClientTenant {
    pub tenant: Arc<Tenant>,
    pub meter: Arc<TenantMeter>,
    bucket: TenantBucket,
}

impl ClientTenant {
    /// Takes a publication from the rate, on credit if need be. Returns when the next one may be
    /// taken; `None` means at once. So a long message of positions is accepted whole, and the next
    /// messages wait for it.
    #[must_use]
    pub fn take_rate(&self, tracking: &Tracking, message: &RoutedMessage) -> Option<Instant> {
        self.with_bucket(|bucket, now| {
            let count = message.payload.len() / COUNTED_BYTES;
            let is_long = count > 1 && tracking.reads(&message.topic);
            bucket.take(if is_long { count as u64 } else { 1 }, now)
        })
    }

    /// Returns when the next publication may be taken; `None` means at once.
    #[must_use]
    pub fn ready(&self) -> Option<Instant> {
        self.with_bucket(|bucket, now| bucket.ready(now))
    }

    fn with_bucket(
        &self,
        ask: impl FnOnce(&mut Bucket, Instant) -> Option<Instant>,
    ) -> Option<Instant> {
        let rate = self.tenant.limits.publish_rate?;
        let now = runtime::now();
        let mut kept = self.bucket.lock();
        kept.take_if(|(former, _)| *former != rate);
        let (_, bucket) = kept.get_or_insert_with(|| (rate, Bucket::new(rate.into(), now)));
        let ready = ask(bucket, now)?;
        self.meter.refused(TenantLimit::PublishRate);
        Some(ready)
    }
}

/// Whether a message to `topic` keeps `tenant` within its limit of devices. If it is the first
/// one of a device, the device counts from now on. `None` if other nodes must be asked: see
/// [`admits_device`].
#[must_use]
pub fn try_admit_device(
    tracking: &Tracking,
    usage: &TenantUsage,
    tenant: &Tenant,
    topic: &TopicName,
) -> Option<bool> {
    let Some(limit) = tenant.limits.devices else {
        return Some(true);
    };
    let Some((region, device)) = tracking.geo.input(topic) else {
        return Some(true);
    };
    let key = tracking.device_key(region, device);
    // Most devices are in the shard of their topic, so the other shards are seldom locked.
    let shard = tracking.shards.get(tracking.shards.map().of_topic(topic));
    let exists = tracking.is_known_in(shard, region, &key) || tracking.has_device(&key)?;
    Some(exists || usage.meter(&tenant.name).admit_device(&key, limit))
}

/// Does the same as [`try_admit_device`], and asks other nodes if it must.
///
/// # Errors
/// [`CommandRefusal::Unavailable`] if a shard that may have the device has no leader.
pub async fn admits_device(
    tracking: &Tracking,
    usage: &TenantUsage,
    tenant: &Tenant,
    topic: &TopicName,
) -> Result<bool, CommandRefusal> {
    if let Some(is_admitted) = try_admit_device(tracking, usage, tenant, topic) {
        return Ok(is_admitted);
    }
    let (Some(limit), Some((region, device))) = (tenant.limits.devices, tracking.geo.input(topic))
    else {
        return Ok(true);
    };
    let key = tracking.device_key(region, device);
    let exists = tracking.exists(&key).await?;
    Ok(exists || usage.meter(&tenant.name).admit_device(&key, limit))
}

/// The positions in a message to a feed, as if each device had published its own. In the feed of a
/// tenant, positions outside its regions and beyond its limit of devices are dropped: the payload
/// may name any device, and the name may decide the region.
///
/// # Errors
/// Same as [`admits_device`].
pub async fn allowed_reports(
    accounts: &ClusterAccounts,
    tracking: &Tracking,
    usage: &TenantUsage,
    message: &RoutedMessage,
) -> Result<Vec<RoutedMessage>, CommandRefusal> {
    let reports = tracking.reports(message);
    let owner = accounts.has_tenants();
    let owner = owner.then(|| owner_of(accounts, tracking, &message.topic));
    let Some(tenant) = owner.flatten() else {
        return Ok(reports);
    };
    let mut allowed = Vec::with_capacity(reports.len());
    for report in reports {
        let input = tracking.geo.input(&report.topic);
        let refusal = if !input.is_some_and(|(region, _)| tenant.has_region(region)) {
            PublicationRefusal::NotAuthorized
        } else if !admits_device(tracking, usage, &tenant, &report.topic).await? {
            PublicationRefusal::TooManyDevices
        } else {
            allowed.push(report);
            continue;
        };
        metrics::counter!("meridian_messages_dropped_total", "reason" => refusal.label())
            .increment(1);
    }
    Ok(allowed)
}
