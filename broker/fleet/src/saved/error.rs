//! Why a rule or a report schedule was not found or not changed.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableError;

/// See the module.
#[derive(Debug, thiserror::Error)]
pub enum SavedSettingsError {
    #[error("there is no {noun} {id}")]
    Unknown { noun: &'static str, id: String },
    #[error("may have only regions that you see")]
    ForeignRegions,
    #[error(
        "the rule was not saved: reasons, severities, hours and the channel `page` need release \
         0.4 on all nodes; try again when all are upgraded and have connected"
    )]
    MixedReleases,
    #[error(transparent)]
    Mistake(#[from] RuleMistake),
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OperationError for SavedSettingsError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::ForeignRegions => OperationErrorKind::Forbidden,
            Self::Mistake(_) => OperationErrorKind::Invalid,
            Self::MixedReleases => OperationErrorKind::Unavailable,
            Self::Table(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::ForeignRegions => Some("/regions"),
            Self::Mistake(mistake) => Some(&mistake.field),
            Self::Unknown { .. } | Self::MixedReleases | Self::Table(_) => None,
        }
    }
}

/// A wrong field of a rule or a report schedule.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct RuleMistake {
    /// A JSON pointer, or `id`.
    field: String,
    detail: String,
}

impl RuleMistake {
    pub(crate) fn new(field: impl Into<String>, detail: impl Into<String>) -> Self {
        RuleMistake {
            field: field.into(),
            detail: detail.into(),
        }
    }
}
