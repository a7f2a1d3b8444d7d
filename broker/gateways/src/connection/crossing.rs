//! Fixes of a device whose state may be in another shard than the one that they go to.
//!
//! `publish ─► **crossing** ─► the device's state moves ─► the leader's admission`.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::ShardIndex;
use meridian_core::shards::{CommandRefusal, FixesPublish, SLOW_COMMAND_TIMEOUT, Shard};
use meridian_core::tracking::DeviceHome;
use meridian_mqtt::reason::ReasonCode;

use super::devices::ConnectionDevices;

/// A device whose fixes the client publishes.
pub(super) struct PublishedDevice {
    /// The key of the device.
    pub(super) key: String,
    /// Set if its state may be in another shard than the one that its fixes go to: its region, and
    /// the shards in which earlier fixes from this connection must be applied first.
    pub(super) crossing: Option<(String, BTreeSet<ShardIndex>)>,
    /// See [`meridian_core::shards::FixesItem::presumes_home`].
    pub(super) presumes_home: bool,
}

impl PublishedDevice {
    /// Looks up where the state of a device is, and notes that fixes of the device go to `shard`.
    pub(super) fn locate(
        devices: &mut ConnectionDevices,
        broker: &Broker,
        shard: ShardIndex,
        region: &str,
        device: &str,
    ) -> PublishedDevice {
        let key = broker.tracking.device_key(region, device).into_owned();
        let home = (broker.tracking).home(broker.shards.get(shard), region, device);
        let is_at_home = home != DeviceHome::Unknown
            && !devices.comes_from_another(shard, &key)
            && (!devices.is_first(shard, &key) || broker.tracking.is_newest_in(shard, &key));
        let mut before = (!is_at_home).then(|| devices.shards_of(&key));
        devices.note(shard, &key);
        match &mut before {
            // To wait for a shard costs a log entry, and under overload seconds. A new device may
            // send many messages until it has a state, and one whose messages are all unusable
            // never gets it. Messages for one region keep their order without that wait.
            Some(before) if !broker.tracking.knows_device(&key) => {
                if devices.stays_in(region, &key) {
                    before.remove(&shard);
                }
                before.retain(|shard| broker.shards.get(*shard).has_fixes_under_way(&key));
            }
            _ => devices.forget_region(&key),
        }
        let crossing = before.map(|before| (region.to_owned(), before));
        PublishedDevice {
            key,
            crossing,
            presumes_home: home == DeviceHome::Presumed,
        }
    }
}

/// Fixes of a device whose state may be in another shard.
pub(super) struct Crossing {
    pub(super) region: String,
    /// The shards in which earlier fixes of the device from this connection may be under way.
    pub(super) before: BTreeSet<ShardIndex>,
    pub(super) fixes: Box<FixesPublish>,
}

impl Crossing {
    /// Moves the device's state to `shard` after the fixes that were published before, and then
    /// submits these fixes.
    pub(super) async fn submit(mut self, broker: &Broker, shard: ShardIndex) {
        let device = self.fixes.device.clone();
        let arrived = self.wait_for_earlier_fixes(broker, shard).await;
        if arrived.is_err() || self.fixes.is_refused() {
            return self.fixes.send_result(Err(CommandRefusal::Unavailable));
        }
        // The devices of one tick share their questions to the leaders.
        if !broker.is_alone
            && self
                .fixes
                .publisher()
                .is_some_and(|(session, _)| session.publishes_seldom())
            && let Some(due) = broker.shards.get(shard).ticks.next_search()
        {
            runtime::sleep_until(due).await;
        }
        let tracking = &broker.tracking;
        let brought = match tracking.bring_for_fixes(&device, &self.region, shard).await {
            Ok(brought) => brought,
            Err(refused) => return self.fixes.send_result(Err(refused)),
        };
        self.fixes.item.presumes_home = brought.presumes_home;
        let publisher = self.fixes.publisher();
        let publisher = publisher.map(|(session, connection)| (Arc::clone(session), connection));
        tracking.send_fixes(shard, self.fixes).await;
        // Until the log has returned these fixes, the next ones could overtake them.
        let shard = broker.shards.get(shard);
        if brought.has_stayed
            && unless_stalled(shard, shard.drained()).await.is_err()
            && let Some((session, connection)) = publisher
        {
            session.refuse(connection, ReasonCode::ServerUnavailable);
        }
    }

    /// Earlier fixes of the device may not be in the log yet, and must not be overtaken. They may
    /// have been redirected to the shard that has the device.
    async fn wait_for_earlier_fixes(
        &self,
        broker: &Broker,
        to: ShardIndex,
    ) -> Result<(), CommandRefusal> {
        let (device, tracking) = (&self.fixes.device, &broker.tracking);
        loop {
            // The log of `to` may rest while the region moves out of it.
            let redirected = tracking.redirects.until_done(device);
            let redirected = broker.shards.get(to).unless_isolated(redirected).await;
            redirected.ok_or(CommandRefusal::Unavailable)?;
            let mut before = self.before.clone();
            before.extend(tracking.shards_before_move(device));
            for shard in before {
                let shard = broker.shards.get(shard);
                unless_stalled(shard, shard.drained()).await?;
            }
            if !tracking.redirects.has(device) {
                return Ok(());
            }
        }
    }
}

/// Runs `work`, which waits for `shard`, unless its log stands still or this node is isolated.
async fn unless_stalled(
    shard: &Shard,
    work: impl Future<Output = Result<(), CommandRefusal>>,
) -> Result<(), CommandRefusal> {
    let done = shard.timeout_without_progress(SLOW_COMMAND_TIMEOUT, work);
    let done = shard.unless_isolated(done).await.and_then(Result::ok);
    done.unwrap_or(Err(CommandRefusal::Unavailable))
}
