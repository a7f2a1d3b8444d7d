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
use tokio::sync::Mutex;

use super::error::{ArrivalError, CustomerLinkError};
use super::stored::{self, StoredLink};

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// A link says for so long that its device has arrived.
const ARRIVED_SHOWN_MS: i64 = 3_600_000;
/// Shortest time between two searches for one link. The requests in between share the next one.
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);
/// Longest wait for the searches of other requests, which pile up while they fail.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Pages of events that one search for an arrival reads.
const PAGES_MAX: usize = 10;

/// The last searches in the history, by link. They limit the cost of requests without a sign-in.
#[derive(Default)]
pub struct ArrivalSearches(parking_lot::Mutex<HashMap<String, Arc<Mutex<ArrivalSearch>>>>);

#[derive(Default)]
struct ArrivalSearch {
    begun: Option<Instant>,
    arrived_ms: Option<i64>,
}

impl ArrivalSearches {
    fn of(&self, link: &StoredLink) -> Arc<Mutex<ArrivalSearch>> {
        Arc::clone(self.0.lock().entry(link.id().to_owned()).or_default())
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
    let (asked, search) = (runtime::now(), searches.of(link));
    let turn = runtime::timeout(TURN_TIMEOUT, search.lock()).await;
    let mut search = turn.map_err(|_| ArrivalError::SearchTooLong)?;
    // An earlier search does not count: late positions may add an arrival at any time.
    if search.arrived_ms.is_none() && search.begun <= Some(asked) {
        if let Some(begun) = search.begun {
            runtime::sleep_until(begun + SEARCH_INTERVAL).await;
        }
        let begun = Some(runtime::now());
        let arrived_ms = first_entry_ms(node, link, fence).await?;
        *search = ArrivalSearch { begun, arrived_ms };
    }
    // A device also enters without a new fix, when the fence grows or a waiting time ends.
    if device.fences.iter().any(|id| **id == **fence) {
        search.arrived_ms.get_or_insert(device.last.ts_ms);
    }
    Ok(search.arrived_ms)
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
        (searches.0.lock()).retain(|id, _| stored::all(&node).get(id).is_some());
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
