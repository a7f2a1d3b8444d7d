//! Writes the settings and the fences into the logs of the shards.
//!
//! `meta group, configuration ─► **settings** ─► the shard's log`.
//!
//! All data that affect the judgement of positions are in the log, so that all replicas get the
//! same result.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_base::runtime;
use meridian_shard::{MetaState, log};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Tracking, fence_changes};
use crate::agreed::LogVersion;
use crate::router::ShardIndex;

/// Interval between two checks of a shard, in addition to the checks after changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the settings and the fences of a shard equal to those of the meta group, while this node
/// leads the shard.
///
/// `changed` follows the changes of `meta`.
pub async fn run(
    tracking: Arc<Tracking>,
    (meta, mut changed): (Arc<Mutex<MetaState>>, watch::Receiver<u64>),
    index: ShardIndex,
    mut stop: watch::Receiver<bool>,
) {
    let shard = tracking.shards.get(index);
    let mut leads = shard.leading.watch();
    while !*stop.borrow() {
        changed.mark_unchanged();
        leads.mark_unchanged();
        let has_format_7 = match shard.leading.leads() {
            true => tracking.log_format.may_write(LogVersion::V7).await,
            // A node that joins may not know all members yet.
            false => tracking.log_format.has_begun(LogVersion::V7).await,
        };
        (tracking.shards.have_format_7).fetch_or(has_format_7, Ordering::AcqRel);
        if shard.leading.leads() {
            let present = *shard.state.lock().settings();
            let agreed = tracking.agreed.settings();
            let mut settings = agreed.in_log_of_format(has_format_7 || present.infers_unseen);
            settings.devices_by_tenant |= present.devices_by_tenant;
            if settings != present {
                let proposed = shard.propose(log::command::Body::Settings(settings)).await;
                if let Err(error) = proposed {
                    tracing::debug!(shard = shard.name, %error, "Could not log the settings yet");
                }
            }
            if let Err(error) = fence_changes::update(&tracking, shard, &meta).await {
                tracing::debug!(shard = shard.name, %error, "Could not update the fences yet");
            }
        }
        let is_leader = shard.leading.leads();
        tokio::select! {
            biased;
            () = runtime::sleep_interval(POLL_INTERVAL), if is_leader || !has_format_7 => {}
            _ = changed.changed() => {}
            _ = leads.changed() => {}
            _ = stop.changed() => {}
        }
    }
}
