//! `meridian cluster found`, `meridian cluster recover`, and the last step of a forced `meridian
//! cluster promote`: an operator confirms that the other nodes' data are lost or never existed,
//! which no node can find out.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use meridian_base::clock::wall_ms;
use meridian_cluster::{Beginning, ClusterOptions, Replacement, founding_marker, promotion_marker};
use meridian_config::{Config, environment};
use meridian_proto::NodeId;
use meridian_raft::{
    ClusterId, NEWEST_VERSION, StoppedGroup, Storage, StorageOptions, Successor, all_closed,
    lacking_groups, recover_as_only_member, stopped_groups, wait_until_free,
};
use meridian_shard::log::MetaEntry;
use meridian_shard::{META_GROUP, facts, standby};
use prost::Message as _;
use rustix::fs::Mode;
use tokio::runtime::Runtime;

use super::CommandResult;
use super::new_cluster::{Force, KnownNodes, configured_addresses, survey};
use super::terminal::{counted, printable};

/// How long the store of this process or of the previous one may take to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that starts later than this after its promotion has crashed or was stopped, and another
/// node may have been promoted meanwhile. An earlier start does not wait for the nodes of the lost
/// site a second time.
const PROMOTION_AGE_MAX: Duration = Duration::from_secs(10);
const NO_CLUSTER: &str =
    "cluster.bind is not set: give the configuration file of a cluster node with --config";

#[derive(Debug, Args)]
pub(super) struct LocalNode {
    /// Configuration file of the node on this machine
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    force: Force,
}

impl LocalNode {
    fn load(&self) -> Result<Config, String> {
        Config::load(self.config.as_deref(), environment()?).map_err(|error| error.to_string())
    }

    /// Asks for a confirmation, unless the arguments give it.
    fn confirm(&self, word: &str) -> CommandResult {
        if self.yes { Ok(()) } else { confirm(word) }
    }
}

/// Asks the operator to type `word`, and fails otherwise.
pub(super) fn confirm(word: &str) -> CommandResult {
    print_stdout!("Type {word:?} to continue:");
    std::io::stdout()
        .flush()
        .map_err(|error| error.to_string())?;
    let mut line = String::new();
    let read = std::io::stdin().lock().read_line(&mut line);
    read.map_err(|error| error.to_string())?;
    if line.trim() == word {
        return Ok(());
    }
    Err("cancelled; nothing was changed".to_owned())
}

/// Lets the waiting node found a cluster.
pub(super) fn found(node: &LocalNode) -> CommandResult {
    let config = node.load()?;
    let name = match &config.cluster.options {
        Some(cluster) if cluster.bootstrap => cluster.name.as_str(),
        Some(cluster) => {
            let first = cluster.seeds.first().map_or("that node", String::as_str);
            return Err(format!(
                "this node is not the first one in cluster.bootstrap: run this command on {first}"
            ));
        }
        None if config.node.identity_file.is_some() => "meridian",
        None => return Err(NO_CLUSTER.to_owned()),
    };
    let (runtime, known) = (super::runtime()?, KnownNodes::default());
    let replacement = (node.force).ask_nodes(&runtime, &config, known, Beginning::WithoutLog)?;
    print_stdout!(
        "Node {} will create a new, empty cluster {:?}. If this node was in a cluster before, the\n\
         nodes of that one stop serving when they return. If another node still has data, start that\n\
         node instead.",
        config.node.id,
        printable(name)
    );
    node.confirm(name)?;
    let data_dir = &config.node.data_dir;
    let marker = founding_marker(data_dir);
    std::fs::create_dir_all(data_dir)
        .map_err(|error| format!("{}: {error}", data_dir.display()))?;
    // The node may run as another user, and the file holds no secret.
    rustix::process::umask(Mode::WGRP | Mode::WOTH);
    replacement
        .write_to(&marker)
        .map_err(|error| error.to_string())?;
    print_stdout!("The node creates the cluster now, or at its next start, if it has no data.");
    Ok(())
}

/// Makes the stopped node the only member of a new cluster, with the data that it has.
pub(super) fn recover(node: &LocalNode) -> CommandResult {
    let config = node.load()?;
    let cluster = config.cluster.options.clone().ok_or(NO_CLUSTER)?;
    let runtime = super::runtime()?;
    let survivor = Survivor::open(&runtime, &config)?;
    let replacement = survivor.ask_nodes(&runtime, &config, &node.force)?;
    show(&survivor.groups, survivor.own, &survivor.others);
    node.confirm(&format!("recover {}", cluster.name))?;
    let own = survivor.own;
    let id = survivor.continue_alone(&runtime, (&config, &cluster), replacement)?;
    print_stdout!(
        "Node {own} is now the only member of the new cluster {id}. Start it. Then start other nodes\n\
         with unused numbers and empty data directories, and with this node in their cluster.seeds."
    );
    Ok(())
}

/// Does the same for a node that stood by, if it was promoted. The rest of its start follows.
pub(super) fn finish_promotion(config: &Config) -> CommandResult {
    let marker = promotion_marker(&config.node.data_dir);
    let replacement = Replacement::read_from(&marker).map_err(|error| error.to_string())?;
    let Some((cluster, replacement)) = config.cluster.options.as_ref().zip(replacement) else {
        return Ok(());
    };
    let failed = |error: &dyn std::fmt::Display| {
        let marker = marker.display();
        format!("could not promote this node: {error}; to start it as before, delete {marker}")
    };
    let runtime = super::runtime()?;
    wait_until_free(&config.node.data_dir, CLOSE_TIMEOUT).map_err(|error| failed(&error))?;
    let survivor = Survivor::open(&runtime, config).map_err(|error| failed(&error))?;
    let promoted = std::fs::metadata(&marker).and_then(|marker| marker.modified());
    let age = promoted.map_err(|error| failed(&error))?.elapsed();
    let successor = match age {
        Ok(age) if age <= PROMOTION_AGE_MAX => Ok(None),
        _ => survivor.find_successor(&runtime, cluster, &replacement),
    };
    let successor = successor.map_err(|error| failed(&error))?;
    let id = match successor {
        Some(id) => survivor.give_way_to(id).map(|()| id),
        None => survivor.continue_alone(&runtime, (config, cluster), replacement),
    };
    let id = id.map_err(|error| failed(&error))?;
    if !all_closed(CLOSE_TIMEOUT) {
        return Err(failed(&"the store did not close in time"));
    }
    std::fs::remove_file(&marker).map_err(|error| failed(&error))?;
    if successor.is_some() {
        tracing::warn!(%id, "The promotion of this node is given up: another new cluster serves");
    } else {
        tracing::warn!(%id, "This node is now the only member of a new cluster, and serves clients");
    }
    Ok(())
}

/// A stopped node whose cluster has lost its majority.
struct Survivor {
    storage: Storage,
    own: NodeId,
    groups: Vec<StoppedGroup>,
    /// The other members of its cluster.
    others: BTreeSet<NodeId>,
}

impl Survivor {
    fn open(runtime: &Runtime, config: &Config) -> Result<Self, String> {
        let data_dir = &config.node.data_dir;
        if !data_dir.join("CURRENT").exists() {
            return Err(format!("{} has no data to recover", data_dir.display()));
        }
        refuse_other_user(data_dir)?;
        let storage = Storage::open(data_dir, StorageOptions::default());
        let storage = storage.map_err(|error| error.to_string())?;
        let number = storage
            .identify(config.node.id)
            .and_then(|_| storage.given_number());
        let own = number.map_err(|error| error.to_string())?;
        let own = own.unwrap_or(config.node.id);
        let lacking = runtime.block_on(lacking_groups(&storage, own));
        let lacking = lacking.map_err(|error| error.to_string())?;
        if !lacking.is_empty() {
            return Err(format!(
                "node {own} does not store the shards {}, so it cannot continue alone; nothing was changed. If meta \
                 still has a majority, start this node, and run `meridian shard recover SHARD` for each shard that has \
                 none. Otherwise run this command on a node that stores all shards. Without such a node, bring the lost \
                 nodes back, or restore a backup with `meridian backup restore`",
                printable(&lacking.join(", "))
            ));
        }
        let groups = runtime.block_on(stopped_groups(&storage));
        let groups = groups.map_err(|error| error.to_string())?;
        let members = groups
            .iter()
            .flat_map(|group| group.members.keys())
            .copied();
        let others = members.filter(|id| *id != own).collect();
        Ok(Survivor {
            storage,
            own,
            groups,
            others,
        })
    }

    /// The addresses of the other members.
    fn addresses(&self) -> BTreeSet<String> {
        let members = self.groups.iter().flat_map(|group| &group.members);
        let others = members.filter(|(id, _)| **id != self.own);
        others.map(|(_, address)| address.clone()).collect()
    }

    fn ask_nodes(
        &self,
        runtime: &Runtime,
        config: &Config,
        force: &Force,
    ) -> Result<Replacement, String> {
        let successor = self
            .storage
            .successor()
            .map_err(|error| error.to_string())?;
        let replaced = successor.map(|_| {
            "another cluster has replaced the data of this node: join it with an empty data directory".to_owned()
        });
        let incomplete = self.groups.iter().filter_map(|group| {
            let days = self.storage.reader(&group.name).lacking_sections().len() as u64;
            (days > 0).then(|| {
                format!(
                    "this node lacks {} of the history of {}: run this command on another node",
                    counted(days, "day"),
                    printable(&group.name)
                )
            })
        });
        let known = KnownNodes {
            members: self.addresses(),
            objections: replaced.into_iter().chain(incomplete).collect(),
            ..KnownNodes::default()
        };
        let beginning = Beginning::Recovery {
            own: self.own,
            cluster: self
                .storage
                .cluster_id()
                .map_err(|error| error.to_string())?,
            groups: &self.groups,
        };
        force.ask_nodes(runtime, config, known, beginning)
    }

    /// Returns a cluster that serves, and has begun since this node decided on `replacement`.
    fn find_successor(
        &self,
        runtime: &Runtime,
        cluster: &ClusterOptions,
        replacement: &Replacement,
    ) -> Result<Option<ClusterId>, String> {
        let own = self.storage.cluster_id();
        let own = own.map_err(|error| error.to_string())?;
        let lineage = self.storage.lineage().map_err(|error| error.to_string())?;
        let older = [
            own.as_slice(),
            lineage.predecessors(),
            lineage.replaced(&cluster.name),
            &replacement.clusters,
        ]
        .concat();
        let mut addresses = &self.addresses() | &replacement.addresses;
        addresses.extend(configured_addresses(cluster));
        let survey = survey(runtime, cluster, addresses)?;
        Ok(survey.serving().find(|id| !older.contains(id)))
    }

    /// Records that the cluster `successor` has replaced the data of this node.
    fn give_way_to(self, successor: ClusterId) -> Result<(), String> {
        let recorded = self.storage.set_successor(Successor::Cluster(successor));
        recorded.map_err(|error| error.to_string())?;
        self.storage.close();
        Ok(())
    }

    /// Begins a new cluster with the data of this node, whose region serves from then on.
    fn continue_alone(
        self,
        runtime: &Runtime,
        (config, cluster): (&Config, &ClusterOptions),
        mut replacement: Replacement,
    ) -> Result<ClusterId, String> {
        // The entries have the newest format. The only member would begin it at its start anyway.
        self.storage.versions().raise(NEWEST_VERSION)?;
        replacement.addresses.extend(self.addresses());
        let removed = self.others.iter().map(|id| MetaEntry {
            remove_node: id.0,
            ..Default::default()
        });
        let facts = [
            facts::put_numbers(facts::ACCEPTED, &[self.own.0]),
            standby::promotion(config.node.standby),
        ];
        let encode = |mut entry: MetaEntry| {
            entry.proposed_at_ms = wall_ms();
            Bytes::from(entry.encode_to_vec())
        };
        let commands = removed.chain(facts).map(encode).collect();
        let commands = BTreeMap::from([(META_GROUP.to_owned(), commands)]);
        let own = (self.own, cluster.advertise.as_str());
        let alone = recover_as_only_member(&self.storage, own, &commands);
        let id = runtime.block_on(alone).map_err(|error| error.to_string())?;
        // Afterwards, because the replacement may name the cluster that the data belonged to.
        let recorded = replacement.record(&self.storage, &config.node.data_dir, &cluster.name);
        recorded.map_err(|error| error.to_string())?;
        self.storage.close();
        Ok(id)
    }
}

/// Fails if the data directory belongs to another user than this process.
pub(super) fn refuse_other_user(data_dir: &Path) -> CommandResult {
    let owner = std::fs::metadata(data_dir)
        .map_err(|error| error.to_string())?
        .uid();
    if owner == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    Err(format!(
        "{} belongs to user {owner}, and that user could not read the files that this command writes: run it as user {owner}",
        data_dir.display()
    ))
}

fn show(groups: &[StoppedGroup], own: NodeId, others: &BTreeSet<NodeId>) {
    print_stdout!(
        "{:<24} {:>12} {:>12}  voters",
        "shard",
        "last entry",
        "committed"
    );
    for group in groups {
        let voters: Vec<String> = group.voters.iter().map(NodeId::to_string).collect();
        print_stdout!(
            "{:<24} {:>12} {:>12}  {}",
            printable(&group.name),
            group.last_index,
            group.committed_index,
            voters.join(" ")
        );
    }
    let others: Vec<String> = others.iter().map(NodeId::to_string).collect();
    print_stdout!(
        "\nNode {own} will continue alone with the data up to these entries. Later entries that other nodes\n\
         have acknowledged are lost, and so is all data that only those nodes had. If another node can\n\
         still be started, run this command there first and compare the tables: the node with the higher\n\
         numbers has more data. Removed permanently: node {}.\n",
        others.join(", ")
    );
}
