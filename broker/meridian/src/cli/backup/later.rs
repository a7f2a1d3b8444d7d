//! The changes after a backup: how many of them `meridian backup restore` takes from the copy of
//! the log.

use clap::Args;
use meridian_backup::{Archive, Chosen, Plan, last_entries, replay};
use meridian_geo_engine::parse_iso8601_ms;
use meridian_raft::{Restoration, last_applied};
use tokio::runtime::Runtime;

use crate::cli::terminal::printable;

#[derive(Debug, Args)]
pub(super) struct LaterArgs {
    /// Restore the data of this time, such as 2026-01-02T03:04:05Z, or `latest` for all changes in
    /// the copy of the log. Default: latest, but no changes after a backup that is named
    #[arg(long, env = "MERIDIAN_RESTORE_UNTIL", value_parser = until, value_name = "TIME")]
    until: Option<Until>,
    /// Restore only the backup, without the changes in the copy of the log
    #[arg(long, conflicts_with = "until")]
    no_log: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Until {
    /// Epoch milliseconds.
    Time(i64),
    Latest,
}

fn until(text: &str) -> Result<Until, String> {
    if text == "latest" {
        return Ok(Until::Latest);
    }
    let time_ms = parse_iso8601_ms(text);
    time_ms.map(Until::Time).ok_or_else(|| {
        "write a time with its zone, such as 2026-01-02T03:04:05Z or 2026-01-02T05:04:05+02:00, or \
         `latest`"
            .to_owned()
    })
}

impl LaterArgs {
    /// The time after which no change is restored, epoch milliseconds.
    pub(super) fn until_ms(&self) -> Option<i64> {
        match self.until? {
            Until::Time(time_ms) => Some(time_ms),
            Until::Latest => None,
        }
    }

    /// Applies the changes that the arguments ask for. Returns their plan.
    pub(super) fn apply(
        &self,
        runtime: &Runtime,
        (archive, chosen): (&Archive, &Chosen),
        restoration: &Restoration,
    ) -> Result<Plan, String> {
        if self.no_log {
            return Ok(Plan::default());
        }
        // An operator names an older backup because of a mistake, which the log has, too.
        if chosen.is_named && self.until.is_none() {
            print_stdout!(
                "The changes after a named backup are left out. --until TIME or --until latest \
                 would add them."
            );
            return Ok(Plan::default());
        }
        let manifest = &chosen.manifest;
        let groups: Vec<String> = manifest.groups().into_iter().map(str::to_owned).collect();
        let restored = last_applied(restoration.storage(), &groups);
        let restored = restored.map_err(|error| error.to_string())?;
        let restored = last_entries(restored.ok_or("the backup has a group without a state")?);
        let (cluster_id, from_ms) = (&manifest.origin.cluster_id, chosen.log_from_ms);
        let plan = Plan::new(&restored, self.until_ms()).not_waiting_for(&manifest.gaps.missing);
        let plan = plan.read(archive, cluster_id, from_ms);
        let plan = runtime.block_on(plan).map_err(|error| error.to_string())?;
        for line in faults(&plan).iter().flat_map(|faults| faults.lines()) {
            print_stderr!("meridian: {}", printable(line));
        }
        if plan.reached_ms.is_some() {
            replay(runtime.handle(), archive, &plan, restoration)
                .map_err(|error| error.to_string())?;
        }
        Ok(plan)
    }
}

/// The damage and the gaps in the copy of the log, a line for each; `None` without any.
pub(super) fn faults(plan: &Plan) -> Option<String> {
    let mut lines = plan.damaged.clone();
    let gaps = Vec::from_iter(plan.gaps());
    if !gaps.is_empty() {
        lines.push(format!(
            "the copy of the log lacks entries of {}, so the later changes of all shards cannot be \
             restored",
            gaps.join(", ")
        ));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone() {
        for text in ["1970-01-01T00:01:00Z", "1970-01-01T02:01:00+02:00"] {
            assert_eq!(until(text), Ok(Until::Time(60_000)));
        }
        assert_eq!(until("latest"), Ok(Until::Latest));
        for text in ["1970-01-01T00:01:00", "1970-01-01", "yesterday", ""] {
            assert!(until(text).is_err(), "{text}");
        }
    }
}
