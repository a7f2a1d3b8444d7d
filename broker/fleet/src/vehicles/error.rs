//! The failures of the operations on vehicles.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_node::catch_up::NoMetaLeader;
use meridian_queries::questions::QueryFailure;

use super::fields::{VehicleFault, VehicleField};
use super::store::{VEHICLES_MAX, VehicleChangeError};
use crate::spreadsheet::LineMistake;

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
    /// This text and the next four continue the name of their parameter.
    #[error("is required, because geo.device_scope is \"region\"")]
    NoRegion,
    #[error("is required with `until` and `only`; 0 stands for the whole past")]
    NoBeginning,
    #[error("must not be in the future: change the vehicle when that time has come")]
    FutureTime { parameter: &'static str },
    #[error("must be later than `since`")]
    ReversedTimes,
    #[error("must be name, plate, group or driver, or several of them with commas")]
    UndatedField,
    #[error("device {device} has no vehicle")]
    Unknown { device: String },
    #[error("device {device} {}", VehicleFault::OtherRegion)]
    OtherRegion { device: String },
    #[error(
        "device {device} was in another region at some of these times: choose a later beginning, \
         or ask a user of both regions"
    )]
    PastInOtherRegion { device: String },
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
            Self::Value { .. }
            | Self::NoRegion
            | Self::NoBeginning
            | Self::FutureTime { .. }
            | Self::ReversedTimes
            | Self::UndatedField
            | Self::Mistakes(_) => OperationErrorKind::Invalid,
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::OtherRegion { .. } | Self::PastInOtherRegion { .. } => {
                OperationErrorKind::Forbidden
            }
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
            Self::NoBeginning => Some("since"),
            Self::FutureTime { parameter } => Some(parameter),
            Self::ReversedTimes => Some("until"),
            Self::UndatedField => Some("only"),
            Self::FileTooLong | Self::Mistakes(_) => Some("/"),
            Self::Change(change) => change.field(),
            _ => None,
        }
    }
}
