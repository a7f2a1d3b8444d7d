//! A job as the meta group keeps it.
//!
//! It lies below both `jobs` and `commands`, which finds the commands to a device by the jobs.

mod target;

use std::sync::Arc;

use meridian_auth::{RecordOwner, Scope, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_cluster::table::{RoomLimit, TableRecord};
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_queries::gaps;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
pub use target::{JobTarget, JobTargetError};
use utoipa::ToSchema;

/// A job. Times are epoch milliseconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct JobRecord {
    /// Later jobs have higher ids. It is also the id of the command of each device.
    pub id: String,
    pub(crate) name: String,
    pub(crate) payload: String,
    /// The user that added it; null if the API asked for no sign-in.
    #[schema(required)]
    pub(crate) by: Option<String>,
    /// The tenant of that user; absent for a job of the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) tenant: Option<String>,
    /// Only devices in these regions get the command; null for all regions of the provider.
    #[schema(value_type = Option<Vec<String>>, required)]
    pub(crate) regions: VisibleRegions,
    /// Null for a list of devices.
    #[schema(required)]
    pub(crate) target: Option<JobTarget>,
    pub(crate) include_later: bool,
    pub(crate) only_while: Vec<JobCondition>,
    pub(crate) wait_for_connection: bool,
    pub(crate) created_ts: i64,
    /// From this time on, nothing is sent.
    pub(crate) expires_ts: i64,
    /// Time at which the command had been sent to all devices.
    #[schema(required)]
    pub(crate) completed_ts: Option<i64>,
    #[schema(required)]
    pub(crate) cancelled_ts: Option<i64>,
}

/// A state in which a device must be when its command is sent. `inside`: it is in the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobCondition {
    Parked,
    Moving,
    Inside,
}

/// Whether a job still sends commands, or why it has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum JobState {
    Running,
    Completed,
    Expired,
    Cancelled,
}

impl TableRecord for JobRecord {
    const PREFIX: &'static str = facts::JOB;
    const NOUN: &'static str = "job";
    /// The room of a job depends on its devices: see `jobs::room`.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Regions {
            tenant: self.tenant.as_deref(),
            regions: self.regions.clone(),
        }
    }
}

impl JobRecord {
    /// The scope in which it finds its devices: the regions that it was given at its beginning.
    pub(crate) fn scope(&self) -> Scope {
        Scope::of_owner(None, &self.regions)
    }

    /// The jobs that send commands, oldest first.
    pub(crate) fn running(node: &Node) -> Vec<Arc<Self>> {
        let mut jobs = node.table::<Self>(Scope::cluster()).list();
        jobs.retain(|job| job.is_running());
        jobs
    }

    pub fn state(&self, now_ms: i64) -> JobState {
        match (self.cancelled_ts, self.completed_ts) {
            (Some(_), _) => JobState::Cancelled,
            (None, Some(_)) => JobState::Completed,
            (None, None) if now_ms >= self.expires_ts => JobState::Expired,
            (None, None) => JobState::Running,
        }
    }

    pub fn is_running(&self) -> bool {
        self.state(wall_ms()) == JobState::Running
    }

    /// Whether a position must confirm one of its conditions.
    pub(crate) fn needs_position(&self) -> bool {
        let has_area = self.target.as_ref().is_some_and(JobTarget::has_area);
        (self.only_while.iter()).any(|condition| has_area || *condition != JobCondition::Inside)
    }

    /// Whether `shard` can have devices that the job reaches.
    pub(crate) fn concerns(&self, node: &Node, shard: &Shard) -> bool {
        let (map, keys) = (node.shards.map(), node.cluster.agreed.device_keys());
        let is_of_tenant =
            |region: &str| keys.tenant(region).is_some() && !self.reaches(node, region);
        match self.regions.names() {
            Some(_) => gaps::concerns(node, shard, &self.regions),
            None => !map.region_of_shard(shard.index).is_some_and(is_of_tenant),
        }
    }

    /// Whether the job would lack devices for good if it began without `shard`.
    pub(crate) fn needs_at_start(&self, node: &Node, shard: &Shard) -> bool {
        self.target.is_some() && !self.include_later && self.concerns(node, shard)
    }

    /// Whether the job may send its command into `region` now.
    pub(crate) fn reaches(&self, node: &Node, region: &str) -> bool {
        let is_allowed = |name: &str| {
            let tenant = node.broker.auth.cluster().tenant(name);
            tenant.is_some_and(|tenant| tenant.is_active() && tenant.has_region(region))
        };
        // The provider must name the region of a tenant, whose groups may have the same names.
        let has_region = match self.regions.names() {
            Some(names) => names.contains(region),
            None => node
                .broker
                .auth
                .cluster()
                .tenant_of_region(region)
                .is_none(),
        };
        has_region && self.tenant.as_deref().is_none_or(is_allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_keeps_the_cause_of_its_end() {
        for (completed_ts, cancelled_ts, now_ms, expected) in [
            (None, None, 9, JobState::Running),
            (None, None, 10, JobState::Expired),
            (Some(5), None, 20, JobState::Completed),
            (None, Some(5), 20, JobState::Cancelled),
        ] {
            let job = JobRecord {
                expires_ts: 10,
                completed_ts,
                cancelled_ts,
                ..JobRecord::default()
            };
            assert_eq!(job.state(now_ms), expected);
        }
    }
}
