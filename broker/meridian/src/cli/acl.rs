//! `meridian acl`: the access rules that all nodes share.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use meridian_access::read_rules;
use serde::Deserialize;
use serde_json::json;

use super::CommandResult;
use super::api::{ApiArgs, display, escaped};
use super::cluster_users::StoredAccounts;
use super::table::{cells, print_list};
use super::tenants::{list_filter, with_tenant};
use super::terminal::printable;

#[derive(Debug, Subcommand)]
pub(super) enum AclCommand {
    /// List the rules of the cluster. Those of auth.acl_file also count
    List {
        /// Only rules that contain this text
        text: Option<String>,
        /// Only the rules of this tenant
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Add or replace a rule
    Put(Box<RuleArgs>),
    /// Remove a rule. The removal of the last one opens no topic
    Rm {
        /// Id of the rule
        id: String,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Copy the rules of an access file into the cluster, in the place of those of the last import
    Import {
        /// Path of the access file
        file: PathBuf,
        /// Name of the set of rules that the file replaces. Their ids begin with it
        #[arg(long, default_value = "file")]
        set: String,
        /// The tenant to whose clients the rules apply
        #[arg(long)]
        tenant: Option<String>,
        /// Confirm the first rule: from then on, topics that no rule allows are forbidden
        #[arg(long)]
        deny_others: bool,
        #[command(flatten)]
        api: ApiArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct RuleArgs {
    /// Id of the rule: letters, digits, `-`, `_` and `.`
    id: String,
    /// `deny` wins over `allow`; `bind` gives the client ids to the users
    #[arg(long, default_value = "allow", value_parser = ["allow", "deny", "bind"])]
    effect: String,
    /// Name of a user, in which * stands for any characters; may be repeated. Default: all clients
    #[arg(long = "user", value_name = "NAME")]
    users: Vec<String>,
    /// Client id, with * and %u; may be repeated. Default: all
    #[arg(long = "client", value_name = "ID")]
    clients: Vec<String>,
    /// Topic filter for publishing, with %u and %c; may be repeated
    #[arg(long, value_name = "FILTER")]
    publish: Vec<String>,
    /// Topic filter for subscribing; may be repeated
    #[arg(long, value_name = "FILTER")]
    subscribe: Vec<String>,
    /// The tenant to whose clients it applies. Its id then begins with TENANT:
    #[arg(long)]
    tenant: Option<String>,
    /// Confirm the first rule: from then on, topics that no rule allows are forbidden
    #[arg(long)]
    deny_others: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Deserialize)]
struct ShownRule {
    id: String,
    effect: Option<String>,
    users: Option<Vec<String>>,
    clients: Option<Vec<String>>,
    publish: Option<Vec<String>>,
    subscribe: Option<Vec<String>>,
}

pub(super) fn run(command: AclCommand) -> CommandResult {
    match command {
        AclCommand::List { text, tenant, api } => {
            let text = escaped(&text.unwrap_or_default());
            let tenant = list_filter(tenant.as_deref());
            let path = format!("/api/v1/access-rules?limit=10000&q={text}{tenant}");
            let headings = ["id", "effect", "users", "clients", "publish", "subscribe"];
            let answer = api.list(&path)?;
            print_list(&api, &answer, headings, |rule: ShownRule| {
                cells![
                    rule.id,
                    rule.effect,
                    rule.users,
                    rule.clients,
                    rule.publish,
                    rule.subscribe
                ]
            })
        }
        AclCommand::Put(rule) => put(&rule),
        AclCommand::Rm { id, api } => {
            let path = format!("/api/v1/access-rules/{}", escaped(&id));
            api.send("DELETE", &path, None)?;
            print_stdout!("rule {} was removed", printable(&id));
            Ok(())
        }
        AclCommand::Import {
            file,
            set,
            tenant,
            deny_others,
            api,
        } => import(&file, (&set, tenant.as_deref()), deny_others, &api),
    }
}

fn put(rule: &RuleArgs) -> CommandResult {
    let mut body = with_tenant(json!({ "effect": rule.effect }), rule.tenant.as_deref());
    for (key, values) in [
        ("users", &rule.users),
        ("clients", &rule.clients),
        ("publish", &rule.publish),
        ("subscribe", &rule.subscribe),
    ] {
        if !values.is_empty() {
            body[key] = json!(values);
        }
    }
    let (id, deny_others) = (escaped(&rule.id), rule.deny_others);
    let path = format!("/api/v1/access-rules/{id}?deny_others={deny_others}");
    let answer = rule.api.exchange("PUT", &path, &body)?;
    rule.api.print(&answer, |saved: ShownRule| {
        print_stdout!("rule {} was saved", display(&saved.id))
    })
}

fn import(
    file: &Path,
    (set, tenant): (&str, Option<&str>),
    deny_others: bool,
    api: &ApiArgs,
) -> CommandResult {
    let name = file.display();
    let text = std::fs::read_to_string(file).map_err(|error| format!("{name}: {error}"))?;
    let rules = read_rules(&text).map_err(|error| format!("{name}, {error}"))?;
    if rules.is_empty() {
        return Err(format!("{name} has no rules, so nothing was changed"));
    }
    let path = format!("/api/v1/accounts?deny_others={deny_others}");
    let body = with_tenant(json!({ "rules": rules, "rule_set": set }), tenant);
    let answer = api.exchange("POST", &path, &body)?;
    api.print(&answer, |StoredAccounts { rules, .. }| {
        print_stdout!(
            "rules: {} added, {} unchanged, {} removed",
            rules.added,
            rules.unchanged,
            rules.removed
        )
    })
}
