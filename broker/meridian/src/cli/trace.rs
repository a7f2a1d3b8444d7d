//! `meridian trace`: what one client does, on any node, while it happens.

use std::io::{BufRead as _, BufReader};
use std::net::IpAddr;

use clap::Args;
use meridian_api::answers::TraceLine;
use serde_json::Value;

use super::CommandResult;
use super::answers::read;
use super::api::{ApiArgs, display, escaped};

#[derive(Debug, Args)]
pub(super) struct TraceArgs {
    /// Id of the client
    #[arg(long, value_name = "ID", required_unless_present_any = ["address", "user"])]
    client: Option<String>,
    /// IP address of the client. Also shows connections that fail before the client has named
    /// itself
    #[arg(long)]
    address: Option<IpAddr>,
    /// User of the client
    #[arg(long)]
    user: Option<String>,
    /// Duration of the trace
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    #[command(flatten)]
    api: ApiArgs,
}

impl TraceArgs {
    fn path(&self) -> String {
        let address = self.address.map(|address| address.to_string());
        let given = [
            ("client", self.client.as_ref()),
            ("user", self.user.as_ref()),
            ("address", address.as_ref()),
        ];
        let mut path = format!("/api/v1/trace?seconds={}", self.seconds);
        for (name, value) in given {
            if let Some(value) = value {
                path.push_str(&format!("&{name}={}", escaped(value)));
            }
        }
        path
    }
}

pub(super) fn run(args: &TraceArgs) -> CommandResult {
    let lines = BufReader::new(args.api.stream("GET", &args.path(), None)?).lines();
    let mut count = 0;
    for line in lines {
        let line = line.map_err(|error| format!("the trace was interrupted: {error}"))?;
        if args.api.json {
            print_stdout!("{line}");
        } else {
            let line: Value = serde_json::from_str(&line)
                .map_err(|error| format!("the answer is not valid JSON: {error}"))?;
            print_stdout!("{}", format_line(&read(&line)?));
        }
        count += 1;
    }
    // The first line is about the trace itself.
    if count <= 1 {
        print_stderr!(
            "meridian: the client has reached no node within {} s: check its address, port, DNS and firewalls",
            args.seconds
        );
    }
    Ok(())
}

/// `08:00:00.000 node 2 192.0.2.7:4000 truck-7 connect: MQTT 5.0 over tls, …`.
fn format_line(line: &TraceLine) -> String {
    let time = line.time.as_str();
    let time = time.get(11..23).unwrap_or(time);
    let mut parts = vec![time.to_owned(), format!("node {}", display(&line.node))];
    let known = line.address.iter().chain(&line.client_id);
    parts.extend(known.filter(|text| !text.is_empty()).map(display));
    parts.push(format!("{}:", display(&line.event)));
    parts.push(display(&line.detail));
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_names_what_is_known_and_cannot_write_to_the_terminal() {
        let line = serde_json::json!({
            "time": "2026-11-24T08:00:00.123Z", "node": 2, "address": "192.0.2.7:4000",
            "client_id": "", "user": "", "event": "accepted", "detail": "listener tls",
        });
        let mut line: TraceLine = read(&line).unwrap();
        let shown = "08:00:00.123 node 2 192.0.2.7:4000 accepted: listener tls";
        assert_eq!(format_line(&line), shown);
        line.client_id = Some("a\u{1b}[2J".into());
        assert!(format_line(&line).contains(r"a\x1b[2J accepted"));
    }
}
