//! `meridian serve` and `meridian config check`.

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use meridian_base::startup::StartError;
use meridian_cluster::{Restart, missing_section, move_data_aside};
use meridian_config::{Config, ConfigError, Review, SinkKind, environment};
use meridian_settings::Mistake;
use rustix::fs::Mode;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

use super::logging::{self, log_to_stderr};
use super::recovery::finish_promotion;
use super::terminal::{counted, printable};
use super::{CommandResult, core_dumps};
use crate::server::{
    STOP_TIMEOUT, ServeError, Server, kept_passwords, serve_as_witness, start_device_threads,
    start_shard_threads,
};

/// How long the store may take to close, beyond the time that the server has to stop.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ServeArgs {
    /// Configuration file (TOML). Without it, the node keeps its data in ./meridian-data and
    /// listens on loopback only
    #[arg(short, long)]
    config: Option<PathBuf>,
    /// Log as JSON lines
    #[arg(long)]
    log_json: bool,
    /// Allow core dumps and debuggers, as configured in the system. Both can read passwords and
    /// keys
    #[arg(long, env = "MERIDIAN_CORE_DUMPS")]
    core_dumps: bool,
    /// If the node was drained before this start, undrain it as soon as it has caught up. For
    /// scripts that run `cluster drain self` before each stop
    #[arg(long)]
    undrain: bool,
    /// Stop when standard input ends, for example because the parent process has ended
    #[arg(long, hide = true)]
    until_stdin_ends: bool,
}

pub(super) fn run(args: &ServeArgs) -> CommandResult {
    log_to_stderr(args.log_json)?;
    if !args.core_dumps
        && let Err(error) = core_dumps::switch_off()
    {
        tracing::warn!(%error, "Could not switch off core dumps, which contain passwords and keys");
    }
    let umask = private_files();
    let mut config = Config::load_checked(args.config.as_deref(), environment()?)
        .map_err(|error| error.to_string())?;
    share_files_of_sinks(&mut config, umask);
    log_findings(&config);
    let runtime = super::runtime()?;
    if let Some(cluster) = config
        .cluster
        .options
        .as_ref()
        .filter(|_| config.node.witness)
    {
        let served = runtime.block_on(serve_as_witness(&config, cluster, ended(args)));
        return served.map_err(|error| error.to_string());
    }
    move_data_aside(&config.node.data_dir).map_err(|error| error.to_string())?;
    finish_promotion(&config)?;
    let (shard_threads, device_threads) = start_threads(&runtime)?;
    let (mut restarts, mut passwords) = (false, None);
    // Returns the deadline until which the node may take to end.
    let outcome: Result<Instant, String> = runtime.block_on(async {
        // One future for the whole run: a signal that comes between two of them would be lost.
        let ended = ended(args);
        tokio::pin!(ended);
        // A node of a cluster may wait for the other nodes for ever.
        let server = tokio::select! {
            started = Server::start(&config, shard_threads.handle()) => match started {
                Err(ServeError::Node(StartError::Replaced)) => return Err(start_again(umask, None)),
                started => started.map_err(|error| error.to_string())?,
            },
            () = &mut ended => return Ok(Instant::now() + STOP_TIMEOUT),
        };
        server.serve_devices_in(device_threads.handle());
        log_start(&server, &config);
        if args.undrain {
            undrain(&server);
        }
        tokio::select! {
            () = &mut ended => {}
            restart = server.node.cluster.standby.restart_requested() => match restart {
                Restart::InOrder => (restarts, passwords) = (true, kept_passwords::keep(&server.node)),
                Restart::AtOnce => return Err(start_again(umask, None)),
            },
        }
        tracing::info!("Stopping");
        let deadline = Instant::now() + STOP_TIMEOUT;
        server.stop().await;
        Ok(deadline)
    });
    let deadline = match &outcome {
        Ok(deadline) => *deadline + CLOSE_TIMEOUT,
        Err(_) => Instant::now() + STOP_TIMEOUT,
    };
    let is_closed = close([device_threads, runtime, shard_threads], deadline);
    match outcome {
        Ok(_) if restarts => Err(start_again(umask, passwords)),
        outcome if !is_closed => exit_with_open_store(outcome.err()),
        outcome => outcome.map(|_| ()),
    }
}

fn undrain(server: &Server) {
    let cluster = Arc::clone(&server.node.cluster);
    let undrain = async move { meridian_cluster::end_drain(&cluster.readiness).await };
    server.node.spawn(undrain);
}

/// Starts the runtimes of the shards and of the devices.
fn start_threads(clients: &Runtime) -> Result<(Runtime, Runtime), String> {
    let shards = start_shard_threads(clients.handle())
        .map_err(|error| format!("could not start the threads of the shards: {error}"))?;
    let devices = start_device_threads(clients.handle())
        .map_err(|error| format!("could not start the threads of the devices: {error}"))?;
    Ok((shards, devices))
}

/// Ends the tasks of `runtimes` in order, because they use timers of the later ones. Waits until
/// `deadline` for the store to close, and returns whether it has closed.
fn close(runtimes: [Runtime; 3], deadline: Instant) -> bool {
    // Threads that wait for a remote server get no more time than the store.
    for runtime in runtimes {
        runtime.shutdown_timeout(CLOSE_TIMEOUT / 2);
    }
    let is_closed = meridian_raft::all_closed(deadline.saturating_duration_since(Instant::now()));
    if !is_closed {
        tracing::warn!("The store did not close in time; the next start recovers it from its log");
    }
    is_closed
}

/// An ordinary exit would wait for the threads of the store, and tear down their memory.
fn exit_with_open_store(failure: Option<String>) -> ! {
    if let Some(message) = &failure {
        logging::report_failure(message);
    }
    logging::finish();
    meridian_raft::exit_at_once(failure.is_some().into())
}

fn log_start(server: &Server, config: &Config) {
    for (kind, address) in server.addresses() {
        tracing::info!(listener = kind.name(), %address, "Listening");
    }
    let data_dir = config.node.data_dir.display();
    if server.node.cluster.readiness.not_ready().is_none() {
        tracing::info!(%data_dir, "The node is ready");
    } else {
        // The reason is logged separately.
        tracing::info!(%data_dir, "The node has started");
    }
}

/// Replaces this process by a new one with the same arguments. Returns only if that fails. The new
/// process inherits the open file `_kept`.
fn start_again(umask: Mode, _kept: Option<File>) -> String {
    tracing::warn!("Starting this process again");
    logging::finish();
    rustix::process::umask(umask);
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_else(|| "meridian".into());
    let error = Command::new(program).args(arguments).exec();
    format!("could not start again: {error}; start this node")
}

/// From here on, what this process creates is readable by its own user only: positions, messages
/// and logs. Returns the umask that the process had.
pub(super) fn private_files() -> Mode {
    rustix::process::umask(Mode::RWXG | Mode::RWXO)
}

/// The files of sinks are for other programs, so they follow the umask that the operator has set.
fn share_files_of_sinks(config: &mut Config, umask: Mode) {
    for sink in config.sinks.values_mut() {
        if let SinkKind::File(files) = &mut sink.kind {
            files.umask = umask.as_raw_mode();
        }
    }
}

/// Uses the environment of this process, like [`run`].
pub(super) fn check(file: &Path) -> CommandResult {
    let config = Config::load_checked(Some(file), environment()?);
    let (mistakes, warnings) = match config.and_then(fits_its_data) {
        Ok(config) => {
            let Review { faults, doubts } = Review::of(&config);
            let mut warnings = [config.warnings, doubts, config.changes].concat();
            warnings.retain(|warning| faults.iter().all(|fault| fault.key != warning.key));
            (faults, warnings)
        }
        Err(error) => (error.0, Vec::new()),
    };
    for mistake in &mistakes {
        print_stdout!("{}", printable(&mistake.to_string()));
    }
    for warning in &warnings {
        print_stdout!("warning: {}", printable(&warning.to_string()));
    }
    if !mistakes.is_empty() {
        let mistakes = counted(mistakes.len(), "mistake");
        return Err(format!("{}: {mistakes}", file.display()));
    }
    let warnings = match warnings.len() {
        0 => String::new(),
        count => format!(", with {}", counted(count, "warning")),
    };
    print_stdout!("{}: valid{warnings}", file.display());
    Ok(())
}

/// Logs the findings about a configuration with which the node starts.
fn log_findings(config: &Config) {
    for warning in &config.warnings {
        tracing::warn!(key = warning.key, "Unsafe configuration: {}", warning.what);
    }
    for change in &config.changes {
        tracing::warn!(key = change.key, "Changed by this release: {}", change.what);
    }
    let Review { faults, doubts } = Review::of(config);
    for finding in faults.iter().chain(&doubts) {
        tracing::warn!(
            key = finding.key,
            "Check the configuration: {}",
            finding.what
        );
    }
}

/// Refuses a configuration without a cluster for the data of one. A node checks this when it has
/// opened its data.
fn fits_its_data(mut config: Config) -> Result<Config, ConfigError> {
    if config.cluster.options.is_some() {
        return Ok(config);
    }
    match missing_section(&config.node.data_dir) {
        Ok(Some(mistake)) => return Err(ConfigError(vec![mistake])),
        Ok(None) => {}
        // The data belong to the user of the service.
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {}
        Err(error) => {
            let detail = format!("could not check whether the data belong to a cluster: {error}");
            config.warnings.push(Mistake::new("node.data_dir", detail));
        }
    }
    Ok(config)
}

/// Returns when the node is to stop.
async fn ended(args: &ServeArgs) {
    tokio::select! {
        () = stopped() => {}
        () = stdin_ended(), if args.until_stdin_ends => {}
    }
}

/// Returns when standard input ends. The thread that reads it is never joined, because a read
/// cannot be cancelled.
async fn stdin_ended() {
    let (ended, end) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let _copied = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        // The receiver may be gone.
        let _gone = ended.send(());
    });
    let _closed = end.await;
}

/// Returns at Ctrl-C or SIGTERM.
pub(super) async fn stopped() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else {
        let _interrupted = tokio::signal::ctrl_c().await;
        return;
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}
