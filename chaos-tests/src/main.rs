//! `meridian-chaos`: runs campaigns against a cluster of real processes, and reports the results.
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "a command line speaks to people")]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use meridian_chaos_tests::campaigns::{Campaign, Options};
use meridian_chaos_tests::links;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};

/// Campaigns against real nodes on this machine.
#[derive(Debug, Parser)]
struct Arguments {
    /// Campaigns to run, one after another
    #[arg(required = true, value_enum)]
    campaigns: Vec<Campaign>,
    /// Rounds; by default as many as the campaign needs for a meaningful result
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: Option<u32>,
    /// Publications per second (QoS 1)
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(10..=100_000))]
    rate: u32,
    /// Persistent sessions of the campaign `sessions`
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=18_000))]
    clients: u32,
    /// How long a destination is unavailable in the campaign `sinks`, in seconds
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u64).range(8..=3600))]
    away: u64,
    /// Pause of the campaign `rolling` before it stops the next node, in seconds. Two versions run
    /// together for this time
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=3600))]
    between: u64,
    /// Seed of all random choices; the same seed repeats them
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Record times, but do not judge them: for machines that run other work at the same time
    #[arg(long)]
    lenient: bool,
    /// Use five light nodes, none of which stores all shards; for the campaigns `flows`,
    /// `sessions`, `sinks` and `restore`
    #[arg(long)]
    light: bool,
    /// Folder for CAMPAIGN.json and CAMPAIGN.txt
    #[arg(long)]
    report: Option<PathBuf>,
    /// The program under test
    #[arg(long, default_value = "target/debug/meridian", env = "MERIDIAN_BIN")]
    program: PathBuf,
    /// Another version of the program, for the campaign `rolling`
    #[arg(long)]
    other_program: Option<PathBuf>,
}

/// Raises the limit of open files to the hard limit of the system: each client needs one, and many
/// systems permit only 1,024 at first.
fn raise_open_files_max() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        println!("could not raise the limit of open files: {error}");
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let refuses = |campaign: &&Campaign| arguments.light && !campaign.takes_light();
    if let Some(campaign) = arguments.campaigns.iter().find(refuses) {
        println!(
            "the campaign {} does not take --light: only flows, sessions, sinks and restore do",
            campaign.name()
        );
        return ExitCode::FAILURE;
    }
    raise_open_files_max();
    let needs_namespaces = |campaign: &Campaign| campaign.needs_namespaces();
    if arguments.campaigns.iter().any(needs_namespaces)
        && let Err(why) = links::enter()
    {
        println!("this system does not allow the campaign to cut links and mount volumes: {why}");
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            println!("{error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run_until_signal(&arguments)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            println!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// A signal drops the campaign, which ends its nodes and servers. Without a handler, they would
/// outlive this process.
async fn run_until_signal(arguments: &Arguments) -> Result<bool, String> {
    let watch = |kind| signal(kind).map_err(|error| format!("could not watch a signal: {error}"));
    let mut interrupt = watch(SignalKind::interrupt())?;
    let mut terminate = watch(SignalKind::terminate())?;
    let name = tokio::select! {
        biased;
        _ = interrupt.recv() => "SIGINT",
        _ = terminate.recv() => "SIGTERM",
        all_passed = run_all(arguments) => return Ok(all_passed),
    };
    Err(format!(
        "{name} has ended the campaign, so it has no result"
    ))
}

async fn run_all(arguments: &Arguments) -> bool {
    let mut all_passed = true;
    for campaign in &arguments.campaigns {
        let passed = run(*campaign, arguments).await;
        all_passed &= passed.inspect_err(|error| println!("{error}")) == Ok(true);
    }
    all_passed
}

async fn run(campaign: Campaign, arguments: &Arguments) -> Result<bool, String> {
    let options = Options {
        program: arguments.program.clone(),
        other_program: arguments.other_program.clone(),
        rounds: arguments.rounds.unwrap_or_else(|| campaign.rounds()),
        rate: arguments.rate,
        clients: arguments.clients,
        away: Duration::from_secs(arguments.away),
        between: Duration::from_secs(arguments.between),
        seed: arguments.seed,
        lenient: arguments.lenient,
        light: arguments.light,
    };
    let report = campaign.run(&options).await;
    println!("{report}");
    if let Some(folder) = &arguments.report {
        let name = campaign.report_name(&options);
        let describe = |error: std::io::Error| format!("{}: {error}", folder.display());
        std::fs::create_dir_all(folder).map_err(describe)?;
        std::fs::write(
            folder.join(format!("{name}.json")),
            format!("{:#}\n", report.json()),
        )
        .map_err(describe)?;
        std::fs::write(folder.join(format!("{name}.txt")), report.to_string()).map_err(describe)?;
    }
    Ok(report.passed())
}
