//! The job that a user asks for, and the checks that need no data of the cluster.

use meridian_auth::{ClusterAccounts, Scope, VisibleRegions};
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableRecord as _;
use serde::Deserialize;
use utoipa::ToSchema;

use super::roster::ID_BYTES_MAX;
use crate::commands::{IdSuffix, NewCommand, NewCommandError};
use crate::job_record::{JobCondition, JobRecord, JobTarget, JobTargetError};

const REGIONS_MAX: usize = 100;

/// A job to add. It has either `devices` or `target`.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewJob {
    /// The last level of the topic, `cmd/REGION/DEVICE/NAME`: at most 64 bytes.
    pub name: String,
    /// At most 1,000 bytes.
    #[serde(default)]
    pub payload: String,
    /// After so many seconds, the job ends. The default is an hour, the limit 30 days.
    pub expires_in_s: Option<u32>,
    /// Ids of up to 10,000 devices.
    pub devices: Option<Vec<String>>,
    pub target: Option<JobTarget>,
    /// Only devices in these regions. The default is all regions that the caller sees; for the
    /// provider, without those of tenants.
    pub regions: Option<Vec<String>>,
    /// Devices that come into the target before the job ends count, too.
    #[serde(default)]
    pub include_later: bool,
    /// The command of a device waits until all of these hold.
    #[serde(default)]
    pub only_while: Vec<JobCondition>,
    /// The command of a device waits until the device is connected and has subscribed to it. The
    /// default is true; false is for devices behind a gateway.
    pub wait_for_connection: Option<bool>,
}

/// A mistake in a job. Each text continues the name of its field.
#[derive(Debug, thiserror::Error)]
pub enum NewJobError {
    #[error(transparent)]
    Command(#[from] NewCommandError),
    #[error(transparent)]
    Target(#[from] JobTargetError),
    #[error("may have inside, and one of parked and moving")]
    Conditions,
    #[error("use either devices or target")]
    DevicesOrTarget,
    #[error("is empty")]
    NoDevices,
    #[error("requires target")]
    LaterWithoutTarget,
    #[error("inside requires target")]
    InsideWithoutTarget,
    #[error("must have 1 to {REGIONS_MAX} names of regions")]
    Regions,
    #[error("may have only regions that you see")]
    OutOfScope,
}

impl OperationError for NewJobError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Command(error) => error.kind(),
            Self::OutOfScope => OperationErrorKind::Forbidden,
            _ => OperationErrorKind::Invalid,
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Command(error) => error.field(),
            Self::Target(error) => error.field(),
            Self::Conditions | Self::InsideWithoutTarget => Some("/only_while"),
            Self::DevicesOrTarget => Some("/target"),
            Self::NoDevices => Some("/devices"),
            Self::LaterWithoutTarget => Some("/include_later"),
            Self::Regions | Self::OutOfScope => Some("/regions"),
        }
    }
}

impl NewJob {
    /// Checks the job, and returns its record.
    pub(super) fn record(
        &self,
        scope: &Scope,
        accounts: &ClusterAccounts,
        created_ts: i64,
        suffix: IdSuffix,
    ) -> Result<JobRecord, NewJobError> {
        self.check_choices()?;
        let command = NewCommand {
            name: self.name.clone(),
            payload: self.payload.clone(),
            expires_in_s: self.expires_in_s,
        };
        let expiry_ms = command.check()?;
        let job = JobRecord {
            id: suffix.id_at(created_ts),
            name: command.name,
            payload: command.payload,
            by: scope.author(),
            tenant: scope.tenant().map(|tenant| tenant.name.to_string()),
            regions: self.regions(scope, accounts)?,
            target: self.target.clone(),
            include_later: self.include_later,
            only_while: self.only_while.clone(),
            wait_for_connection: self.wait_for_connection.unwrap_or(true),
            created_ts,
            expires_ts: created_ts + expiry_ms,
            completed_ts: None,
            cancelled_ts: None,
        };
        // The table checks that too late: the search for the devices uses these regions.
        let is_covered = scope.covers(&job.owner());
        is_covered.then_some(job).ok_or(NewJobError::OutOfScope)
    }

    /// Checks that the members fit together.
    fn check_choices(&self) -> Result<(), NewJobError> {
        let has = |condition: JobCondition| self.only_while.contains(&condition);
        if self.only_while.len() > 2 || has(JobCondition::Parked) && has(JobCondition::Moving) {
            return Err(NewJobError::Conditions);
        }
        match (&self.devices, &self.target) {
            (None, Some(target)) => Ok(target.check()?),
            (Some(_), Some(_)) | (None, None) => Err(NewJobError::DevicesOrTarget),
            (Some(devices), None) if devices.is_empty() => Err(NewJobError::NoDevices),
            (Some(_), None) if self.include_later => Err(NewJobError::LaterWithoutTarget),
            (Some(_), None) if has(JobCondition::Inside) => Err(NewJobError::InsideWithoutTarget),
            (Some(_), None) => Ok(()),
        }
    }

    fn regions(
        &self,
        scope: &Scope,
        accounts: &ClusterAccounts,
    ) -> Result<VisibleRegions, NewJobError> {
        let Some(names) = &self.regions else {
            return Ok(default_regions(scope, accounts));
        };
        let is_name = |region: &String| (1..=ID_BYTES_MAX).contains(&region.len());
        if !(1..=REGIONS_MAX).contains(&names.len()) || !names.iter().all(is_name) {
            return Err(NewJobError::Regions);
        }
        Ok(VisibleRegions::only(names.iter().cloned()))
    }
}

/// The regions of the caller. If some of them are the provider's, those of tenants are left out.
fn default_regions(scope: &Scope, accounts: &ClusterAccounts) -> VisibleRegions {
    let names = scope.regions().names().into_iter().flatten();
    let own = names.filter(|region| accounts.tenant_of_region(region).is_none());
    match Vec::from_iter(own.cloned()) {
        own if own.is_empty() => scope.regions().clone(),
        own => VisibleRegions::only(own),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_has_only_regions_of_its_scope() {
        let scope = Scope::of_caller(None, None, &VisibleRegions::only(["hel".to_owned()]));
        let record = |region: Option<&str>| {
            let new = NewJob {
                name: "lock".to_owned(),
                devices: Some(vec!["van".to_owned()]),
                regions: region.map(|region| vec![region.to_owned()]),
                ..NewJob::default()
            };
            new.record(&scope, &ClusterAccounts::default(), 5, IdSuffix(10))
        };
        for region in [None, Some("hel")] {
            assert_eq!(record(region).unwrap().regions, *scope.regions());
        }
        for region in ["ber", "*"] {
            assert!(matches!(record(Some(region)), Err(NewJobError::OutOfScope)));
        }
    }
}
