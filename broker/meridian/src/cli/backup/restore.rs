//! `meridian backup restore`: a stopped node without data begins a new cluster with a backup.
//!
//! `backup, copy of the log ─► **restore** ─► data directory ─► start`. The new cluster has an
//! identity of its own, and replaces the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use meridian_backup::{
    Archive, Chosen, CopyError, FileContent, Plan, StoredFile, ancestry_entry, choose, time_text,
};
use meridian_base::clock::wall_ms;
use meridian_cluster::{Beginning, adopt_identity};
use meridian_config::{Config, environment};
use meridian_core::shards::{StateSource, Store};
use meridian_proto::NodeId;
use meridian_raft::{ClusterId, Restoration, Storage, recover_as_only_member};
use meridian_shard::log::{ClusterNode, MetaEntry, PutNode};
use meridian_shard::{
    FenceCatalog, META_GROUP, MetaState, complete_moves, drop_moved, extend_events, facts, standby,
    stored_outline, taken_events,
};
use prost::Message as _;
use rustix::process::geteuid;
use tokio::runtime::Runtime;

use super::later::LaterArgs;
use super::owner::{give, other_owner};
use super::place::{BackupArgs, read_config};
use crate::cli::CommandResult;
use crate::cli::new_cluster::{Force, KnownNodes};
use crate::cli::recovery::refuse_other_user;
use crate::cli::serve::private_files;
use crate::cli::terminal::printable;

#[derive(Debug, Args)]
pub(in crate::cli) struct RestoreArgs {
    #[command(flatten)]
    backup: BackupArgs,
    #[command(flatten)]
    later: LaterArgs,
    /// Take each shard whose data are damaged in the backup from an older backup
    #[arg(long)]
    replace_damaged: bool,
    #[command(flatten)]
    force: Force,
}

impl RestoreArgs {
    /// Chooses the backup, and prints the choice.
    fn choose(&self, runtime: &Runtime) -> Result<(Archive, Chosen), String> {
        let (archive, name) = self.backup.open()?;
        let chosen = runtime.block_on(choose(&archive, name, self.later.until_ms()));
        let mut chosen = chosen.map_err(|error| error.to_string())?;
        print_stdout!(
            "Restoring {}/{}",
            printable(archive.place()),
            printable(&chosen.name)
        );
        super::warn_of_gaps(&chosen.manifest);
        let mut taken = chosen.take_lacking_shards();
        if self.replace_damaged {
            let replaced = runtime.block_on(chosen.replace_damaged(&archive));
            taken.extend(replaced.map_err(|error| error.to_string())?);
        }
        taken.extend(chosen.take_lacking_days());
        for line in taken.iter().flat_map(|text| text.lines()) {
            print_stdout!("{}", printable(line));
        }
        Ok((archive, chosen))
    }
}

pub(super) fn run(args: &RestoreArgs) -> CommandResult {
    private_files();
    let config = args.backup.place.config.as_deref();
    let runtime = crate::cli::runtime()?;
    let (archive, chosen) = args.choose(&runtime)?;
    let manifest = &chosen.manifest;
    // The configuration cannot be read without these files.
    let mut auth_files = AuthFiles::default();
    auth_files.write(&runtime, (&archive, &chosen), config)?;
    let config = Config::load(config, environment()?).map_err(|error| error.to_string())?;
    // The nodes are asked again at the end, but an operator should not wait so long for a refusal.
    if !args.force.force {
        (args.force).ask_nodes(
            &runtime,
            &config,
            KnownNodes::default(),
            Beginning::WithoutLog,
        )?;
    }
    let (id, node, plan) = super::while_reading("restoring", (&archive, manifest), || {
        fill(&runtime, (&archive, &chosen), args, &config)
    })?;
    let written = std::mem::take(&mut auth_files.written);
    let data_dir = &config.node.data_dir;
    let owner = other_owner(data_dir);
    if let Some(owner) = &owner {
        for path in written.iter().chain([data_dir]) {
            give(path, owner)?;
        }
    }
    for path in &written {
        print_stdout!("Restored {}", printable(&path.display().to_string()));
    }
    for path in &auth_files.kept {
        let path = printable(&path.display().to_string());
        print_stdout!("{path} exists, so it was not replaced by the one of the backup");
    }
    print_time(node, data_dir, &chosen, &plan);
    if config.cluster.options.is_some() {
        print_stdout!(
            "It is the only member of the new cluster {id}. Then start other nodes with empty data\n\
             directories, and with this node in their cluster.seeds."
        );
    }
    if geteuid().is_root() && owner.is_none() {
        print_stderr!(
            "meridian: {dir} belongs to root; if the node runs as another user: chown -R USER {dir}",
            dir = printable(&data_dir.display().to_string())
        );
    }
    for what in &manifest.left_out {
        print_stdout!("Not in the backup: {}", printable(what));
    }
    Ok(())
}

/// Prints a time before which no acknowledged change is missing, and its exceptions.
fn print_time(node: NodeId, data_dir: &Path, chosen: &Chosen, plan: &Plan) {
    let manifest = &chosen.manifest;
    let complete_ms = (plan.complete_ms(&chosen.complete_ms)).unwrap_or(manifest.begun_ms());
    print_stdout!(
        "Node {node} has the data of {} in {}. Start it.",
        time_text(complete_ms),
        printable(&data_dir.display().to_string())
    );
    if let Some(reached_ms) = plan.reached_ms.filter(|ms| *ms > complete_ms) {
        let time = time_text(reached_ms);
        print_stdout!("It also has later changes until {time}, but perhaps not all of them.");
    }
    for group in manifest.gaps.groups() {
        print_stdout!("The data of {} may be older.", printable(group));
    }
}

/// Writes the data directory, completely or not at all. Returns the new cluster, the number of its
/// node, and the changes from the copy of the log.
fn fill(
    runtime: &Runtime,
    (archive, chosen): (&Archive, &Chosen),
    args: &RestoreArgs,
    config: &Config,
) -> Result<(ClusterId, NodeId, Plan), String> {
    let manifest = &chosen.manifest;
    let data_dir = &config.node.data_dir;
    if data_dir.exists() && !geteuid().is_root() {
        refuse_other_user(data_dir)?;
    }
    // The largest file is there twice for a moment.
    let largest = manifest.files.iter().map(StoredFile::bytes).max();
    let bytes = manifest.bytes() + largest.unwrap_or_default();
    let restoration = Restoration::begin(data_dir, bytes).map_err(|error| error.to_string())?;
    let raised = restoration
        .storage()
        .versions()
        .raise(manifest.data_version);
    raised.map_err(|error| {
        let release = &manifest.origin.release;
        format!("the backup is of a newer release: {error}; use the release {release}")
    })?;
    for file in &manifest.files {
        let added = archive.restore_file(runtime.handle(), file, &restoration);
        added.map_err(|error| explained(runtime, (archive, chosen), file, error))?;
    }
    let mut groups = BTreeSet::from_iter(manifest.groups().into_iter().map(str::to_owned));
    if !groups.contains(META_GROUP) {
        return Err(format!("the backup lacks the group {META_GROUP}"));
    }
    let plan = args.later.apply(runtime, (archive, chosen), &restoration)?;
    groups.extend(plan.groups());
    for shard in &manifest.gaps.missing {
        if groups.insert(shard.clone()) {
            print_stdout!(
                "No backup has the shard {}, so it begins empty.",
                printable(shard)
            );
            restoration
                .add_empty(shard)
                .map_err(|error| error.to_string())?;
        }
    }
    let marked = manifest.mark_lacking_days(&restoration);
    marked.map_err(|error| error.to_string())?;
    fit_together(&restoration, &groups).map_err(|error| error.to_string())?;
    let storage = restoration.storage();
    let (id, own) = begin_cluster(runtime, (storage, chosen), &args.force, config)?;
    restoration.finish().map_err(|error| error.to_string())?;
    Ok((id, own, plan))
}

/// Makes the restored data those of a new cluster. Returns it, and the number of its node.
fn begin_cluster(
    runtime: &Runtime,
    (storage, chosen): (&Storage, &Chosen),
    force: &Force,
    config: &Config,
) -> Result<(ClusterId, NodeId), String> {
    let meta = MetaState::restore(
        &StateSource(&storage.reader(META_GROUP)),
        FenceCatalog::default(),
    );
    let known = KnownNodes {
        possible: meta
            .nodes()
            .values()
            .map(|node| node.address.clone())
            .collect(),
        ..KnownNodes::default()
    };
    let replacement = force.ask_nodes(runtime, config, known, Beginning::WithoutLog)?;
    let configured = config.node.id;
    let identified = storage.identify(configured);
    identified.map_err(|error| error.to_string())?;
    let own = unused_number(&meta, configured);
    if own != configured {
        let numbered = storage.set_given_number(own);
        numbered.map_err(|error| error.to_string())?;
    }
    adopt_identity(storage, &meta).map_err(|error| error.to_string())?;
    let commands = first_commands(&meta, (own, config.node.standby), chosen)?;
    let commands = BTreeMap::from([(META_GROUP.to_owned(), commands)]);
    let cluster = config.cluster.options.as_ref();
    let address = cluster.map_or("", |cluster| cluster.advertise.as_str());
    let id = runtime.block_on(recover_as_only_member(storage, (own, address), &commands));
    let id = id.map_err(|error| error.to_string())?;
    if let Some(cluster) = cluster {
        let recorded = replacement.record(storage, &config.node.data_dir, &cluster.name);
        recorded.map_err(|error| error.to_string())?;
    }
    Ok((id, own))
}

/// Says why a file of the backup was not copied. If it is damaged, the text names the ways out.
fn explained(
    runtime: &Runtime,
    (archive, chosen): (&Archive, &Chosen),
    file: &StoredFile,
    error: CopyError,
) -> String {
    match error {
        CopyError::Damaged(damage) => {
            let advice = runtime.block_on(chosen.advice(archive));
            format!("{damage} (a part of {})\n{advice}", file.content)
        }
        CopyError::Archive(_) | CopyError::Output(_) => error.to_string(),
    }
}

/// Lets each shard continue behind the events that sessions of other shards have already, and
/// behind the finished moves of regions.
fn fit_together(restoration: &Restoration, groups: &BTreeSet<String>) -> std::io::Result<()> {
    let mut ends = BTreeMap::new();
    for group in groups.iter().filter(|group| **group != META_GROUP) {
        let reader = restoration.storage().reader(group);
        for (source, taken) in taken_events(&StateSource(&reader)) {
            let end = ends.entry(source).or_insert(taken);
            *end = taken.max(*end);
        }
    }
    for (source, end) in ends {
        // A removed shard has no further events.
        if groups.contains(&source) {
            restoration.amend(&source, |reader, writes| {
                extend_events(&StateSource(reader), end, &mut Store(writes));
            })?;
        }
    }
    fit_moves(restoration, groups)
}

fn fit_moves(restoration: &Restoration, groups: &BTreeSet<String>) -> std::io::Result<()> {
    let storage = restoration.storage();
    let meta = MetaState::restore(
        &StateSource(&storage.reader(META_GROUP)),
        FenceCatalog::default(),
    );
    let Some(map) = meta.map() else { return Ok(()) };
    let is_open = |shard: &str| stored_outline(&StateSource(&storage.reader(shard))).open;
    for shard in groups.iter().filter(|group| **group != META_GROUP) {
        let mut sealed = Vec::new();
        restoration.amend(shard, |reader, writes| {
            sealed = complete_moves(
                (shard, &StateSource(reader)),
                map,
                &is_open,
                &mut Store(writes),
            );
        })?;
        restoration.amend(shard, |reader, writes| {
            drop_moved((shard, &StateSource(reader)), &sealed, &mut Store(writes));
        })?;
    }
    Ok(())
}

/// The number of the only node. That of a removed node cannot be used again, so the node gets
/// another one then, as it would from a running cluster.
fn unused_number(meta: &MetaState, configured: NodeId) -> NodeId {
    match meta.is_removed(configured) {
        true => NodeId(meta.highest_number() + 1),
        false => configured,
    }
}

/// The first commands of the meta group in the new cluster: `own` is its only member.
fn first_commands(
    meta: &MetaState,
    (own, is_standby): (NodeId, bool),
    chosen: &Chosen,
) -> Result<Vec<Bytes>, String> {
    let others = meta.nodes().keys().filter(|id| **id != own);
    let mut entries: Vec<MetaEntry> = others
        .map(|id| MetaEntry {
            remove_node: id.0,
            ..Default::default()
        })
        .collect();
    if let Some(known) = meta.nodes().get(&own) {
        // It may have been drained at the time of the backup.
        let node = ClusterNode {
            draining: false,
            leaving: false,
            ..known.clone()
        };
        entries.push(MetaEntry {
            put_node: Some(PutNode { node: Some(node) }),
            ..Default::default()
        });
    }
    entries.push(facts::put_numbers(facts::ACCEPTED, &[own.0]));
    entries.push(standby::promotion(is_standby));
    let taken_s = chosen.manifest.taken_s();
    let taken_s = taken_s.map_err(|error| error.to_string())?;
    entries.push(facts::put_numbers(facts::BACKUP, &[taken_s]));
    entries.push(ancestry_entry(&chosen.ancestry));
    let encode = |mut entry: MetaEntry| {
        entry.proposed_at_ms = wall_ms();
        Bytes::from(entry.encode_to_vec())
    };
    Ok(entries.into_iter().map(encode).collect())
}

/// The files of users and access rules.
#[derive(Default)]
struct AuthFiles {
    /// Those that were written. Deleted on drop.
    written: Vec<PathBuf>,
    /// Those that existed already, such as the ones that a package installs.
    kept: Vec<PathBuf>,
}

impl AuthFiles {
    /// Writes the files that the configuration names and that do not exist.
    fn write(
        &mut self,
        runtime: &Runtime,
        (archive, chosen): (&Archive, &Chosen),
        config: Option<&Path>,
    ) -> CommandResult {
        for (content, path) in auth_paths(config)? {
            let mut files = chosen.manifest.files.iter();
            let Some(file) = files.find(|file| file.content == content) else {
                continue;
            };
            if std::fs::symlink_metadata(&path).is_ok() {
                self.kept.push(path);
                continue;
            }
            let failed = |error: std::io::Error| format!("{}: {error}", path.display());
            // A file with the final name counts as whole, also after an interruption.
            let unfinished = unfinished(&path);
            let mut out = File::create(&unfinished).map_err(failed)?;
            self.written.push(unfinished.clone());
            let copied = runtime.block_on(archive.copy(file, &mut out));
            copied.map_err(|error| explained(runtime, (archive, chosen), file, error))?;
            out.flush().and_then(|()| out.sync_all()).map_err(failed)?;
            std::fs::rename(&unfinished, &path).map_err(failed)?;
            self.written.pop();
            self.written.push(path);
        }
        Ok(())
    }
}

impl Drop for AuthFiles {
    fn drop(&mut self) {
        for path in &self.written {
            if let Err(error) = std::fs::remove_file(path) {
                print_stderr!("meridian: {}: {error}", path.display());
            }
        }
    }
}

/// The name of a file until it is complete.
fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".unfinished");
    name.into()
}

/// The files of users and access rules that a configuration names.
fn auth_paths(config: Option<&Path>) -> Result<Vec<(FileContent, PathBuf)>, String> {
    let mut reader = read_config(config)?;
    let keys = [
        (FileContent::Users, "auth.users_file"),
        (FileContent::Rules, "auth.acl_file"),
    ];
    let paths = keys
        .into_iter()
        .filter_map(|(content, key)| Some((content, reader.path(key)?)));
    Ok(paths.collect())
}
