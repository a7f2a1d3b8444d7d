//! `meridian token`: named tokens for programs that use the HTTP API.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::Subcommand;
use meridian_auth::Role;
use serde::Deserialize;
use serde_json::json;

use super::CommandResult;
use super::api::{ApiArgs, display, escaped};
use super::cluster_users::{announce_sign_in, requires_sign_in};
use super::table::{cells, print_list, utc_time};
use super::tenants::with_tenant;
use super::terminal::printable;

#[derive(Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create a token, and print it. It cannot be shown again
    Add {
        /// Name of the token: letters, digits, `-`, `_` and `.`
        name: String,
        /// Its role: viewer, dispatcher, operator or admin
        #[arg(long)]
        role: Role,
        /// Region that the program sees; may be repeated. Default: all regions
        #[arg(long = "region", value_name = "REGION")]
        regions: Vec<String>,
        /// Its end: a duration such as 90d, or a date or a time in UTC. Default: none
        #[arg(long, value_name = "WHEN", value_parser = end_ms)]
        expires: Option<u64>,
        /// Requests that each node answers in a second. Default: no limit
        #[arg(long, value_name = "REQUESTS")]
        rate: Option<u32>,
        /// The tenant that the program belongs to. The name then begins with TENANT:
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List the tokens, without their secrets
    List(#[command(flatten)] ApiArgs),
    /// Revoke a token
    Rm {
        /// Name of the token
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Deserialize)]
struct ShownSecret {
    token: String,
}

#[derive(Deserialize)]
struct ShownToken {
    name: String,
    role: String,
    regions: Option<Vec<String>>,
    expires: Option<i64>,
    requests_per_s: Option<u32>,
}

/// Reads `--expires`, as epoch milliseconds.
fn end_ms(text: &str) -> Result<u64, String> {
    let from_now = || SystemTime::now().checked_add(humantime::parse_duration(text).ok()?);
    let time = |text: &str| humantime::parse_rfc3339_weak(text).ok();
    let end = time(text).or_else(|| time(&format!("{text}T00:00:00")));
    let since_epoch = (end.or_else(from_now)).and_then(|end| end.duration_since(UNIX_EPOCH).ok());
    let end_ms = since_epoch.and_then(|since| u64::try_from(since.as_millis()).ok());
    end_ms.ok_or_else(|| "write a duration such as 90d, or a date such as 2030-01-31".to_owned())
}

pub(super) fn run(command: TokenCommand) -> CommandResult {
    match command {
        TokenCommand::Add {
            name,
            role,
            regions,
            expires,
            rate,
            tenant,
            api,
        } => {
            let body = json!({
                "name": name, "role": role, "regions": (!regions.is_empty()).then_some(regions),
                "expires": expires, "requests_per_s": rate,
            });
            let body = with_tenant(body, tenant.as_deref());
            let closes_api = !requires_sign_in(&api)?;
            let answer = api.exchange("POST", "/api/v1/tokens", &body)?;
            api.print(&answer, |new: ShownSecret| {
                print_stdout!("{}", display(&new.token))
            })?;
            print_stderr!("meridian: store this token now: it cannot be shown again");
            if closes_api {
                announce_sign_in();
            }
            Ok(())
        }
        TokenCommand::List(api) => list(&api),
        TokenCommand::Rm { name, api } => {
            let path = format!("/api/v1/tokens/{}", escaped(&name));
            api.send("DELETE", &path, None)?;
            print_stdout!("token {} was revoked", printable(&name));
            Ok(())
        }
    }
}

fn list(api: &ApiArgs) -> CommandResult {
    let headings = ["name", "role", "regions", "expires", "requests_per_s"];
    let answer = api.list("/api/v1/tokens")?;
    print_list(api, &answer, headings, |token: ShownToken| {
        cells![
            token.name,
            token.role,
            token.regions,
            token.expires.map(utc_time),
            token.requests_per_s
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_token_is_a_date_a_time_or_a_duration() {
        assert_eq!(end_ms("1970-01-02"), Ok(86_400_000));
        assert_eq!(end_ms("1970-01-01T00:00:01Z"), Ok(1000));
        assert!(end_ms("2d").unwrap() > end_ms("1d").unwrap());
        assert!(end_ms("soon").is_err());
    }
}
