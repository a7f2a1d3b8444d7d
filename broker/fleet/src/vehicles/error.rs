//! The failures of the operations on vehicles.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_node::catch_up::NoMetaLeader;
use meridian_queries::questions::QueryFailure;

use super::csv_file::LineMistake;
use super::fields::{VehicleFault, VehicleField};
use super::store::{VEHICLES_MAX, VehicleChangeError};

/// Why vehicles were not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum VehicleError {
    #[error("{} {fault}", field.as_str())]
    Value {
        field: VehicleField,
        fault: VehicleFault,
        /// The parameter, or the JSON pointer into the body.
        place: String,
    },
    /// The text continues the name of the parameter `region`.
    #[error("is required, because geo.device_scope is \"region\"")]
    NoRegion,
    #[error("device {device} has no vehicle")]
    Unknown { device: String },
    #[error("device {device} {}", VehicleFault::OtherRegion)]
    OtherRegion { device: String },
    #[error("the file has more than {VEHICLES_MAX} vehicles")]
    FileTooLong,
    #[error("nothing was imported, because the file has mistakes")]
    Mistakes(Vec<LineMistake>),
    #[error(transparent)]
    Export(#[from] csv::Error),
    #[error(transparent)]
    Devices(#[from] QueryFailure),
    #[error(transparent)]
    NoLeader(#[from] NoMetaLeader),
    #[error(transparent)]
    Change(#[from] VehicleChangeError),
}

impl OperationError for VehicleError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Value { .. } | Self::NoRegion | Self::Mistakes(_) => OperationErrorKind::Invalid,
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::OtherRegion { .. } => OperationErrorKind::Forbidden,
            Self::FileTooLong => OperationErrorKind::TooLarge,
            Self::Export(_) | Self::Devices(_) | Self::NoLeader(_) => {
                OperationErrorKind::Unavailable
            }
            Self::Change(change) => change.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Value { place, .. } => Some(place),
            Self::NoRegion => Some("region"),
            Self::FileTooLong | Self::Mistakes(_) => Some("/"),
            Self::Change(change) => change.field(),
            _ => None,
        }
    }
}
