//! `meridian user --cluster`: the users that all nodes share.

use std::collections::BTreeMap;

use clap::Args;
use meridian_auth::{Grant, UserRecord};
use serde::Deserialize;
use serde_json::{Value, json};

use super::CommandResult;
use super::answers::read;
use super::api::{ApiArgs, display, escaped};
use super::tenants::{list_filter, with_tenant};
use super::terminal::{counted, printable};

#[derive(Deserialize)]
struct ShownUser {
    name: String,
    /// `None` for a user without a role.
    #[serde(flatten)]
    grant: Option<Grant>,
    in_file: bool,
    #[serde(default)]
    warnings: Vec<String>,
}

#[derive(Deserialize)]
struct ShownSession {
    sign_in: bool,
}

/// The answer of `POST accounts`.
#[derive(Deserialize)]
pub(super) struct StoredAccounts {
    pub(super) users: StoredCounts,
    pub(super) rules: StoredCounts,
    pub(super) users_in_file: u64,
}

/// The effect of an import on the records of one kind.
#[derive(Deserialize)]
pub(super) struct StoredCounts {
    pub(super) added: u64,
    pub(super) changed: u64,
    pub(super) unchanged: u64,
    /// An import of vehicles removes none, and lacks this member.
    #[serde(default)]
    pub(super) removed: u64,
}

/// The options that settle the doubts about a CSV or XLSX file.
#[derive(Debug, Args)]
pub(super) struct TableLayout {
    /// Encoding of a CSV file, such as windows-1250
    #[arg(long)]
    encoding: Option<String>,
    /// Name of the sheet in an XLSX file
    #[arg(long)]
    sheet: Option<String>,
    /// Line with the titles of the columns; 0 if there is none
    #[arg(long, value_name = "LINE")]
    header: Option<String>,
    /// Meaning of each column from the left, such as user,-,password,role
    #[arg(long, allow_hyphen_values = true)]
    columns: Option<String>,
}

fn path(name: &str) -> String {
    format!("/api/v1/users/{}", escaped(name))
}

fn set_grant(user: &mut Value, grant: Option<&Grant>) {
    user["role"] = grant.map_or("none", |grant| grant.role.as_str()).into();
    if let Some(regions) = grant.and_then(|grant| grant.regions.names()) {
        user["regions"] = json!(regions);
    }
}

fn warn_of_file(name: &str, user: &ShownUser) {
    if user.in_file {
        print_stderr!(
            "meridian: auth.users_file also has {}, and the file counts: remove the user there",
            printable(name)
        );
    }
}

/// Whether the API requires credentials.
pub(super) fn requires_sign_in(api: &ApiArgs) -> Result<bool, String> {
    Ok(read::<ShownSession>(&api.get("/api/v1/session")?)?.sign_in)
}

/// Says that the first role has closed the API.
pub(super) fn announce_sign_in() {
    print_stderr!(
        "meridian: all nodes now require a sign-in for the HTTP API, on loopback too: use --api-user or \
         MERIDIAN_API_TOKEN"
    );
}

/// Sets the password, the role, or both. The outer `None` of `grant` keeps the role.
pub(super) fn put(
    api: &ApiArgs,
    (name, tenant): (&str, Option<&str>),
    password: Option<String>,
    grant: Option<Option<Grant>>,
) -> CommandResult {
    let mut body = with_tenant(json!({}), tenant);
    if let Some(password) = password {
        body["password"] = password.into();
    }
    if let Some(grant) = &grant {
        set_grant(&mut body, grant.as_ref());
    }
    let closes_api = matches!(grant, Some(Some(_))) && !requires_sign_in(api)?;
    let answer = api.exchange("PUT", &path(name), &body)?;
    let user: ShownUser = read(&answer)?;
    match api.json {
        true => print_stdout!("{answer}"),
        false => print_stdout!("user {} was saved in the cluster", display(&user.name)),
    }
    for warning in &user.warnings {
        print_stderr!("meridian: {}", printable(warning));
    }
    warn_of_file(name, &user);
    if closes_api {
        announce_sign_in();
    }
    Ok(())
}

pub(super) fn remove(api: &ApiArgs, name: &str) -> CommandResult {
    let user = read(&api.get(&path(name))?)?;
    api.send("DELETE", &path(name), None)?;
    print_stdout!("user {} was removed from the cluster", printable(name));
    warn_of_file(name, &user);
    Ok(())
}

pub(super) fn grant(api: &ApiArgs, name: &str) -> Result<Option<Grant>, String> {
    Ok(read::<ShownUser>(&api.get(&path(name))?)?.grant)
}

/// The roles of all users, by name.
pub(super) fn grants(
    api: &ApiArgs,
    tenant: Option<&str>,
) -> Result<BTreeMap<String, Option<Grant>>, String> {
    let path = format!("/api/v1/users?limit=10000{}", list_filter(tenant));
    let users = api.all::<ShownUser>(&path)?.into_iter();
    Ok(users.map(|user| (user.name, user.grant)).collect())
}

/// Copies the users of a file into the cluster.
pub(super) fn import(
    api: &ApiArgs,
    users: &BTreeMap<String, UserRecord>,
    tenant: Option<&str>,
) -> CommandResult {
    let entry = |(name, record): (&String, &UserRecord)| {
        let mut user = json!({ "name": name, "password_hash": record.hash });
        set_grant(&mut user, record.grant.as_ref());
        user
    };
    let body = json!({ "users": users.iter().map(entry).collect::<Vec<Value>>() });
    let body = with_tenant(body, tenant);
    let closes_api = users.values().any(|user| user.grant.is_some()) && !requires_sign_in(api)?;
    let answer = api.exchange("POST", "/api/v1/accounts", &body)?;
    report_import(api, &answer, closes_api)
}

/// Sends a CSV or XLSX file of users to the cluster.
pub(super) fn import_table(
    api: &ApiArgs,
    file: &[u8],
    layout: TableLayout,
    tenant: Option<String>,
) -> CommandResult {
    let parameters = [
        ("encoding", layout.encoding),
        ("sheet", layout.sheet),
        ("header", layout.header),
        ("columns", layout.columns),
        ("tenant", tenant),
    ];
    let pair = |(name, value): (&str, Option<String>)| Some(format!("{name}={}", escaped(&value?)));
    let query = Vec::from_iter(parameters.into_iter().filter_map(pair)).join("&");
    let was_open = !requires_sign_in(api)?;
    let answer = api.send_bytes("POST", &format!("/api/v1/users?{query}"), file)?;
    let closes_api = was_open && matches!(api.get_unless("/api/v1/users?limit=1", 401), Ok(None));
    report_import(api, &answer, closes_api)
}

fn report_import(api: &ApiArgs, answer: &Value, closes_api: bool) -> CommandResult {
    let stored: StoredAccounts = read(answer)?;
    let counts = &stored.users;
    match api.json {
        true => print_stdout!("{answer}"),
        false => print_stdout!(
            "users: {} added, {} changed, {} unchanged",
            counts.added,
            counts.changed,
            counts.unchanged
        ),
    }
    if let count @ 1.. = stored.users_in_file {
        print_stderr!(
            "meridian: auth.users_file also has {}, and the file counts: remove them there, on all nodes",
            counted(count, "user")
        );
    }
    if closes_api {
        announce_sign_in();
    }
    Ok(())
}
