//! `meridian audit`: the last changes that were made through the HTTP API.

use clap::Args;
use serde::Deserialize;

use super::CommandResult;
use super::api::{ApiArgs, escaped};
use super::table::{cells, print_table, utc_time};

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

#[derive(Deserialize)]
struct ShownAudit {
    data: Vec<ShownChange>,
    meta: ShownAuditMeta,
}

#[derive(Deserialize)]
struct ShownAuditMeta {
    missing: Vec<u64>,
}

#[derive(Deserialize)]
struct ShownChange {
    ts: i64,
    node: u64,
    user: Option<String>,
    address: String,
    action: String,
    object: String,
    result: String,
}

pub(super) fn run(args: &AuditArgs) -> CommandResult {
    let mut path = format!("/api/v1/audit?limit={}", args.limit);
    if let Some(since) = &args.since {
        path.push_str(&format!("&since={}", escaped(since)));
    }
    let answer = args.api.get(&path)?;
    args.api.print(&answer, |audit: ShownAudit| {
        let headings = [
            "time", "node", "user", "address", "action", "object", "result",
        ];
        let row = |change: &ShownChange| {
            cells![
                utc_time(change.ts),
                change.node,
                change.user,
                change.address,
                change.action,
                change.object,
                change.result
            ]
        };
        print_table(headings, audit.data.iter().map(row));
        for node in audit.meta.missing {
            print_stderr!("meridian: node {node} did not answer; its last entries may be missing");
        }
    })
}
