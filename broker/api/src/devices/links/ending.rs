//! The end of a link: its device has entered the fence, or its time is over.
//!
//! Each request checks both, so a link ends at once on every node. Each node also writes the
//! arrivals into the links, because the history may be shorter than a link, and deletes the links
//! whose time is over. The leader alone would not do: it may have no API, or an earlier release.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{AlertKind, DeviceView};
use meridian_shard::{MetaState, facts, log};

use super::stored::{self, StoredLink};
use crate::history::stored::StoredEvents;
use crate::http::request::Parameters;
use crate::{Api, device_states, history};

const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// A link says for so long that its device has arrived.
const ARRIVED_SHOWN_MS: i64 = 3_600_000;
/// Pages of events that one search for an arrival reads.
const PAGES_MAX: usize = 10;

/// The results of the last searches in the history, by link: the time of the device's last fix
/// then, and of its arrival. Requests without a sign-in thus cost one search for each fix at most.
#[derive(Default)]
pub struct ArrivalSearches(parking_lot::Mutex<HashMap<String, (i64, Option<i64>)>>);

/// When the device has arrived. `device` must have been read before the call: its position is then
/// one from before the arrival if the result is `None`.
pub(super) async fn arrival_ms(
    api: &Api,
    link: &StoredLink,
    device: Option<&DeviceView>,
) -> Result<Option<i64>, HttpProblem> {
    let (None, Some(fence), Some(device)) = (link.arrived_ms, &link.fence, device) else {
        return Ok(link.arrived_ms);
    };
    let (searches, fix_ms) = (&api.arrival_searches.0, device.last.ts_ms);
    let known = searches.lock().get(link.id()).copied();
    let entered_ms = match known {
        Some((searched_ms, found)) if searched_ms == fix_ms || found.is_some() => found,
        _ => first_entry_ms(api, link, fence).await?,
    };
    // A device also enters without a new fix, when the fence grows or a waiting time ends.
    let is_inside = device.fences.iter().any(|id| **id == **fence);
    let arrived_ms = entered_ms.or(is_inside.then_some(fix_ms));
    let id = link.id().to_owned();
    searches.lock().insert(id, (fix_ms, arrived_ms));
    Ok(arrived_ms)
}

/// The time of the first alert since the link was made that has the device enter the fence.
async fn first_entry_ms(
    api: &Api,
    link: &StoredLink,
    fence: &str,
) -> Result<Option<i64>, HttpProblem> {
    let keys = api.node.cluster.agreed.device_keys();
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
    let since = ("since".to_owned(), (link.last_fix_ms + 1).to_string());
    let mut cursor = None;
    for _ in 0..PAGES_MAX {
        let parameters = Parameters::of([since.clone()].into_iter().chain(cursor).collect());
        let rows = StoredEvents::AlertsOfDevices(vec![link.device_key.clone()]);
        let page = history::page(
            api,
            (&parameters, &VisibleRegions::default()),
            (rows, 1),
            pick.clone(),
        )
        .await?;
        match (page.data.first(), page.meta.cursor) {
            (None, Some(next)) => cursor = Some(("cursor".to_owned(), next)),
            (found, _) => return Ok(found.copied()),
        }
    }
    Err(HttpProblem::unavailable(
        "the history is not ready: try again later",
    ))
}

/// Runs for ever, and ends the links for customers that are due.
pub async fn end_customer_links(api: Arc<Api>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        // Late positions may have added an arrival without a newer fix, so only arrivals are kept.
        let is_kept = |id: &String, (_, arrived_ms): &mut (i64, Option<i64>)| {
            arrived_ms.is_some() && stored::by_id(&api.node, id).is_some()
        };
        api.arrival_searches.0.lock().retain(is_kept);
        for link in stored::all(&api.node) {
            if let Err(problem) = end_if_due(&api, &link).await {
                let link = link.id();
                tracing::debug!(link, ?problem, "Could not end a customer link yet");
            }
        }
    }
}

async fn end_if_due(api: &Api, link: &StoredLink) -> Result<(), HttpProblem> {
    let now_ms = wall_ms();
    if link.until_ms <= now_ms {
        return stored::remove(&api.node, link).await;
    }
    if link.fence.is_none() || link.arrived_ms.is_some() {
        return Ok(());
    }
    let device = device_states::view(&api.node, &link.device_key).await?;
    let arrived_ms = arrival_ms(api, link, device.as_ref()).await?;
    if arrived_ms == link.arrived_ms {
        return Ok(());
    }
    let ended = StoredLink {
        arrived_ms,
        until_ms: link.until_ms.min(now_ms + ARRIVED_SHOWN_MS),
        ..link.clone()
    };
    let key = link.key();
    // Meanwhile, a user may have revoked the link, or another node may have ended it.
    let plan = |meta: &MetaState| {
        let known: Option<StoredLink> = meta.facts().json(&key);
        let open = known.filter(|known| known.arrived_ms.is_none());
        open.map(|_| facts::put_json(&key, &ended)).ok_or(())
    };
    let saved = api.node.cluster.meta.update(plan).await.map(drop);
    saved.map_err(|error| HttpProblem::unavailable(error.to_string()))
}
