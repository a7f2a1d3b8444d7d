//! A job as the meta group keeps it.

use meridian_auth::{Tenant, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_node::node::Node;
use meridian_shard::facts::{self, ClusterFacts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::target::JobTarget;

/// A job. Times are epoch milliseconds.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct JobRecord {
    /// Later jobs have higher ids. It is also the id of the command of each device.
    pub id: String,
    pub name: String,
    pub payload: String,
    /// The user that added it; null if the API asked for no sign-in.
    #[schema(required)]
    pub by: Option<String>,
    /// The tenant of that user; absent for a job of the provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tenant: Option<String>,
    /// Only devices in these regions get the command; null for all regions.
    #[schema(value_type = Option<Vec<String>>, required)]
    pub regions: VisibleRegions,
    /// Null for a list of devices.
    #[schema(required)]
    pub target: Option<JobTarget>,
    pub include_later: bool,
    pub only_while: Vec<JobCondition>,
    pub wait_for_connection: bool,
    pub created_ts: i64,
    /// From this time on, nothing is sent.
    pub expires_ts: i64,
    /// Time at which the command had been sent to all devices.
    #[schema(required)]
    pub completed_ts: Option<i64>,
    #[schema(required)]
    pub cancelled_ts: Option<i64>,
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

impl JobRecord {
    pub fn key(id: &str) -> String {
        format!("{}{id}", facts::JOB)
    }

    pub fn get(known: &ClusterFacts, id: &str) -> Option<Self> {
        known.json(&Self::key(id))
    }

    /// All jobs, oldest first.
    pub fn all(node: &Node) -> Vec<Self> {
        node.cluster.meta.lock().facts().json_below(facts::JOB)
    }

    /// The jobs that send commands, oldest first.
    pub(super) fn running(node: &Node) -> Vec<Self> {
        let mut jobs = Self::all(node);
        jobs.retain(Self::is_running);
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

    /// Whether the job may send its command into `region` now.
    pub(super) fn reaches(&self, node: &Node, region: &str) -> bool {
        let is_allowed = |name: &str| {
            let tenant = node.broker.auth.cluster().tenant(name);
            tenant.is_some_and(|tenant| tenant.is_active() && tenant.has_region(region))
        };
        self.regions.has(region) && self.tenant.as_deref().is_none_or(is_allowed)
    }

    /// Whether a caller sees the job: it has all regions of the job, and is in no other tenant.
    pub fn is_seen_by(&self, tenant: Option<&Tenant>, seen: &VisibleRegions) -> bool {
        if tenant.is_some_and(|tenant| self.tenant.as_deref() != Some(&*tenant.name)) {
            return false;
        }
        match self.regions.names() {
            Some(own) => own.iter().all(|region| seen.has(region)),
            None => seen.names().is_none(),
        }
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
