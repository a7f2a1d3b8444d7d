//! Opens a link for its customer. The token takes the place of a scope.

use std::sync::Arc;

use meridian_auth::{Scope, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_geo_engine::DeviceView;
use meridian_node::node::Node;
use meridian_queries::device_states;
use meridian_queries::gaps;

use super::ending::{self, ArrivalSearches};
use super::error::ArrivalError;
use super::stored;

/// The present state of a link. Times are epoch milliseconds.
pub struct OpenedLink {
    pub label: Option<String>,
    pub until_ms: i64,
    pub has_destination: bool,
    pub arrived_ms: Option<i64>,
    /// `None` after the arrival, and in a region that the creator of the link does not see.
    pub device: Option<DeviceView>,
}

/// Why a link shows nothing. No text has the cause, which may name files of the node.
#[derive(Debug, thiserror::Error)]
pub enum OpenLinkError {
    #[error("this link has ended, or is incomplete: ask its sender for a new one")]
    Ended,
    #[error("try again later")]
    NoLeader,
    #[error("try again later")]
    Arrival(#[from] ArrivalError),
}

impl OperationError for OpenLinkError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Ended => OperationErrorKind::NotFound,
            Self::NoLeader | Self::Arrival(_) => OperationErrorKind::Unavailable,
        }
    }
}

pub async fn open(
    node: &Arc<Node>,
    searches: &ArrivalSearches,
    token: Option<&[u8]>,
) -> Result<OpenedLink, OpenLinkError> {
    // A node without a leader would not learn that the link was revoked.
    if node.cluster.meta.group().status().leader.is_none() {
        return Err(OpenLinkError::NoLeader);
    }
    let link = token.and_then(|token| stored::by_token(node, token));
    let link = link.filter(|link| {
        let tenant = node.broker.auth.cluster().tenant_of_region(&link.region);
        wall_ms() < link.until_ms && tenant.is_none_or(|tenant| tenant.is_active())
    });
    let link = link.ok_or(OpenLinkError::Ended)?;
    // An arrival ends the link also in a region that the link does not show.
    let device = device_states::view(node, Scope::cluster(), &link.device_key).await;
    let device = device.map_err(ArrivalError::Device)?;
    let present = device.iter().map(|device| device.region.clone());
    let visited = VisibleRegions::only(present.chain([link.region.clone()]));
    let arrival = ending::arrival_ms(node, searches, &link, device.as_ref());
    let arrived_ms = gaps::refuse(&visited, arrival).await?;
    Ok(OpenedLink {
        label: link.label.clone(),
        until_ms: link.until_ms,
        has_destination: link.fence.is_some(),
        arrived_ms,
        device: device.filter(|device| arrived_ms.is_none() && link.regions.has(&device.region)),
    })
}
