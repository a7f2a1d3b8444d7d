//! `meridian backup schedule`.

use std::time::Duration;

use serde::Deserialize;

use super::cell;
use crate::cli::CommandResult;
use crate::cli::api::ApiArgs;
use crate::cli::terminal::printable;

const PATH: &str = "/api/v1/backup";

/// The answer of [`PATH`]. Its times are in RFC 3339.
#[derive(Deserialize)]
struct BackupStatusAnswer {
    schedule: Option<BackupPlanAnswer>,
    last_at: Option<String>,
    next_at: Option<String>,
    verified_at: Option<String>,
    leader: Option<u64>,
    failure: Option<String>,
    log: Option<BackupLogAnswer>,
}

/// The schedule in the configuration of the node.
#[derive(Deserialize)]
struct BackupPlanAnswer {
    place: String,
    encrypted: bool,
    every_s: u64,
    keep_s: u64,
}

/// How the node sends the log of the shards that it leads.
#[derive(Deserialize)]
struct BackupLogAnswer {
    every_s: u64,
    lag_s: u64,
    sent_at: Option<String>,
    failure: Option<String>,
}

pub(super) fn show(api: &ApiArgs) -> CommandResult {
    let answer: serde_json::Value = api.get(PATH)?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    let status = BackupStatusAnswer::deserialize(answer).map_err(|error| {
        format!("cannot read the answer of {PATH} ({error}): --json prints it as it is")
    })?;
    let Some(schedule) = status.schedule else {
        print_stdout!(
            "The cluster makes no backups by itself: set backup.path in the files of all nodes."
        );
        print_stdout!("last backup\t{}", cell(status.last_at));
        return Ok(());
    };
    let time = |seconds| humantime::format_duration(Duration::from_secs(seconds));
    print_stdout!("folder\t{}", printable(&schedule.place));
    print_stdout!("encrypted\t{}", schedule.encrypted);
    print_stdout!("every\t{}", time(schedule.every_s));
    print_stdout!("kept for\t{}", time(schedule.keep_s));
    print_stdout!("last backup\t{}", cell(status.last_at));
    print_stdout!("next backup\t{}", cell(status.next_at));
    print_stdout!("last verified\t{}", cell(status.verified_at));
    print_stdout!("made by node\t{}", cell(status.leader));
    if let Some(failure) = &status.failure {
        print_stdout!("last error\t{}", printable(failure));
    }
    show_log(status.log);
    Ok(())
}

fn show_log(log: Option<BackupLogAnswer>) {
    let Some(log) = log else {
        print_stdout!("log sent every\toff");
        return;
    };
    print_stdout!("log sent every\t{}s", log.every_s);
    print_stdout!("log last sent by this node\t{}", cell(log.sent_at));
    print_stdout!("log waiting for\t{}s", log.lag_s);
    if let Some(failure) = &log.failure {
        print_stdout!("last error of the log\t{}", printable(failure));
    }
}
