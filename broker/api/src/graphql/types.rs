//! The types that only GraphQL has. All others are the answers and filters of the REST routes.

use async_graphql::{Enum, Object, OutputType, SimpleObject};
use serde::Serialize;
use serde_json::Value;

use crate::devices::DeviceAnswer;
use crate::devices::positions::PositionAnswer;
use crate::history::schemas::{AlertAnswer, ReportedPosition};
use crate::http::answer::{Long, PageMeta, Paged};
use crate::vehicles::VehicleAnswer;

#[Object(
    concrete(name = "PositionPage", params(PositionAnswer)),
    concrete(name = "DevicePage", params(DeviceAnswer)),
    concrete(name = "VehiclePage", params(VehicleAnswer)),
    concrete(name = "Track", params(ReportedPosition)),
    concrete(name = "AlertPage", params(AlertAnswer)),
    concrete(name = "FencePage", params(VersionedFence))
)]
impl<T: OutputType> Paged<T> {
    async fn data(&self) -> &Vec<T> {
        &self.data
    }

    async fn meta(&self) -> &PageMeta {
        &self.meta
    }
}

/// A fence as GeoJSON
#[derive(SimpleObject)]
#[graphql(name = "Fence")]
pub(super) struct VersionedFence {
    pub(super) id: String,
    /// Revision of the last change
    pub(super) rev: Long,
    /// The GeoJSON Feature
    pub(super) feature: Value,
}

/// A message of the subscription to fences. It has one of keep, fence and removed
#[derive(SimpleObject)]
pub(super) struct FenceChange {
    /// Revision of the list of fences
    pub(super) revision: Long,
    /// First message: ids of the present fences, which follow. Forget all others
    pub(super) keep: Option<Vec<String>>,
    /// A present fence, or one that was added or changed
    pub(super) fence: Option<VersionedFence>,
    /// Id of a fence that was removed
    pub(super) removed: Option<String>,
}

/// A fence that was stored
#[derive(SimpleObject)]
#[graphql(name = "StoredFence")]
pub(super) struct StoredRevision {
    /// The new revision of the fence
    pub(super) rev: Long,
    /// Properties without effect, such as misspelt ones
    pub(super) warnings: Vec<String>,
}

/// The order of events from the event logs
#[derive(Enum, Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Order {
    Newest,
    Oldest,
}
