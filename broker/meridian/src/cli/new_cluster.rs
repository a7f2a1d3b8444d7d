//! The check before a command begins a new cluster: no other one of its name may serve.

use std::collections::BTreeSet;

use clap::Args;
use meridian_cluster::{Beginning, ClusterOptions, Replacement, Survey};
use meridian_config::Config;
use meridian_raft::Transport;
use tokio::runtime::Runtime;

use super::terminal::printable;

/// The loss by `--force`.
pub(super) const FORCED_LOSS: &str = "Everything that the other nodes have acknowledged and this node lacks is lost for the \
     new cluster.\nThey stop serving when they meet a node of the new cluster, and keep their data directories.\nA node \
     that refuses this one cannot be told: stop it yourself.";

#[derive(Debug, Args)]
pub(super) struct Force {
    /// Begin the new cluster although other nodes answer. Their cluster stops serving, and its
    /// newer data are lost
    #[arg(long)]
    pub(super) force: bool,
}

/// The evidence about other nodes that a command has beside the configuration.
#[derive(Default)]
pub(super) struct KnownNodes {
    /// The addresses of the members of this node's cluster.
    pub(super) members: BTreeSet<String>,
    /// Addresses that may belong to a cluster with another name, such as those in a backup.
    pub(super) possible: BTreeSet<String>,
    /// Reasons against the new cluster that need no question.
    pub(super) objections: Vec<String>,
}

/// The addresses of the seeds and of the witness.
pub(super) fn configured_addresses(cluster: &ClusterOptions) -> impl Iterator<Item = String> {
    let witness = cluster.witness.iter().map(|witness| &witness.address);
    cluster.seeds.iter().chain(witness).cloned()
}

/// Asks the nodes at `addresses` about their clusters.
pub(super) fn survey(
    runtime: &Runtime,
    cluster: &ClusterOptions,
    mut addresses: BTreeSet<String>,
) -> Result<Survey, String> {
    // A node that was alone has no address.
    addresses.remove("");
    let stranger = Transport::stranger(&cluster.name, cluster.transport_tls().as_ref());
    let stranger = stranger.map_err(|error| format!("cannot ask the other nodes: {error}"))?;
    Ok(runtime.block_on(Survey::of(&stranger, &addresses)))
}

impl Force {
    /// Asks all known nodes. Returns the clusters that the new one replaces.
    pub(super) fn ask_nodes(
        &self,
        runtime: &Runtime,
        config: &Config,
        known: KnownNodes,
        beginning: Beginning<'_>,
    ) -> Result<Replacement, String> {
        let Some(cluster) = &config.cluster.options else {
            return Ok(Replacement::default());
        };
        let file = config.node.identity_file.as_ref();
        let remembered = file.map_or(Ok(None), |file| file.read(Some(&cluster.name)));
        let remembered = remembered
            .map_err(|error| error.to_string())?
            .unwrap_or_default();
        let mut addresses = known.members;
        addresses.extend(remembered.nodes);
        addresses.extend(configured_addresses(cluster));
        let possible = &known.possible - &addresses;
        addresses.extend(possible.iter().cloned());
        let mut survey = survey(runtime, cluster, addresses)?;
        survey.disregard_refusals(&possible);
        let objections = [known.objections, survey.objections(beginning)].concat();
        self.overrule(&objections)?;
        let mut replacement = survey.replacement();
        replacement.clusters.extend(remembered.id);
        Ok(replacement)
    }

    fn overrule(&self, objections: &[String]) -> Result<(), String> {
        if objections.is_empty() {
            return Ok(());
        }
        for objection in objections {
            print_stdout!("! {}", printable(objection));
        }
        if self.force {
            print_stdout!("\n{FORCED_LOSS}\n");
            return Ok(());
        }
        print_stdout!("\nWith --force, a new cluster begins all the same.\n{FORCED_LOSS}");
        Err(format!(
            "refused, because only one cluster of a name may serve, and {}; nothing was changed",
            printable(&objections[0])
        ))
    }
}
