//! Makes, lists and revokes the links of a scope.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;
use serde::Deserialize;
use utoipa::ToSchema;

use super::error::CustomerLinkError;
use super::stored::{self, StoredLink};
use crate::named_device::{CoveredDevice, NamedDevice};

const DAYS_MAX: i64 = 30;
const DAY_MS: i64 = 24 * 3_600_000;
const LABEL_CHARS_MAX: usize = 100;

/// The body of `POST customer-links`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CustomerLinkRequest {
    device: String,
    /// Required if devices of different regions have the same id (`geo.device_scope`).
    region: Option<String>,
    /// The end of the link, epoch milliseconds; at most 30 days from now.
    until: i64,
    /// Id of a fence. The link ends earlier when the device enters it.
    pub fence: Option<String>,
    /// The title of the customer's page, such as the number of an order; at most 100 characters.
    label: Option<String>,
}

/// A new link with its token, which the cluster does not keep.
pub struct AddedLink {
    pub link: Arc<StoredLink>,
    pub token: String,
}

/// Makes a link. Its fence has its whole id.
pub async fn add(
    node: &Node,
    scope: &Scope,
    wanted: CustomerLinkRequest,
) -> Result<AddedLink, CustomerLinkError> {
    let now_ms = wall_ms();
    check(&wanted, now_ms)?;
    let device = NamedDevice {
        name: &wanted.device,
        region: wanted.region.as_deref(),
    };
    let CoveredDevice { key, view } = device.find(node, scope).await?;
    if let Some(fence) = &wanted.fence {
        check_fence(node, fence, &wanted.device, &view)?;
    }
    let token = stored::new_token();
    let link = StoredLink {
        token_hash: stored::hash(token.as_bytes()),
        device_key: key,
        region: view.region,
        regions: scope.regions().clone(),
        label: wanted.label.filter(|label| !label.trim().is_empty()),
        fence: wanted.fence,
        last_fix_ms: view.last.ts_ms,
        by: scope.user().map(str::to_owned),
        created_ms: now_ms,
        until_ms: wanted.until,
        arrived_ms: None,
    };
    let id = link.id().to_owned();
    let link = node.table(scope).insert_new(&id, link).await?;
    Ok(AddedLink { link, token })
}

fn check(wanted: &CustomerLinkRequest, now_ms: i64) -> Result<(), CustomerLinkError> {
    if !(now_ms + 1..=now_ms + DAYS_MAX * DAY_MS).contains(&wanted.until) {
        return Err(CustomerLinkError::Until { days_max: DAYS_MAX });
    }
    if wanted.label.as_deref().unwrap_or_default().chars().count() > LABEL_CHARS_MAX {
        return Err(CustomerLinkError::Label {
            chars_max: LABEL_CHARS_MAX,
        });
    }
    Ok(())
}

/// Checks that the device can arrive in a fence.
fn check_fence(
    node: &Node,
    id: &str,
    name: &str,
    view: &DeviceView,
) -> Result<(), CustomerLinkError> {
    let key = node.broker.tracking.device_key(&view.region, name);
    let (fence, device) = (id.to_owned(), name.to_owned());
    let meta = node.cluster.meta.lock();
    let found = meta.fences().get(id);
    if !found.is_some_and(|(_, fence)| fence.concerns(&view.region, &key)) {
        Err(CustomerLinkError::UnknownFence { fence, device })
    } else if view.fences.iter().any(|inside| **inside == *id) {
        Err(CustomerLinkError::InFence { fence, device })
    } else {
        Ok(())
    }
}

/// The links whose time is not over; with `device`, only those of the devices with that name.
pub async fn list(
    node: &Node,
    scope: &Scope,
    device: Option<&str>,
) -> Result<Vec<Arc<StoredLink>>, QueryFailure> {
    let now_ms = wall_ms();
    let mut links = stored::all(node).list();
    links.retain(|link| {
        now_ms < link.until_ms
            && device.is_none_or(|device| device == device_name(&link.device_key))
    });
    seen(node, scope, links).await
}

/// Ends a link, and returns it.
pub async fn revoke(
    node: &Node,
    scope: &Scope,
    id: &str,
) -> Result<Arc<StoredLink>, CustomerLinkError> {
    // This node may not have a new link yet, and an unknown link would pass for an ended one.
    if !node.cluster.meta.catch_up().await {
        return Err(CustomerLinkError::NoLeader);
    }
    let all = stored::all(node);
    let link = seen(node, scope, Vec::from_iter(all.get(id))).await?.pop();
    let link = link.ok_or_else(|| CustomerLinkError::Unknown { id: id.to_owned() })?;
    all.remove(id).await?;
    Ok(link)
}

/// The links that were made in a region of the scope, or whose device is in one now. The table of
/// the scope would have only the former.
async fn seen(
    node: &Node,
    scope: &Scope,
    mut links: Vec<Arc<StoredLink>>,
) -> Result<Vec<Arc<StoredLink>>, QueryFailure> {
    let mut keys = Vec::new();
    for link in links.iter().filter(|link| !scope.has_region(&link.region)) {
        keys.push(link.device_key.clone());
    }
    let states = DeviceStates::read(node, scope, &keys).await?;
    links.retain(|link| scope.has_region(&link.region) || states.view(&link.device_key).is_some());
    Ok(links)
}
