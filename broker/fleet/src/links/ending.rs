//! The end of a link: its device has entered the fence, or its time is over.
//!
//! Each request checks both, so a link ends at once on every node. Each node also writes the
//! arrivals into the links, because the history may be shorter than a link, and deletes the links
//! whose time is over. That is no duty of the leader: an arrival without a new fix may be known
//! only to the node that saw it, and a leader of release 0.3 sweeps only if it has an API.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_geo_engine::{AlertKind, DeviceView};
use meridian_node::node::Node;
use meridian_queries::device_states;
use meridian_queries::history::{self, EventOrder, HistoryRequest, StoredEvents, TimeRange};
use meridian_shard::log;

use super::error::{ArrivalError, CustomerLinkError};
use super::stored::{self, StoredLink};

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// A link says for so long that its device has arrived.
const ARRIVED_SHOWN_MS: i64 = 3_600_000;
/// A search that has found no arrival counts for so long. Late positions may add one without a
/// newer fix.
const SEARCH_AGE_MAX: Duration = Duration::from_millis(500);
/// Pages of events that one search for an arrival reads.
const PAGES_MAX: usize = 10;

/// The last searches in the history, by link. They limit the cost of requests without a sign-in.
#[derive(Default)]
pub struct ArrivalSearches(parking_lot::Mutex<HashMap<String, ArrivalSearch>>);

#[derive(Clone, Copy)]
struct ArrivalSearch {
    begun: Instant,
    /// The time of the device's last fix then.
    fix_ms: i64,
    arrived_ms: Option<i64>,
}

impl ArrivalSearch {
    fn holds_at(&self, fix_ms: i64) -> bool {
        self.arrived_ms.is_some()
            || self.fix_ms == fix_ms && runtime::since(self.begun) < SEARCH_AGE_MAX
    }
}

/// When the device has arrived. `device` must have been read before the call: its position is then
/// one from before the arrival if the result is `None`.
pub(super) async fn arrival_ms(
    node: &Arc<Node>,
    searches: &ArrivalSearches,
    link: &StoredLink,
    device: Option<&DeviceView>,
) -> Result<Option<i64>, ArrivalError> {
    let (None, Some(fence), Some(device)) = (link.arrived_ms, &link.fence, device) else {
        return Ok(link.arrived_ms);
    };
    let (searches, fix_ms) = (&searches.0, device.last.ts_ms);
    let known = searches.lock().get(link.id()).copied();
    let (begun, entered_ms) = match known.filter(|known| known.holds_at(fix_ms)) {
        Some(known) => (known.begun, known.arrived_ms),
        None => (runtime::now(), first_entry_ms(node, link, fence).await?),
    };
    // A device also enters without a new fix, when the fence grows or a waiting time ends.
    let is_inside = device.fences.iter().any(|id| **id == **fence);
    let arrived_ms = entered_ms.or(is_inside.then_some(fix_ms));
    let id = link.id().to_owned();
    let search = ArrivalSearch {
        begun,
        fix_ms,
        arrived_ms,
    };
    searches.lock().insert(id, search);
    Ok(arrived_ms)
}

/// The time of the first alert since the link was made that has the device enter the fence.
async fn first_entry_ms(
    node: &Arc<Node>,
    link: &StoredLink,
    fence: &str,
) -> Result<Option<i64>, ArrivalError> {
    let keys = node.cluster.agreed.device_keys();
    let (key, fence) = (link.device_key.clone(), fence.to_owned());
    let pick = move |event: &log::Event| {
        let log::event::Body::Alert(alert) = event.body.as_ref()? else {
            return None;
        };
        let is_entry = alert.r#type == AlertKind::GeofenceEnter.as_str()
            && alert.fence.as_ref()?.id == fence
            && keys.key(&alert.region, &alert.device) == key;
        is_entry.then_some((alert.ts_ms, alert.ts_ms))
    };
    let range = TimeRange {
        since_ms: link.last_fix_ms + 1,
        until_ms: i64::MAX,
    };
    let mut cursor = None;
    for _ in 0..PAGES_MAX {
        let request = HistoryRequest {
            events: StoredEvents::AlertsOfDevices(vec![link.device_key.clone()]),
            range,
            order: EventOrder::OldestFirst,
            cursor,
            limit: 1,
        };
        let page = history::page(node, Scope::cluster(), request, pick.clone()).await?;
        match (page.results.first(), page.cursor) {
            (None, Some(next)) => cursor = Some(next),
            (found, _) => return Ok(found.copied()),
        }
    }
    Err(ArrivalError::SearchTooLong)
}

/// Runs for ever, and ends the links for customers that are due.
pub(super) async fn sweep(node: Arc<Node>, searches: Arc<ArrivalSearches>) {
    loop {
        runtime::sleep(SWEEP_INTERVAL).await;
        let is_kept = |id: &String, _: &mut ArrivalSearch| stored::all(&node).get(id).is_some();
        searches.0.lock().retain(is_kept);
        for link in stored::all(&node).list() {
            if let Err(error) = end_if_due(&node, &searches, &link).await {
                let link = link.id();
                tracing::debug!(link, %error, "Could not end a customer link yet");
            }
        }
    }
}

async fn end_if_due(
    node: &Arc<Node>,
    searches: &ArrivalSearches,
    link: &StoredLink,
) -> Result<(), CustomerLinkError> {
    let now_ms = wall_ms();
    if link.until_ms <= now_ms {
        stored::all(node).remove(link.id()).await?;
        return Ok(());
    }
    if link.fence.is_none() || link.arrived_ms.is_some() {
        return Ok(());
    }
    let device = device_states::view(node, Scope::cluster(), &link.device_key).await?;
    let arrived_ms = arrival_ms(node, searches, link, device.as_ref()).await?;
    if arrived_ms == link.arrived_ms {
        return Ok(());
    }
    // Meanwhile, another node may have ended the link.
    let ended = |known: &StoredLink| {
        known.arrived_ms.is_none().then(|| StoredLink {
            arrived_ms,
            until_ms: known.until_ms.min(now_ms + ARRIVED_SHOWN_MS),
            ..known.clone()
        })
    };
    stored::all(node).update(link.id(), ended).await?;
    Ok(())
}
