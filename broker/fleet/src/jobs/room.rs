//! Decides whether a new job has room, and which ended jobs it displaces.
//!
//! The limits of a table cannot do that: they count records, and these also count devices. Requests
//! that add jobs at the same time can exceed a limit.

use meridian_cluster::table::largest_owner_first;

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
