//! The commands about sinks, which ask a running node's HTTP API.

use clap::Subcommand;
use meridian_api::SinkCondition;
use meridian_api::answers::{SinkTest, SinkTestResult};
use serde::Deserialize;
use serde_json::Value;

use super::CommandResult;
use super::answers::read;
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list};

#[derive(Debug, Subcommand)]
pub(super) enum SinkCommand {
    /// List sinks, with their state and lag
    List(#[command(flatten)] ApiArgs),
    /// Pause a sink: it stops reading events
    Pause {
        /// Name of the sink
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Resume a paused sink, or let a failed sink try again at once
    Resume {
        /// Name of the sink
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Write events again that the sink has already written; `sink list` shows the progress
    Replay {
        /// Name of the sink
        name: String,
        /// Start of the range: an offset, or the RFC 3339 time at which the event was logged
        #[arg(long, required_unless_present = "stop")]
        from: Option<String>,
        /// End of the range (exclusive): an offset or an RFC 3339 time. Default: everything that
        /// the sink has already written
        #[arg(long)]
        to: Option<String>,
        /// Only this shard
        #[arg(long)]
        shard: Option<String>,
        /// If older events were already deleted, begin with the oldest one in the event log
        #[arg(long)]
        held_only: bool,
        /// Stop the running replay
        #[arg(long, conflicts_with_all = ["from", "to", "shard", "held_only"])]
        stop: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Test the connection to a sink's destination without writing an event. Exit code 1 if the
    /// destination would not accept one
    Test {
        /// Name of the sink
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

pub(super) fn sink(command: SinkCommand) -> CommandResult {
    match command {
        SinkCommand::List(api) => list(&api),
        SinkCommand::Pause { name, api } => api.send("POST", &path(&name, "pause"), None),
        SinkCommand::Resume { name, api } => api.send("POST", &path(&name, "resume"), None),
        SinkCommand::Replay {
            name,
            stop: true,
            api,
            ..
        } => api.send("DELETE", &path(&name, "replay"), None),
        SinkCommand::Replay {
            name,
            from,
            to,
            shard,
            held_only,
            api,
            ..
        } => {
            let place = |text: String| match text.parse::<u64>() {
                Ok(offset) => Value::from(offset),
                Err(_) => Value::from(text),
            };
            let wanted = serde_json::json!({
                "from": from.map(place), "to": to.map(place), "shard": shard, "held_only": held_only,
            });
            let status = api.exchange("POST", &path(&name, "replay"), &wanted)?;
            api.print(&status, |status| {
                print_stdout!("{}", describe_replay(&status))
            })
        }
        SinkCommand::Test { name, api } => {
            let found = api.exchange("POST", &path(&name, "test"), &Value::Null)?;
            if api.json {
                print_stdout!("{found}");
            }
            let SinkTest { result, said } = read(&found)?;
            let message = display(&said);
            match result {
                SinkTestResult::Fine if api.json => Ok(()),
                SinkTestResult::Fine => {
                    print_stdout!("{message}");
                    Ok(())
                }
                _ => Err(format!("{name}: {message}")),
            }
        }
    }
}

fn path(name: &str, what: &str) -> String {
    format!("/api/v1/sinks/{}/{what}", escaped(name))
}

#[derive(Deserialize)]
struct ShownSink {
    #[serde(flatten)]
    condition: SinkCondition,
    r#type: String,
    dead_letters: u64,
    replay: Option<ShownReplay>,
}

#[derive(Deserialize)]
struct ShownReplay {
    state: String,
    total: u64,
    left: u64,
    missed: u64,
}

fn list(api: &ApiArgs) -> CommandResult {
    let headings = [
        "name",
        "type",
        "state",
        "lag_events",
        "lag_seconds",
        "written",
        "dead_letters",
        "last_error",
        "replay",
        "notice",
    ];
    let answer = api.list("/api/v1/sinks")?;
    print_list(api, &answer, headings, |listed: ShownSink| {
        let sink = listed.condition;
        cells![
            sink.name,
            listed.r#type,
            sink.state,
            sink.lag_events,
            sink.lag_seconds,
            sink.written,
            listed.dead_letters,
            sink.last_error,
            listed.replay.as_ref().map(describe_replay),
            sink.notice
        ]
    })
}

/// `running, 1200 of 5000 records`
fn describe_replay(status: &ShownReplay) -> String {
    let (total, left, missed) = (status.total, status.left, status.missed);
    let mut text = format!(
        "{}, {} of {total} records",
        display(&status.state),
        total.saturating_sub(left)
    );
    if missed > 0 {
        text.push_str(&format!(", {missed} of them already deleted"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_is_told_in_words() {
        let status = serde_json::json!({"state": "running", "total": 50, "left": 20, "missed": 3});
        let text = "running, 30 of 50 records, 3 of them already deleted";
        assert_eq!(describe_replay(&read(&status).unwrap()), text);
    }
}
