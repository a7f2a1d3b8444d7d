//! The group or the area that a job is for.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_geo_engine::Coordinate;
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
    pub(crate) group: Option<String>,
    /// Id of a fence: the devices inside it to which it applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub fence: Option<String>,
    /// Longitude and latitude of the centre of a circle.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<f64>>, nullable = false)]
    pub(crate) near: Option<[f64; 2]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) radius_m: Option<f64>,
    /// West, south, east and north, edges included; with west above east it crosses the
    /// antimeridian.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<f64>>, nullable = false)]
    pub(crate) bbox: Option<[f64; 4]>,
}

impl JobTarget {
    pub(crate) fn has_area(&self) -> bool {
        self.fence.is_some() || self.near.is_some() || self.bbox.is_some()
    }

    /// Checks everything but the existence of the fence.
    pub(crate) fn check(&self) -> Result<(), JobTargetError> {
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
