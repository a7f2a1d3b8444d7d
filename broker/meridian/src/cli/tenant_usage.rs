//! `meridian tenant usage`: the bill of a tenant.

use clap::Args;
use serde::Deserialize;

use super::CommandResult;
use super::api::{ApiArgs, escaped};
use super::table::{cells, print_table};

const COLUMNS: [&str; 6] = [
    "day",
    "messages_received",
    "bytes_received",
    "messages_sent",
    "bytes_sent",
    "devices",
];

#[derive(Debug, Args)]
pub(super) struct UsageArgs {
    /// Name of the tenant
    name: String,
    /// First UTC day, such as 2030-01-31. Default: the first day of the month of --to
    #[arg(long, value_name = "DAY")]
    from: Option<String>,
    /// Last UTC day, included. Default: today
    #[arg(long, value_name = "DAY")]
    to: Option<String>,
    /// Print the days as a CSV file
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Deserialize)]
struct ShownUsage {
    days: Vec<ShownUsageRow>,
    total: ShownUsageRow,
}

#[derive(Deserialize)]
struct ShownUsageRow {
    /// `None` for the total.
    day: Option<String>,
    messages_received: u64,
    bytes_received: u64,
    messages_sent: u64,
    bytes_sent: u64,
    devices: u64,
}

pub(super) fn run(args: &UsageArgs) -> CommandResult {
    let ends = [("from", &args.from), ("to", &args.to)].into_iter();
    let given = ends.filter_map(|(end, day)| Some(format!("{end}={}", escaped(day.as_ref()?))));
    let query = given.collect::<Vec<_>>().join("&");
    let path = format!("/api/v1/tenants/{}/usage", escaped(&args.name));
    if args.csv {
        for line in args.api.text(&format!("{path}.csv?{query}"))?.lines() {
            print_stdout!("{line}");
        }
        return Ok(());
    }
    let usage = args.api.get(&format!("{path}?{query}"))?;
    args.api.print(&usage, |usage: ShownUsage| {
        let row = |row: &ShownUsageRow| {
            cells![
                row.day.as_deref().unwrap_or("total"),
                row.messages_received,
                row.bytes_received,
                row.messages_sent,
                row.bytes_sent,
                row.devices
            ]
        };
        print_table(COLUMNS, usage.days.iter().chain([&usage.total]).map(row));
    })
}
