//! Decides whether a new job or a later device has room, and which ended jobs a job displaces.
//!
//! The limits of a table cannot do that: they count records, and these also count devices. Requests
//! that add jobs at the same time can exceed a limit.

use meridian_auth::Scope;
use meridian_cluster::table::largest_owner_first;
use meridian_node::node::Node;

use super::roster;
use crate::job_record::JobRecord;

/// Jobs of the provider that run at the same time.
const RUNNING_MAX: usize = 20;
/// The same for each tenant, and the devices of these jobs.
const RUNNING_OF_TENANT_MAX: usize = 5;
const DEVICES_OF_TENANT_MAX: usize = 10_000;
/// Jobs that are kept, and their devices: of the provider, and again of all tenants together. A new
/// job displaces the oldest ones that have ended.
const JOBS_MAX: usize = 100;
const ALL_DEVICES_MAX: usize = 50_000;

/// A stored job as the limits see it.
pub(super) struct JobSize {
    pub(super) id: String,
    pub(super) tenant: Option<String>,
    pub(super) devices: usize,
    pub(super) is_running: bool,
}

/// The limit that refuses a job.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JobRoomError {
    #[error(
        "at most {jobs_max} jobs with {devices_max} devices may run at once: cancel a job, or \
         wait for its end"
    )]
    Owner { jobs_max: usize, devices_max: usize },
    #[error("the cluster has no room for another running job: try again later")]
    Cluster,
}

/// The stored jobs, beginning with the oldest.
pub(super) fn sizes(node: &Node) -> Vec<JobSize> {
    node.records(Scope::cluster(), |all| {
        let sizes = all.below::<JobRecord>("").map(|(id, job)| JobSize {
            id: id.to_owned(),
            tenant: job.tenant.clone(),
            devices: roster::count(all, id),
            is_running: job.is_running(),
        });
        sizes.collect()
    })
}

/// The number of devices that may still join the running jobs of `tenant`, or of the provider.
pub(super) fn for_later_devices(stored: &[JobSize], tenant: Option<&str>) -> usize {
    let running = stored.iter().filter(|job| job.is_running);
    let sharing = running.filter(|job| job.tenant.is_some() == tenant.is_some());
    let own = (sharing.clone()).filter(|job| job.tenant.as_deref() == tenant);
    let own_max = tenant.map_or(ALL_DEVICES_MAX, |_| DEVICES_OF_TENANT_MAX);
    let own_room = own_max.saturating_sub(own.map(|job| job.devices).sum());
    own_room.min(ALL_DEVICES_MAX.saturating_sub(sharing.map(|job| job.devices).sum()))
}

/// The ids of the jobs that a new one of `tenant` displaces. `stored` begins with the oldest job.
pub(super) fn displaced(
    mut stored: Vec<JobSize>,
    tenant: Option<&str>,
    new_devices: usize,
) -> Result<Vec<String>, JobRoomError> {
    let (jobs_max, devices_max) = match tenant {
        Some(_) => (RUNNING_OF_TENANT_MAX, DEVICES_OF_TENANT_MAX),
        None => (RUNNING_MAX, ALL_DEVICES_MAX),
    };
    let is_own = |job: &&JobSize| job.is_running && job.tenant.as_deref() == tenant;
    let own = Vec::from_iter(stored.iter().filter(is_own).map(|job| job.devices));
    if own.len() >= jobs_max || new_devices + own.iter().sum::<usize>() > devices_max {
        return Err(JobRoomError::Owner {
            jobs_max,
            devices_max,
        });
    }
    stored.retain(|job| job.tenant.is_some() == tenant.is_some());
    let count = stored.len();
    let mut devices = new_devices + stored.iter().map(|job| job.devices).sum::<usize>();
    let ordered = largest_owner_first(stored, |job| job.tenant.clone());
    let mut ended = ordered.into_iter().filter(|job| !job.is_running);
    let mut ids = Vec::new();
    while count - ids.len() >= JOBS_MAX || devices > ALL_DEVICES_MAX {
        let job = ended.next().ok_or(JobRoomError::Cluster)?;
        devices -= job.devices;
        ids.push(job.id);
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a job of that tenant, or with `p` of the provider. A capital one is running.
    fn jobs(letters: &str, devices: usize) -> Vec<JobSize> {
        let jobs = letters.char_indices().map(|(at, letter)| JobSize {
            id: at.to_string(),
            tenant: Some(letter.to_lowercase().to_string()).filter(|name| name != "p"),
            devices,
            is_running: letter.is_uppercase(),
        });
        jobs.collect()
    }

    #[test]
    fn later_devices_join_within_the_limits_of_running_jobs() {
        for (stored, tenant, expected) in [
            ("AaBP", Some("a"), 2000),
            ("AA", Some("a"), 0),
            ("BCDEFG", Some("a"), 2000),
            ("BCDEFGH", Some("a"), 0),
            ("PPpA", None, 34_000),
        ] {
            let room = for_later_devices(&jobs(stored, 8000), tenant);
            assert_eq!(room, expected, "{stored} {tenant:?}");
        }
    }

    #[test]
    fn a_job_displaces_only_ended_jobs_and_only_those_that_count_with_it() {
        let owner = |jobs_max, devices_max| {
            Err(JobRoomError::Owner {
                jobs_max,
                devices_max,
            })
        };
        let (full, busy) = ("p".repeat(JOBS_MAX), "P".repeat(RUNNING_MAX));
        for (stored, devices, tenant, expected) in [
            (&full[1..], 1, None, Ok("")),
            (&full[..], 1, None, Ok("0")),
            (&full[..], 1, Some("a"), Ok("")),
            (&busy[1..], 1, None, Ok("")),
            (&busy[..], 1, None, owner(20, 50_000)),
            ("Pppppp", 10_000, None, Ok("1 2")),
            ("AAAAA", 1, Some("a"), owner(5, 10_000)),
            ("AAAAA", 1, Some("b"), Ok("")),
            ("A", 5001, Some("a"), owner(5, 10_000)),
            ("abbbb", 10_000, Some("a"), Ok("1")),
            ("BCDEF", 10_000, Some("a"), Err(JobRoomError::Cluster)),
        ] {
            let ids = displaced(jobs(stored, devices), tenant, devices).map(|ids| ids.join(" "));
            assert_eq!(ids, expected.map(str::to_owned), "{stored} {tenant:?}");
        }
    }
}
