//! `meridian tenant`: customers that see only their own regions, users and fences.

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::CommandResult;
use super::answers::{read, warn};
use super::api::{ApiArgs, display, escaped};
use super::table::{cells, print_list};
use super::tenant_usage::{self, UsageArgs};
use super::terminal::printable;

/// The names of the limits in the API.
const LIMITS: [&str; 5] = ["connections", "publish_rate", "devices", "fences", "users"];

#[derive(Debug, Subcommand)]
pub(super) enum TenantCommand {
    /// Add a tenant
    Add {
        #[command(flatten)]
        tenant: TenantArgs,
        /// Confirm that it gets the users …@NAME, the fences NAME:… and the region NAME that exist
        #[arg(long)]
        adopt: bool,
    },
    /// Add regions to a tenant, change its limits, or suspend it
    Set {
        #[command(flatten)]
        tenant: TenantArgs,
        /// Refuse its clients and its users of the API
        #[arg(long)]
        suspend: bool,
        /// Admit them again
        #[arg(long, conflicts_with = "suspend")]
        resume: bool,
    },
    /// Give users of the cluster to a tenant. They keep their names and passwords
    Assign {
        /// Name of the tenant
        name: String,
        /// Names of the users
        #[arg(required = true)]
        users: Vec<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// List the tenants
    List(#[command(flatten)] ApiArgs),
    /// Print the messages and devices of a tenant, by day
    Usage(UsageArgs),
    /// Remove a tenant without users, tokens, rules and fences. Its name stays reserved
    Rm {
        /// Name of the tenant
        name: String,
        /// Also erase its devices, their history, and its messages; this works after a removal, too
        #[arg(long)]
        erase_devices: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct TenantArgs {
    /// Name of the tenant: up to 32 small letters, digits and `-`
    name: String,
    /// Region that it gets for good, written NAME:REGION; may be repeated
    #[arg(long = "region", value_name = "REGION")]
    regions: Vec<String>,
    /// Limit such as devices=500, or devices=none; may be repeated. The limits are connections and
    /// publish_rate, both on each node, devices, fences and users
    #[arg(long = "limit", value_name = "LIMIT=NUMBER", value_parser = read_limit)]
    limits: Vec<(String, Option<u32>)>,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Default, Deserialize)]
struct ShownTenant {
    name: String,
    regions: Vec<String>,
    /// A map, so that a change keeps the limits that only a newer node knows.
    limits: Map<String, Value>,
    suspended: bool,
}

fn read_limit(text: &str) -> Result<(String, Option<u32>), String> {
    let pair = text.split_once('=');
    let Some((name, value)) = pair.filter(|(name, _)| LIMITS.contains(name)) else {
        let names = LIMITS.join(", ");
        return Err(format!("write LIMIT=NUMBER; the limits are {names}"));
    };
    match value.parse() {
        Ok(number) => Ok((name.to_owned(), Some(number))),
        Err(_) if value == "none" => Ok((name.to_owned(), None)),
        Err(_) => Err(format!("{name} must be a whole number, or none")),
    }
}

fn path(name: &str) -> String {
    format!("/api/v1/tenants/{}", escaped(name))
}

/// The parameter that limits a list to a tenant, for a query that has another one.
pub(super) fn list_filter(tenant: Option<&str>) -> String {
    tenant.map_or_else(String::new, |name| format!("&tenant={}", escaped(name)))
}

/// Adds the member `tenant` to a request, if there is one.
pub(super) fn with_tenant(mut body: Value, tenant: Option<&str>) -> Value {
    if let Some(tenant) = tenant {
        body["tenant"] = tenant.into();
    }
    body
}

pub(super) fn run(command: TenantCommand) -> CommandResult {
    match command {
        TenantCommand::Add { tenant, adopt } => add(&tenant, adopt),
        TenantCommand::Set {
            tenant,
            suspend,
            resume,
        } => {
            let mut body = tenant.added_to(read(&tenant.api.get(&path(&tenant.name))?)?);
            if suspend || resume {
                body["suspended"] = suspend.into();
            }
            tenant.save("", &body)
        }
        TenantCommand::Assign { name, users, api } => {
            let path = |user: &str| format!("/api/v1/users/{}", escaped(user));
            // An unknown user ends the command before any change. The answer to its change would
            // only ask for a password.
            for user in &users {
                api.get(&path(user))?;
            }
            for user in &users {
                api.exchange("PUT", &path(user), &json!({ "tenant": name }))?;
                print_stdout!("user {} belongs to {}", printable(user), printable(&name));
            }
            Ok(())
        }
        TenantCommand::List(api) => {
            let headings = ["name", "regions", "limits", "suspended"];
            let answer = api.list("/api/v1/tenants")?;
            print_list(&api, &answer, headings, |tenant: ShownTenant| {
                cells![tenant.name, tenant.regions, tenant.limits, tenant.suspended]
            })
        }
        TenantCommand::Usage(args) => tenant_usage::run(&args),
        TenantCommand::Rm {
            name,
            erase_devices,
            api,
        } => {
            let (query, devices) = match erase_devices {
                true => ("?erase_devices=true", "the cluster erases its devices"),
                false => (
                    "",
                    "its devices stay until you repeat this with --erase-devices",
                ),
            };
            api.send("DELETE", &format!("{}{query}", path(&name)), None)?;
            print_stdout!("tenant {} was removed; {devices}", printable(&name));
            Ok(())
        }
    }
}

fn add(tenant: &TenantArgs, adopts: bool) -> CommandResult {
    let name = printable(&tenant.name);
    if tenant.api.get_unless(&path(&tenant.name), 404)?.is_some() {
        return Err(format!(
            "there is a tenant {name}: change it with `meridian tenant set {name}`"
        ));
    }
    tenant.save(
        &format!("?adopt={adopts}"),
        &tenant.added_to(ShownTenant::default()),
    )?;
    print_stderr!(
        "meridian: give it an admin with `meridian user add admin@{name} --cluster --role admin`"
    );
    Ok(())
}

impl TenantArgs {
    /// The regions and the limits of `former`, with those of the arguments.
    fn added_to(&self, former: ShownTenant) -> Value {
        let mut regions = former.regions;
        regions.extend_from_slice(&self.regions);
        let mut limits = former.limits;
        limits.extend((self.limits.iter()).map(|(name, limit)| (name.clone(), json!(limit))));
        json!({ "regions": regions, "limits": limits })
    }

    fn save(&self, query: &str, body: &Value) -> CommandResult {
        let path = format!("{}{query}", path(&self.name));
        let saved = self.api.exchange("PUT", &path, body)?;
        self.api.print(&saved, |saved: ShownTenant| {
            let (name, regions) = (display(&saved.name), display(&saved.regions));
            print_stdout!("tenant {name} was saved, with the regions {regions}");
        })?;
        warn(&saved)
    }
}
