//! `meridian backup create`.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{StreamExt as _, stream};
use meridian_backup::{
    Archive, ArchiveLocation, CHUNKS, Created, Creation, CreationError, FRAMES_MAX, Frame,
};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

use super::CreateArgs;
use super::owner::{give, other_owner};
use crate::cli::CommandResult;
use crate::cli::api::ApiArgs;
use crate::cli::progress::with_progress;
use crate::cli::serve::private_files;
use crate::cli::terminal::{counted, printable};

pub(super) fn run(args: &CreateArgs) -> CommandResult {
    private_files();
    let runtime = crate::cli::runtime()?;
    if args.temp.is_some() {
        print_stderr!("meridian: --temp has no effect: a backup needs no space on this machine");
    }
    let place = args.place.find()?;
    let folder = match &place.place {
        ArchiveLocation::Disk(folder) => Some(folder.as_path()),
        ArchiveLocation::Bucket(_) => None,
    };
    if let Some(folder) = folder {
        make_private(folder)?;
    }
    let archive = Arc::new(place.open()?);
    let received = AtomicU64::new(0);
    let state = || {
        let received = received.load(Ordering::Relaxed) >> 20;
        format!("backing up: {received} MB read")
    };
    let created = with_progress(state, || store(args, &archive, &runtime, &received));
    // The node continues this backup, and deletes it when it is old.
    if let Some(folder) = folder
        && let Some(owner) = other_owner(folder)
    {
        let name = created.as_ref().ok().map(|created| created.name.as_str());
        for part in name.into_iter().chain([CHUNKS]) {
            if let Err(error) = give(&folder.join(part), &owner) {
                print_stderr!("meridian: {}", printable(&error));
            }
        }
    }
    report(args, &archive, created.map_err(|error| error.to_string())?);
    Ok(())
}

/// Tells the cluster and the operator about a new backup.
fn report(args: &CreateArgs, archive: &Archive, created: Created) {
    let Created {
        name,
        manifest,
        added_bytes,
        read_bytes,
    } = created;
    let body = serde_json::json!({ "taken_at": manifest.taken_at }).to_string();
    if !manifest.gaps.is_empty() {
        super::warn_of_gaps(&manifest);
    } else if let Err(error) = args.api.send("PUT", "/api/v1/backup", Some(&body)) {
        print_stderr!(
            "meridian: the backup is complete, but meridian_backup_age_seconds does not count it: {}",
            printable(&error)
        );
    }
    if args.api.json {
        let mut backup = super::described(&name, &manifest);
        backup["read_bytes"] = read_bytes.into();
        print_stdout!("{backup}");
        return;
    }
    print_stdout!(
        "{}/{}: {}, {} of them new",
        printable(archive.place()),
        printable(&name),
        counted(manifest.bytes(), "byte"),
        added_bytes
    );
    for what in &manifest.left_out {
        print_stdout!("Not in the backup: {}", printable(what));
    }
    if manifest.key.is_none() {
        print_stdout!(
            "Not encrypted: messages, positions and hashes of passwords. See --key-file."
        );
    }
}

/// Stores the data of the node. Counts their bytes in `received`.
fn store(
    args: &CreateArgs,
    archive: &Arc<Archive>,
    runtime: &Runtime,
    received: &AtomicU64,
) -> Result<Created, CreationError> {
    let begun = Creation::begin(Arc::clone(archive), args.full, std::time::SystemTime::now());
    let creation = runtime.block_on(begun)?;
    let body = serde_json::json!({ "known_days": creation.known_days().to_string() }).to_string();
    std::thread::scope(|scope| {
        let (frames, mut ready) = mpsc::channel(FRAMES_MAX);
        scope.spawn(move || receive(&args.api, &body, &frames, received));
        let frames = stream::poll_fn(move |context| ready.poll_recv(context));
        runtime.block_on(creation.run(frames.boxed()))
    })
}

/// Reads the backup from the node, as fast as it is stored.
fn receive(
    api: &ApiArgs,
    body: &str,
    frames: &mpsc::Sender<Result<Frame, CreationError>>,
    received: &AtomicU64,
) {
    let mut stream = match api.stream("POST", "/api/v1/backup", Some(body)) {
        Ok(stream) => stream,
        Err(reason) => {
            // The receiver has failed itself if it is gone.
            let _gone = frames.blocking_send(Err(CreationError::Node { reason }));
            return;
        }
    };
    loop {
        let frame = match Frame::read(&mut stream) {
            // The receiver notices whether the backup is complete.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return,
            frame => frame,
        };
        if let Ok(Frame::Data(content)) = &frame {
            received.fetch_add(content.len() as u64, Ordering::Relaxed);
        }
        let frame = frame.map_err(CreationError::Stream);
        let is_last = frame.is_err();
        if frames.blocking_send(frame).is_err() || is_last {
            return;
        }
    }
}

/// Creates a folder that other users cannot read.
fn make_private(path: &Path) -> CommandResult {
    let mut builder = DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(path);
    created.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => {
            format!(
                "{} is a file: name a folder for the backups",
                path.display()
            )
        }
        _ => format!("{}: {error}", path.display()),
    })
}
