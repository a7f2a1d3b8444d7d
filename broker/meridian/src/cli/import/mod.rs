//! `meridian import`: files of another product → plan → report, and the HTTP API.

mod sources;
mod store;
mod summary;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_auth::password;
use meridian_geo_engine::Fence;
use meridian_import::{FindingKind, ImportPlan};
use sources::{EmqxArgs, MosquittoArgs, VernemqArgs};
use store::StoreOptions;

use super::CommandResult;
use super::answers::read;
use super::api::ApiArgs;

#[derive(Debug, Subcommand)]
pub(super) enum ImportCommand {
    /// Import the users and the ACL of mosquitto, and translate its configuration
    Mosquitto {
        #[command(flatten)]
        source: MosquittoArgs,
        #[command(flatten)]
        target: BrokerImportArgs,
    },
    /// Import the users and the rules of EMQX 5 or later
    Emqx {
        #[command(flatten)]
        source: EmqxArgs,
        #[command(flatten)]
        target: BrokerImportArgs,
    },
    /// Import the users and the ACL of VerneMQ
    Vernemq {
        #[command(flatten)]
        source: VernemqArgs,
        #[command(flatten)]
        target: BrokerImportArgs,
    },
    /// Import the things of AWS IoT Core as vehicles, and the policies of its certificates as rules
    AwsIot {
        /// The answers of `aws iot list-things`, and for each certificate those of
        /// describe-certificate, list-principal-things and get-effective-policies
        file: PathBuf,
        /// Region of the vehicles
        #[arg(long)]
        region: Option<String>,
        #[command(flatten)]
        rules: RuleImportArgs,
        #[command(flatten)]
        common: ImportArgs,
    },
    /// Import the devices, groups, drivers and geofences of Traccar as vehicles and fences
    Traccar {
        /// Folder with the answers of Traccar's API: devices.json, and optionally groups.json,
        /// geofences.json, drivers.json and links.json
        folder: PathBuf,
        /// Region of the vehicles
        #[arg(long)]
        region: Option<String>,
        #[command(flatten)]
        common: ImportArgs,
    },
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// Only print the report about the files. No node is asked
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Debug, Args)]
pub(super) struct RuleImportArgs {
    /// Import although clients get rights that they did not have; the report lists them
    #[arg(long)]
    accept_wider: bool,
    /// Agree that the first rules of a cluster forbid all topics that no rule allows
    #[arg(long)]
    deny_others: bool,
    /// Name of the set of rules that the import replaces. Default: the name of the product
    #[arg(long, value_name = "NAME")]
    rule_set: Option<String>,
    /// The tenant that gets the users and the rules. The users keep their names
    #[arg(long)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct BrokerImportArgs {
    /// Also set the passwords of users that the cluster has already, except of those with a role
    #[arg(long)]
    replace_passwords: bool,
    #[command(flatten)]
    rules: RuleImportArgs,
    #[command(flatten)]
    common: ImportArgs,
}

pub(super) fn run(command: &ImportCommand) -> CommandResult {
    match command {
        ImportCommand::Mosquitto { source, target } => target.import(source.plan()?, "mosquitto"),
        ImportCommand::Emqx { source, target } => target.import(source.plan()?, "emqx"),
        ImportCommand::Vernemq { source, target } => target.import(source.plan()?, "vernemq"),
        ImportCommand::AwsIot {
            file,
            region,
            rules,
            common,
        } => {
            let options = StoreOptions {
                region: region.as_deref(),
                ..rules.options("aws-iot")
            };
            common.import(sources::aws_iot_plan(file)?, &options, rules.accept_wider)
        }
        ImportCommand::Traccar {
            folder,
            region,
            common,
        } => {
            let options = StoreOptions {
                region: region.as_deref(),
                ..StoreOptions::default()
            };
            common.import(sources::traccar_plan(folder)?, &options, false)
        }
    }
}

impl RuleImportArgs {
    fn options<'a>(&'a self, product: &'a str) -> StoreOptions<'a> {
        StoreOptions {
            rule_set: self.rule_set.as_deref().unwrap_or(product),
            tenant: self.tenant.as_deref(),
            denies_others: self.deny_others,
            ..StoreOptions::default()
        }
    }
}

impl BrokerImportArgs {
    fn import(&self, plan: ImportPlan, product: &str) -> CommandResult {
        let options = StoreOptions {
            replaces_passwords: self.replace_passwords,
            ..self.rules.options(product)
        };
        self.common.import(plan, &options, self.rules.accept_wider)
    }
}

impl ImportArgs {
    fn import(
        &self,
        mut plan: ImportPlan,
        options: &StoreOptions<'_>,
        accepts_wider: bool,
    ) -> CommandResult {
        plan.check_hashes(password::check_hash);
        plan.check_fences(|feature| {
            let fence = Fence::from_geojson(&feature.to_string(), 0);
            fence.map(|_| ()).map_err(|error| error.in_words(feature))
        });
        if !self.dry_run && store::has_accounts(&plan) {
            let cluster = store::read_cluster(&plan, options.tenant, &self.api)?;
            let prefix = options.tenant.map(|tenant| format!("{tenant}:"));
            plan.meet(&cluster, &(prefix.unwrap_or_default() + options.rule_set));
        }
        let is_wider = plan
            .report
            .findings()
            .any(|found| found.kind == FindingKind::Wider);
        let is_refused = is_wider && !accepts_wider;
        let stored = match self.dry_run || is_refused {
            true => None,
            false => Some(store::store(&mut plan, options, &self.api)?),
        };
        match self.api.json {
            true => print_stdout!("{}", summary::as_json(&plan, stored.as_ref())),
            false => summary::print(&plan, stored.as_ref().map(read).transpose()?.as_ref()),
        }
        if self.dry_run {
            let flag = if is_refused {
                ", and with --accept-wider"
            } else {
                ""
            };
            print_stderr!(
                "meridian: nothing was changed; to import, repeat the command without --dry-run{flag}"
            );
        } else if is_refused {
            return Err("nothing was imported, because clients would get wider rights than before: read the report, and repeat the command with --accept-wider".to_owned());
        }
        Ok(())
    }
}
