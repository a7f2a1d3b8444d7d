//! `meridian backup`: copies of a running cluster, in a folder or in S3-compatible object storage.
//!
//! `meridian_backup` stores and reads them.

mod create;
mod give_up;
mod later;
mod owner;
mod place;
mod restore;
mod schedule;
mod verify;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use clap::{Args, Subcommand};
use meridian_backup::{Archive, KEEP_AGE_MIN, Manifest, RetentionRules, prune};
use meridian_config::units;
use serde::Serialize;
use serde_json::{Value, json};

use self::place::{BackupArgs, PlaceArgs};
use self::restore::RestoreArgs;
use super::CommandResult;
use super::api::ApiArgs;
use super::progress::with_progress;
use super::terminal::{counted, printable};

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    /// Back up a running cluster: sessions and their queues, retained messages, positions, fences,
    /// events, users and access rules
    Create(CreateArgs),
    /// List the complete backups
    List {
        #[command(flatten)]
        place: PlaceArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Read a whole backup, the copy of the log after it and the archive of the history, and
    /// compare them with their checksums. Exit code 1 if a file is damaged or missing
    Verify {
        #[command(flatten)]
        backup: BackupArgs,
        /// Do not read the archive of the history
        #[arg(long)]
        no_archive: bool,
    },
    /// Give up the positions of an archived day whose objects are damaged or missing, so that
    /// questions about that day are answered again
    GiveUp(give_up::GiveUpArgs),
    /// Delete old backups, and the data that no other backup needs. The newest backup of each
    /// cluster stays
    Prune {
        #[command(flatten)]
        place: PlaceArgs,
        /// Age from which backups are deleted, at least 3d
        #[arg(long, default_value = "30d", value_parser = retention, value_name = "TIME")]
        keep: Duration,
        /// Instead, delete all backups of the cluster with this identity, however new they are
        #[arg(long, value_name = "IDENTITY", conflicts_with = "keep")]
        cluster: Option<String>,
    },
    /// Show the backups that the cluster makes by itself, as [backup] in the configuration says
    Schedule {
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Restore a backup into the empty data directory of a stopped node, which begins a new cluster
    /// with it
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
// `--ca` is the authority of the object storage here.
#[command(mut_arg("api_ca", |arg| arg.long("api-ca")))]
pub(super) struct CreateArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Store all data again. Use it if `verify` has found damaged data, which later backups would
    /// share
    #[arg(long)]
    full: bool,
    /// Has no effect: a backup needs no space on this machine
    #[arg(long, value_name = "DIR", hide = true)]
    temp: Option<PathBuf>,
    #[command(flatten)]
    api: ApiArgs,
}

fn retention(text: &str) -> Result<Duration, String> {
    let longest = Duration::from_secs(3650 * 86_400);
    units::DURATION.within(text, &(KEEP_AGE_MIN..=longest))
}

pub(super) fn run(command: &BackupCommand) -> CommandResult {
    match command {
        BackupCommand::Create(args) => create::run(args),
        BackupCommand::List { place, json } => list(place, *json),
        BackupCommand::Verify { backup, no_archive } => verify::run(backup, !no_archive),
        BackupCommand::GiveUp(args) => give_up::run(args),
        BackupCommand::Prune {
            place,
            keep,
            cluster,
        } => {
            let (keep, cluster) = (*keep, cluster.as_deref());
            delete_old(place, RetentionRules { keep, cluster })
        }
        BackupCommand::Schedule { api } => schedule::show(api),
        BackupCommand::Restore(args) => restore::run(args),
    }
}

/// A backup as JSON.
fn described(name: &str, manifest: &Manifest) -> Value {
    let origin = &manifest.origin;
    json!({
        "name": name, "taken_at": manifest.taken_at, "bytes": manifest.bytes(), "node": origin.node,
        "cluster_id": origin.cluster_id, "release": origin.release, "left_out": manifest.left_out,
        "encrypted": manifest.key.is_some(), "gaps": manifest.gaps,
        "devices": manifest.summary.as_ref().map(|summary| summary.devices),
    })
}

fn warn_of_gaps(manifest: &Manifest) {
    for gap in manifest.gaps.in_words() {
        print_stderr!("meridian: {}", printable(&gap));
    }
}

/// An element of `backup list --json`.
#[derive(Serialize)]
struct ListedBackup {
    #[serde(flatten)]
    backup: Value,
    readable: bool,
}

/// Formats a value that may be missing.
fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| printable(&value.to_string()))
}

fn list(place: &PlaceArgs, json: bool) -> CommandResult {
    let archive = place.open()?;
    let listed = super::runtime()?.block_on(archive.list());
    let listed = listed.map_err(|error| error.to_string())?;
    if json {
        let rows = listed.backups.iter().map(|(name, manifest)| ListedBackup {
            backup: described(name, manifest),
            readable: archive.can_read(manifest),
        });
        let rows = Vec::from_iter(rows);
        print_stdout!("{}", json!({ "data": rows, "meta": { "cursor": null } }));
    } else {
        print_stdout!("name\ttaken_at\tbytes\trelease\tcluster_id\tdevices\treadable");
        for (name, manifest) in &listed.backups {
            let cells = [
                printable(name),
                printable(&manifest.taken_at),
                manifest.bytes().to_string(),
                printable(&manifest.origin.release),
                printable(&manifest.origin.cluster_id),
                cell(manifest.summary.as_ref().map(|summary| summary.devices)),
                archive.can_read(manifest).to_string(),
            ];
            print_stdout!("{}", cells.join("\t"));
            for gap in manifest.gaps.in_words() {
                print_stderr!("meridian: {}: {}", printable(name), printable(&gap));
            }
        }
        if (listed.backups.iter()).any(|(_, manifest)| !archive.can_read(manifest)) {
            print_stderr!(
                "meridian: backups that are not readable have another key than --key-file, or \
                 than backup.key_file in --config"
            );
        }
    }
    match listed.unreadable.is_empty() {
        true => Ok(()),
        false => Err(listed.unreadable.join("\n")),
    }
}

/// Runs `act`, which reads a backup, and shows how much of it was read.
fn while_reading<T>(
    action: &str,
    (archive, manifest): (&Archive, &Manifest),
    act: impl FnOnce() -> T,
) -> T {
    let all = manifest.bytes() >> 20;
    let state = || match archive.log_bytes_read() {
        0 => format!("{action}: {} of {all} MB read", archive.bytes_read() >> 20),
        bytes => format!("{action}: {} MB of the log read", bytes >> 20),
    };
    with_progress(state, act)
}

fn delete_old(place: &PlaceArgs, rules: RetentionRules<'_>) -> CommandResult {
    let archive = place.open()?;
    let pruned = super::runtime()?.block_on(prune(&archive, SystemTime::now(), rules));
    let pruned = pruned.map_err(|error| error.to_string())?;
    if let Some(id) = rules.cluster
        && pruned.backups.is_empty()
        && pruned.refusal.is_none()
    {
        return Err(format!(
            "{} has no backup of cluster {id}: `meridian backup list` shows the identities",
            archive.place()
        ));
    }
    for name in &pruned.backups {
        print_stdout!("Deleted {}/{}", printable(archive.place()), printable(name));
    }
    print_stdout!(
        "{} deleted, {} freed",
        counted(pruned.backups.len() as u64, "backup"),
        counted(pruned.bytes, "byte")
    );
    if let Some(refusal) = &pruned.refusal {
        print_stdout!(
            "The storage keeps other old data, perhaps because of Object Lock. Try again later. {}",
            printable(refusal)
        );
    }
    Ok(())
}
