//! `meridian audit`: the last changes that were made through the HTTP API.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;

use super::CommandResult;
use super::api::{ApiArgs, display, escaped};

#[derive(Debug, Args)]
pub(super) struct AuditArgs {
    /// Largest number of changes
    #[arg(long, default_value_t = 100)]
    limit: u32,
    /// Begin at this time: epoch seconds or milliseconds, or RFC 3339
    #[arg(long)]
    since: Option<String>,
    #[command(flatten)]
    api: ApiArgs,
}

pub(super) fn run(args: &AuditArgs) -> CommandResult {
    let mut path = format!("/api/v1/audit?limit={}", args.limit);
    if let Some(since) = &args.since {
        path.push_str(&format!("&since={}", escaped(since)));
    }
    let answer = args.api.get(&path)?;
    if args.api.json {
        print_stdout!("{answer}");
        return Ok(());
    }
    print_stdout!("time\tnode\tuser\taddress\taction\tobject\tresult");
    for change in answer["data"].as_array().into_iter().flatten() {
        let ms = change["ts"].as_u64().unwrap_or_default();
        let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
        let columns = ["node", "user", "address", "action", "object", "result"];
        let cells = columns.map(|column| display(&change[column]));
        print_stdout!("{time}\t{}", cells.join("\t"));
    }
    for node in answer["meta"]["missing"].as_array().into_iter().flatten() {
        print_stderr!("meridian: node {node} did not answer; its changes are missing");
    }
    Ok(())
}
