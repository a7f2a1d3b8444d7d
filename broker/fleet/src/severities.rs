//! Reads and changes a company's severities of alerts; see [`meridian_core::severity`].

use meridian_auth::{RecordOwner, Scope, VisibleRegions};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::{RoomLimit, TableError, TableRecord};
use meridian_core::severity::{CompanySeverities, SeverityChoice};
use meridian_geo_engine::AlertKind;
use meridian_node::node::Node;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

const CHOICES_MAX: usize = 100;
/// The longest alarm of a device.
const REASON_BYTES_MAX: usize = 128;

#[derive(Serialize, Deserialize)]
struct SeveritiesRecord(CompanySeverities);

impl TableRecord for SeveritiesRecord {
    const PREFIX: &'static str = facts::SEVERITIES;
    const NOUN: &'static str = "severities";
    // One for each tenant.
    const LIMITS: &'static [RoomLimit] = &[];

    /// No request names an id: each scope reaches the record of its own company.
    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

/// Why the severities were not changed.
#[derive(Debug, thiserror::Error)]
pub enum SeveritiesError {
    #[error("the severities hold for all regions: ask a user that has all regions to change them")]
    LacksRegions,
    #[error("there may be at most {CHOICES_MAX} choices")]
    TooMany,
    #[error("`{kind}` is no type of alerts: use one of {}", AlertKind::ALL.map(AlertKind::as_str).join(", "))]
    UnknownType { kind: String },
    #[error(
        "the reason `{reason}` must have 1 to {REASON_BYTES_MAX} bytes, no comma, and no space \
             at its ends"
    )]
    WrongReason { reason: String },
    #[error("two choices for `{kind}` have the same reason, or both have none: remove one")]
    Repeated { kind: String },
    #[error(transparent)]
    Table(#[from] TableError),
}

impl OperationError for SeveritiesError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::LacksRegions => OperationErrorKind::Forbidden,
            Self::Table(error) => error.kind(),
            _ => OperationErrorKind::Invalid,
        }
    }

    fn field(&self) -> Option<&str> {
        (self.kind() == OperationErrorKind::Invalid).then_some("/choices")
    }
}

fn company(scope: &Scope) -> &str {
    scope.tenant().map_or("", |tenant| &tenant.name)
}

/// The choices of the company of `scope`.
pub fn choices(node: &Node, scope: &Scope) -> Vec<SeverityChoice> {
    let stored = node
        .table::<SeveritiesRecord>(Scope::cluster())
        .get(company(scope));
    stored
        .map(|record| record.0.choices.clone())
        .unwrap_or_default()
}

/// Replaces the choices of the company of `scope`.
pub async fn replace(
    node: &Node,
    scope: &Scope,
    choices: Vec<SeverityChoice>,
) -> Result<(), SeveritiesError> {
    let whole = Scope::of_owner(scope.tenant().cloned(), &VisibleRegions::default());
    if scope.regions() != whole.regions() {
        return Err(SeveritiesError::LacksRegions);
    }
    check(&choices)?;
    let tenant = scope.tenant().map(|tenant| tenant.name.to_string());
    let own = CompanySeverities { tenant, choices };
    let table = node.table(Scope::cluster());
    table
        .put(company(scope), |_| SeveritiesRecord(own.clone()))
        .await?;
    Ok(())
}

fn check(choices: &[SeverityChoice]) -> Result<(), SeveritiesError> {
    if choices.len() > CHOICES_MAX {
        return Err(SeveritiesError::TooMany);
    }
    let is_wrong = |reason: &String| {
        !(1..=REASON_BYTES_MAX).contains(&reason.len())
            || reason.contains(',')
            || reason.trim() != reason
    };
    for (at, choice) in choices.iter().enumerate() {
        let SeverityChoice { kind, reason, .. } = choice.clone();
        if !AlertKind::ALL.iter().any(|known| known.as_str() == kind) {
            return Err(SeveritiesError::UnknownType { kind });
        }
        if choices[..at]
            .iter()
            .any(|earlier| earlier.is_for(&kind, reason.as_deref()))
        {
            return Err(SeveritiesError::Repeated { kind });
        }
        if let Some(reason) = reason.filter(is_wrong) {
            return Err(SeveritiesError::WrongReason { reason });
        }
    }
    Ok(())
}
