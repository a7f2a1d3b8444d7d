//! `meridian backup verify`.

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_backup::{Archive, ArchiveIndex, Manifest, Plan, VerifiedHistory, time_text};
use tokio::runtime::Runtime;

use super::place::BackupArgs;
use super::{later, warn_of_gaps, while_reading};
use crate::cli::CommandResult;
use crate::cli::progress::with_progress;
use crate::cli::terminal::{counted, printable};

pub(super) fn run(args: &BackupArgs, reads_archive: bool) -> CommandResult {
    let (archive, name) = args.open()?;
    let runtime = crate::cli::runtime()?;
    let found = runtime.block_on(archive.find(name));
    let (name, manifest) = found.map_err(|error| error.to_string())?;
    let (backup, mut index) = ((&archive, &manifest), ArchiveIndex::default());
    let damaged = while_reading("verifying", backup, || {
        runtime.block_on(archive.verify_rows(&manifest, &mut |key, value| index.add(key, value)))
    });
    if !damaged.is_empty() {
        return Err(format!(
            "{}\nOther backups can have the same data. Create the next one with --full.",
            damaged.join("\n")
        ));
    }
    print_stdout!(
        "{}/{}: {} with {}, all unchanged",
        printable(archive.place()),
        printable(&name),
        counted(manifest.files.len() as u64, "file"),
        counted(manifest.bytes(), "byte")
    );
    warn_of_gaps(&manifest);
    let mut faults = Vec::from_iter(verify_log(&runtime, backup).err());
    match reads_archive {
        true => faults.extend(verify_history(&runtime, backup, index).err()),
        false => print_stdout!("The archive of the history was not read."),
    }
    match faults.is_empty() {
        true => Ok(()),
        false => Err(faults.join("\n")),
    }
}

fn verify_log(runtime: &Runtime, (archive, manifest): (&Archive, &Manifest)) -> CommandResult {
    let Some(summary) = &manifest.summary else {
        return Ok(());
    };
    let plan = Plan::new(&summary.last_entries, None).not_waiting_for(&manifest.gaps.missing);
    let plan = plan.read(archive, &manifest.origin.cluster_id, manifest.begun_ms());
    let plan = while_reading("verifying", (archive, manifest), || runtime.block_on(plan));
    let plan = plan.map_err(|error| error.to_string())?;
    if let Some(reached_ms) = plan.reached_ms {
        print_stdout!(
            "The copy of the log continues it until {}",
            time_text(reached_ms)
        );
        if let Some(time) = plan.complete_ms(&manifest.complete_ms()).map(time_text) {
            print_stdout!("It has all changes that were acknowledged before {time}");
        }
    }
    match later::faults(&plan) {
        Some(faults) => Err(format!(
            "{faults}\nA newer backup does not need these entries."
        )),
        None => Ok(()),
    }
}

fn verify_history(
    runtime: &Runtime,
    (archive, manifest): (&Archive, &Manifest),
    index: ArchiveIndex,
) -> CommandResult {
    let read = AtomicU64::new(0);
    let objects = || counted(read.load(Ordering::Relaxed), "object");
    let verified = with_progress(
        || format!("verifying: {} of the archive read", objects()),
        || runtime.block_on(archive.verify_history(manifest, index, &read)),
    );
    match verified.map_err(|error| error.to_string())? {
        VerifiedHistory::Elsewhere(needed) => print_stderr!(
            "meridian: the archive of the history was not read: the backup needs {} of it, but {} \
             has no folder `history`. It belongs in backup.path of the cluster.",
            counted(needed as u64, "object"),
            printable(archive.place())
        ),
        VerifiedHistory::Read { damaged } if !damaged.is_empty() => return Err(damaged.join("\n")),
        VerifiedHistory::Read { .. } if read.load(Ordering::Relaxed) == 0 => {}
        VerifiedHistory::Read { .. } => {
            print_stdout!("The archive of the history: {}, all unchanged", objects());
        }
    }
    Ok(())
}
