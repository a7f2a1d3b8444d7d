//! `meridian backup schedule`.

use std::time::Duration;

use serde_json::Value;

use crate::cli::CommandResult;
use crate::cli::api::{ApiArgs, display};

pub(super) fn show(api: &ApiArgs) -> CommandResult {
    let answer = api.get("/api/v1/backup")?;
    if api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    let schedule = &answer["schedule"];
    if schedule.is_null() {
        print_stdout!(
            "The cluster makes no backups by itself: set backup.path in the files of all nodes."
        );
        print_stdout!("last backup\t{}", display(&answer["last_at"]));
        return Ok(());
    }
    let time = |key: &str| {
        let seconds = schedule[key].as_u64().unwrap_or_default();
        humantime::format_duration(Duration::from_secs(seconds))
    };
    print_stdout!("folder\t{}", display(&schedule["place"]));
    print_stdout!("encrypted\t{}", display(&schedule["encrypted"]));
    print_stdout!("every\t{}", time("every_s"));
    print_stdout!("kept for\t{}", time("keep_s"));
    print_stdout!("last backup\t{}", display(&answer["last_at"]));
    print_stdout!("next backup\t{}", display(&answer["next_at"]));
    print_stdout!("last verified\t{}", display(&answer["verified_at"]));
    print_stdout!("made by node\t{}", display(&answer["leader"]));
    if !answer["failure"].is_null() {
        print_stdout!("last error\t{}", display(&answer["failure"]));
    }
    show_log(&answer["log"]);
    Ok(())
}

/// Shows how the node sends the log of the shards that it leads.
fn show_log(log: &Value) {
    if log.is_null() {
        print_stdout!("log sent every\toff");
        return;
    }
    print_stdout!("log sent every\t{}s", display(&log["every_s"]));
    print_stdout!("log last sent by this node\t{}", display(&log["sent_at"]));
    print_stdout!("log waiting for\t{}s", display(&log["lag_s"]));
    if !log["failure"].is_null() {
        print_stdout!("last error of the log\t{}", display(&log["failure"]));
    }
}
