//! Finds the rosters and commands of jobs that were displaced, or whose addition has failed.

use meridian_cluster::table::{Records, delete_entry};
use meridian_shard::log;

use super::roster::{self, RosterPart};
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::JobRecord;

/// Records that are deleted in one round.
const DELETIONS_MAX: usize = 200;
/// A request writes the devices of a job before the job. They are left alone for so long,
/// milliseconds.
const CREATION_MS_MAX: i64 = 15 * 60_000;

/// The entries that delete some records of one job that does not exist. Its roster comes last,
/// because the others are found by it.
pub(super) fn deletions(records: Records<'_>, now_ms: i64) -> Vec<log::MetaEntry> {
    // An id begins with the time of its request.
    let newest = format!("{:013}", now_ms - CREATION_MS_MAX);
    let is_gone = |id: &&str| *id < newest.as_str() && records.get::<JobRecord>(id).is_none();
    let Some(job) = roster::jobs(records).into_iter().find(is_gone) else {
        return Vec::new();
    };
    let commands = records.below::<CommandRecord>(&id_in_job(job, ""));
    let commands = commands.map(|(id, _)| delete_entry::<CommandRecord>(id));
    let commands = Vec::from_iter(commands.take(DELETIONS_MAX));
    if !commands.is_empty() {
        return commands;
    }
    let parts = roster::parts(records, job).map(|(id, _)| delete_entry::<RosterPart>(id));
    parts.take(DELETIONS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use meridian_auth::Scope;
    use meridian_cluster::table::put_entry;
    use meridian_shard::{MemoryStore, MetaState, facts};

    use super::*;

    fn all(meta: &MetaState) -> Records<'_> {
        Records::new(meta, Scope::cluster())
    }

    #[test]
    fn the_commands_of_a_displaced_job_are_deleted_before_its_roster() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let (kept, gone) = ("0000000000001-a", "0000000000002-b");
        for id in [kept, gone] {
            let part = roster::addition(all(&meta), id, &["van".to_owned()]);
            meta.apply(&part, &mut store);
            let command = put_entry(&id_in_job(id, "van"), &CommandRecord::default());
            meta.apply(&command, &mut store);
        }
        meta.apply(&put_entry(kept, &JobRecord::default()), &mut store);
        assert!(deletions(all(&meta), CREATION_MS_MAX).is_empty());
        let now_ms = 2 * CREATION_MS_MAX;
        for key in [
            format!("command-#{gone}/van"),
            format!("devices-of-job-{gone}/0000"),
        ] {
            assert_eq!(deletions(all(&meta), now_ms), [facts::delete(&key)]);
            meta.apply(&facts::delete(&key), &mut store);
        }
        assert!(deletions(all(&meta), now_ms).is_empty());
    }
}
