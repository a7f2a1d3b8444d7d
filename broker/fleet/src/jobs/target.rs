//! The group or the area that a job is for, and the devices that are in it now.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_geo_engine::{Area, Circle, Coordinate, Fence};
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::located::{area_in_query, area_query};
use meridian_queries::questions::{ANSWER_DEVICES_MAX, QueryFailure, ask};
use meridian_shard::vehicles::Vehicles;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A group, an area, or the part of a group in an area. The area is one of `fence`, `near` with
/// `radius_m`, and `bbox`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JobTarget {
    /// A group of vehicles.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    group: Option<String>,
    /// Id of a fence: the devices inside it to which it applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub fence: Option<String>,
    /// Longitude and latitude of the centre of a circle.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<f64>>, nullable = false)]
    near: Option<[f64; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    radius_m: Option<f64>,
    /// West, south, east and north, edges included; with west above east it crosses the
    /// antimeridian.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<f64>>, nullable = false)]
    bbox: Option<[f64; 4]>,
}

impl JobTarget {
    /// Checks everything but the existence of the fence.
    pub fn check(&self) -> Result<(), JobTargetError> {
        const GROUP_BYTES_MAX: usize = 1000;
        let is_place = |lon, lat| Coordinate::from_degrees(lat, lon).is_some();
        let is_box = |[west, south, east, north]: [f64; 4]| {
            is_place(west, south) && is_place(east, north) && south <= north
        };
        let is_name = |group: &String| (1..=GROUP_BYTES_MAX).contains(&group.len());
        let areas = usize::from(self.fence.is_some())
            + usize::from(self.near.is_some())
            + usize::from(self.bbox.is_some());
        if areas > 1 {
            Err(JobTargetError::SeveralAreas)
        } else if self.near.is_some() != self.radius_m.is_some() {
            Err(JobTargetError::IncompleteCircle)
        } else if areas == 0 && self.group.is_none() {
            Err(JobTargetError::Empty)
        } else if !self.group.as_ref().is_none_or(is_name) {
            Err(JobTargetError::Group)
        } else if !self.near.is_none_or(|[lon, lat]| is_place(lon, lat)) {
            Err(JobTargetError::Center)
        } else if self.radius_m.is_some_and(|radius_m| radius_m <= 0.0) {
            Err(JobTargetError::Radius)
        } else if !self.bbox.is_none_or(is_box) {
            Err(JobTargetError::Sides)
        } else {
            Ok(())
        }
    }
}

/// A mistake in a target. Each text continues the name of its field.
#[derive(Debug, thiserror::Error)]
pub enum JobTargetError {
    #[error("use only one of fence, near and bbox")]
    SeveralAreas,
    #[error("a circle needs both near and radius_m")]
    IncompleteCircle,
    #[error("needs group, fence, near or bbox")]
    Empty,
    #[error("is no name of a group")]
    Group,
    #[error("must be a longitude and then a latitude")]
    Center,
    #[error("must be more than 0 metres")]
    Radius,
    #[error("must be west, south, east and north in degrees")]
    Sides,
}

impl OperationError for JobTargetError {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Invalid
    }

    fn field(&self) -> Option<&str> {
        Some(match self {
            Self::SeveralAreas | Self::Empty => "/target",
            Self::IncompleteCircle | Self::Radius => "/target/radius_m",
            Self::Group => "/target/group",
            Self::Center => "/target/near",
            Self::Sides => "/target/bbox",
        })
    }
}

/// Finds the devices of a target by their last positions.
pub struct TargetSearch<'a> {
    node: &'a Node,
    target: &'a JobTarget,
    regions: &'a VisibleRegions,
    fence: Option<Arc<Fence>>,
    fences_revision: u64,
    vehicles: Vehicles,
}

impl<'a> TargetSearch<'a> {
    /// Returns `None` if the fence of the target does not exist.
    pub fn new(node: &'a Node, target: &'a JobTarget, regions: &'a VisibleRegions) -> Option<Self> {
        let meta = node.cluster.meta.lock();
        let fence = match &target.fence {
            Some(id) => Some(Arc::clone(meta.fences().get(id)?.1)),
            None => None,
        };
        Some(TargetSearch {
            node,
            target,
            regions,
            fence,
            fences_revision: meta.fences().revision,
            vehicles: meta.vehicles().clone(),
        })
    }

    fn area(&self) -> Option<Area<'_>> {
        let circle = || {
            let ([lon, lat], radius_m) = self.target.near.zip(self.target.radius_m)?;
            let center = Coordinate::from_degrees(lat, lon)?;
            Some(Area::Circle(Circle { center, radius_m }))
        };
        let fence = self.fence.as_deref().map(Area::Fence);
        fence.or(self.target.bbox.map(Area::Box)).or_else(circle)
    }

    fn is_in_group(&self, key: &str) -> bool {
        let group = (self.vehicles.get(key)).and_then(|vehicle| vehicle.group.as_ref());
        self.target.group.is_none() || self.target.group.as_ref() == group
    }

    /// Whether the device with this key is in the target.
    pub(super) fn has(&self, key: &str, states: &DeviceStates) -> bool {
        self.is_in_group(key)
            && states.position(key).is_some_and(|last| {
                let contains = |area: Area<'_>| area.contains(&last.region, key, last.fix.at);
                self.regions.has(&last.region) && self.area().is_none_or(contains)
            })
    }

    /// The keys of up to `count` devices in the target for which `is_wanted` holds, and then
    /// `is_ready`.
    pub async fn find(
        &self,
        count: usize,
        is_wanted: impl Fn(&str) -> bool,
        is_ready: impl Fn(&str, &DeviceStates) -> bool,
    ) -> Result<Vec<String>, QueryFailure> {
        let mut candidates = self.candidates().await?;
        candidates.retain(|key| is_wanted(key));
        let mut found = Vec::new();
        for keys in candidates.chunks(ANSWER_DEVICES_MAX) {
            if found.len() >= count {
                break;
            }
            let states = DeviceStates::read(self.node, keys).await?;
            let is_found = |key: &&String| is_ready(key, &states) && self.has(key, &states);
            found.extend(keys.iter().filter(is_found).cloned());
        }
        found.truncate(count);
        Ok(found)
    }

    /// The keys of the devices that may be in the target, sorted.
    async fn candidates(&self) -> Result<Vec<String>, QueryFailure> {
        let Some(area) = self.area() else {
            let all = self.vehicles.after("");
            let members = all.filter(|(_, vehicle)| vehicle.group == self.target.group);
            return Ok(members.map(|(key, _)| key.to_owned()).collect());
        };
        let mut keys = BTreeSet::new();
        for shard in self.node.shards.iter() {
            // A shard gets a change of the fences after the meta group.
            let lags = shard.state.lock().fences().revision < self.fences_revision;
            let area = match area {
                Area::Fence(fence) if lags => Area::Box(fence.envelope()),
                _ => area,
            };
            let mut query = area_query(area_in_query(area), ANSWER_DEVICES_MAX, self.regions);
            let mut next = Some(String::new());
            while let Some(after) = next {
                query.after = after;
                let list = ask(self.node, shard, &query).await?;
                let found = list.positions.into_iter().map(|position| position.key);
                keys.extend(found.filter(|key| self.is_in_group(key)));
                next = list.more_after;
                tokio::task::yield_now().await;
            }
        }
        Ok(keys.into_iter().collect())
    }
}
