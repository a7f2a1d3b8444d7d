//! Finds the devices with which a job begins: the listed ones, or those that are in its target now.

use std::collections::BTreeSet;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_node::node::Node;
use meridian_queries::device_keys::{DeviceKeyError, KeySearch};
use meridian_queries::device_states::DeviceStates;
use meridian_queries::fences::VisibleFences;
use meridian_queries::gaps;
use meridian_queries::questions::QueryFailure;

use super::roster::{DEVICES_MAX, ID_BYTES_MAX};
use super::target::TargetSearch;
use crate::job_record::JobRecord;

/// Names of devices for which the shards are asked at a time.
const LOOKUPS_MAX: usize = 200;

/// Why the devices of a job were not found. `field` points into the request.
#[derive(Debug, thiserror::Error)]
pub enum JobDevicesError {
    #[error("has more than {DEVICES_MAX} devices: divide it among several jobs")]
    TooMany { field: &'static str },
    #[error("there is no fence {id}")]
    UnknownFence { id: String },
    #[error("the fence was removed")]
    RemovedFence,
    #[error("no device \"{device}\"")]
    UnknownDevice { field: String, device: String },
    #[error("exists in several regions: name one in regions")]
    InSeveralRegions { field: String },
    #[error("has more than {ID_BYTES_MAX} bytes: send it a single command")]
    LongId { field: String },
    #[error(transparent)]
    Query(#[from] QueryFailure),
}

impl OperationError for JobDevicesError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::TooMany { .. } | Self::InSeveralRegions { .. } | Self::LongId { .. } => {
                OperationErrorKind::Invalid
            }
            Self::UnknownFence { .. } | Self::RemovedFence | Self::UnknownDevice { .. } => {
                OperationErrorKind::NotFound
            }
            Self::Query(error) => error.kind(),
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::TooMany { field } => Some(field),
            Self::UnknownFence { .. } | Self::RemovedFence => Some("/target/fence"),
            Self::UnknownDevice { field, .. }
            | Self::InSeveralRegions { field }
            | Self::LongId { field } => Some(field),
            Self::Query(_) => None,
        }
    }
}

/// The keys of the devices that are in the target of the job now, sorted.
pub(super) async fn in_target(
    node: &Node,
    job: &JobRecord,
) -> Result<Vec<String>, JobDevicesError> {
    if let Some(id) = job.target.as_ref().and_then(|target| target.fence.as_ref())
        && VisibleFences::read(node, &job.scope()).get(id).is_none()
    {
        return Err(JobDevicesError::UnknownFence { id: id.clone() });
    }
    let search = TargetSearch::new(node, job).ok_or(JobDevicesError::RemovedFence)?;
    let has_short_id = |key: &str| key.len() <= ID_BYTES_MAX;
    let is_any = |_: &str, _: &DeviceStates| true;
    let found = search.find(DEVICES_MAX + 1, has_short_id, is_any);
    let (found, missing) = gaps::accept(&job.regions, found).await;
    let is_needed = |name: &String| {
        (node.shards.named(name)).is_some_and(|shard| job.needs_at_start(node, shard))
    };
    if let Some(shard) = missing.into_iter().find(is_needed) {
        return Err(QueryFailure::Missing { shard }.into());
    }
    let found = found?;
    match found.len() {
        0..=DEVICES_MAX => Ok(found),
        _ => Err(JobDevicesError::TooMany { field: "/target" }),
    }
}

/// The keys of the devices with these names that the job reaches, sorted.
pub(super) async fn listed(
    node: &Node,
    job: &JobRecord,
    names: &[String],
) -> Result<Vec<String>, JobDevicesError> {
    if names.len() > DEVICES_MAX {
        return Err(JobDevicesError::TooMany { field: "/devices" });
    }
    let scope = &job.scope();
    let search = KeySearch::new(node, scope, None).await?;
    let (mut keys, mut states) = (BTreeSet::new(), DeviceStates::default());
    for (at, device) in names.iter().enumerate() {
        if at.is_multiple_of(LOOKUPS_MAX) {
            let mut possible = Vec::new();
            for name in names[at..].iter().take(LOOKUPS_MAX) {
                possible.extend(search.possible(name));
            }
            states = DeviceStates::read_available(node, scope, &possible).await?;
        }
        let found = search.key(device, &states).and_then(|key| {
            let state = states.view(&key);
            (state.filter(|state| job.reaches(node, &state.region)))
                .map(|_| key)
                .ok_or_else(|| DeviceKeyError::Unknown(device.clone()))
        });
        let field = format!("/devices/{at}");
        let key = match found {
            Ok(key) if key.len() <= ID_BYTES_MAX => Ok(key),
            Ok(_) => Err(JobDevicesError::LongId { field }),
            Err(DeviceKeyError::Unknown(device)) => {
                (search.possible(&device).iter()).try_for_each(|key| states.require(key))?;
                Err(JobDevicesError::UnknownDevice { field, device })
            }
            Err(DeviceKeyError::InSeveralRegions { .. }) => {
                Err(JobDevicesError::InSeveralRegions { field })
            }
        };
        keys.insert(key?);
        tokio::task::coop::consume_budget().await;
    }
    Ok(keys.into_iter().collect())
}
