//! The command line: one node, the demo, and the commands that talk to a running node.
//!
//! Exit codes: 0 done, 1 refused, 2 usage; 27 for `sub` after its time limit, the same as
//! mosquitto_sub's.

/// Prints a line. If that fails, the process ends: see [`terminal::end_without_output`].
macro_rules! print_stdout {
    ($($part:tt)*) => {{
        use std::io::Write as _;
        if let Err(error) = writeln!(std::io::stdout(), $($part)*) {
            $crate::cli::terminal::end_without_output(&error);
        }
    }};
}

/// Prints a line to standard error. If that is closed, the exit code still reports the result.
macro_rules! print_stderr {
    ($($part:tt)*) => {{
        use std::io::Write as _;
        let _closed = writeln!(std::io::stderr(), $($part)*);
    }};
}

mod acl;
mod address;
mod answers;
mod api;
mod arguments;
mod audit;
mod backup;
mod client;
mod clients;
mod cluster;
mod cluster_load;
mod cluster_status;
mod cluster_users;
mod core_dumps;
mod demo;
mod device;
mod format;
mod http;
mod import;
mod jobs;
mod journal;
mod logging;
mod manual;
mod messages;
mod new_cluster;
mod packets;
mod progress;
mod promotion;
mod properties;
#[cfg(test)]
mod recorded;
mod recovery;
mod region;
mod serve;
mod shard;
mod sinks;
mod table;
mod tenant_usage;
mod tenants;
mod terminal;
mod tls;
mod tokens;
mod top;
mod trace;
mod users;
mod version;
mod wait;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Clustered MQTT broker that tracks vehicles and other moving devices.
#[derive(Debug, Parser)]
#[command(name = "meridian", version = version::version(), about, long_about = None,
    after_help = "Examples:\n  meridian demo                          three nodes with a fleet in Helsinki\n  meridian serve -c meridian.toml        one node\n  meridian sub -t 'geo/#' -v             positions and alerts\n  meridian fence put depot.geojson       add a fence\n  meridian position near 24.94,60.17 --limit 3   the nearest devices")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node until Ctrl-C or SIGTERM
    Serve(serve::ServeArgs),
    /// Run three nodes with fences and a simulated fleet in Helsinki
    Demo(demo::DemoArgs),
    /// Check a configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Create, list, verify and restore backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// List, add, show and remove fences
    #[command(subcommand)]
    Fence(http::FenceSubcommand),
    /// Find devices by id, place or fence
    #[command(subcommand)]
    Position(http::PositionCommand),
    /// List and delete devices, and explain why their fixes were used or not
    #[command(subcommand)]
    Device(device::DeviceCommand),
    /// Send one command to many devices, and list, show and cancel such jobs
    #[command(subcommand)]
    Job(jobs::JobCommand),
    /// List, show and disconnect clients
    #[command(subcommand)]
    Client(http::ClientCommand),
    /// Show the actions of one client live, on any node, and why it is refused
    Trace(trace::TraceArgs),
    /// Show nodes, shards, rates, sinks, clients and problems, and update them
    Top(top::TopArgs),
    /// List, pause, resume, replay and test sinks
    #[command(subcommand)]
    Sink(sinks::SinkCommand),
    /// Show the state of the cluster, and add, drain and remove nodes
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// List nodes
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// List shards, compare their replicas, and move them
    #[command(subcommand)]
    Shard(shard::ShardCommand),
    /// List regions, and add or remove the shard of a region
    #[command(subcommand)]
    Region(region::RegionCommand),
    /// Add, list and remove users in a users file or in the cluster, and give them roles
    #[command(subcommand)]
    User(users::UserCommand),
    /// List, add, import and remove the access rules of the cluster
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Create, list and revoke tokens for programs that use the HTTP API
    #[command(subcommand)]
    Token(tokens::TokenCommand),
    /// Add, change, list and remove tenants: customers that see only their own data
    #[command(subcommand)]
    Tenant(tenants::TenantCommand),
    /// Import users with their passwords, rules, vehicles and fences from another product
    #[command(subcommand)]
    Import(import::ImportCommand),
    /// List the last changes that were made through the HTTP API and these commands
    Audit(audit::AuditArgs),
    /// Publish a message
    Pub(messages::PubArgs),
    /// Subscribe and print messages
    Sub(messages::SubArgs),
    /// Print the completion script of a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the GraphQL schema of the HTTP API
    GraphqlSchema,
    /// Print the OpenAPI document of the HTTP API
    Openapi,
    /// Write a manual page for each command
    #[command(hide = true)]
    ManPages {
        /// Folder of the pages
        folder: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check whether a node can work with FILE and this environment. Prints each mistake with its
    /// key, and warnings about unsafe or unusual settings. Exit code 0 if there is no mistake
    Check {
        /// Path of the configuration file
        file: PathBuf,
    },
}

/// Result of a command.
type CommandResult = Result<(), String>;

/// Runs the command that the arguments name.
pub fn run() -> ExitCode {
    let parsed = arguments::parse::<Cli>(std::env::args_os().collect());
    let cli = parsed.unwrap_or_else(|error| error.exit());
    let outcome = match cli.command {
        Command::Serve(args) => serve::run(&args),
        Command::Demo(args) => demo::run(&args),
        Command::Config(ConfigCommand::Check { file }) => serve::check(&file),
        Command::Backup(command) => backup::run(&command),
        Command::Fence(command) => http::fence(command),
        Command::Position(command) => http::position(command),
        Command::Device(command) => device::run(command),
        Command::Job(command) => jobs::run(command),
        Command::Client(command) => http::client(command),
        Command::Trace(args) => trace::run(&args),
        Command::Top(args) => top::run(&args),
        Command::Sink(command) => sinks::sink(command),
        Command::Cluster(command) => cluster::cluster(command),
        Command::Node(command) => cluster::node(command),
        Command::Shard(command) => shard::run(command),
        Command::Region(command) => region::run(command),
        Command::User(command) => users::run(command),
        Command::Acl(command) => acl::run(command),
        Command::Token(command) => tokens::run(command),
        Command::Tenant(command) => tenants::run(command),
        Command::Import(command) => import::run(&command),
        Command::Audit(args) => audit::run(&args),
        Command::Pub(args) => messages::publish(args),
        Command::Sub(args) => return ended(messages::subscribe(args)),
        Command::Completions { shell } => manual::completions(shell),
        Command::GraphqlSchema => {
            print_stdout!("{}", meridian_api::graphql_schema().trim_end());
            Ok(())
        }
        Command::Openapi => {
            print_stdout!("{}", meridian_api::openapi_text());
            Ok(())
        }
        Command::ManPages { folder } => manual::pages(&folder),
    };
    ended(outcome.map(|()| ExitCode::SUCCESS))
}

fn ended(outcome: Result<ExitCode, String>) -> ExitCode {
    let code = outcome.unwrap_or_else(|message| {
        logging::report_failure(&message);
        ExitCode::from(1)
    });
    logging::finish();
    code
}

/// Ends the process because of wrong arguments that clap accepts, with clap's exit code for those.
fn wrong_usage(message: &str) -> ! {
    print_stderr!("meridian: {}", terminal::printable_lines(message));
    std::process::exit(2)
}

/// A runtime with a thread for each processor that this process may use.
fn runtime() -> Result<tokio::runtime::Runtime, String> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())
}
