//! Data of a cluster with a configuration that lacks `[cluster]`. Such a node reaches no other
//! voter, so it would never have a leader.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use meridian_proto::NodeId;
use meridian_raft::StoredStates;
use meridian_settings::Mistake;
use meridian_shard::META_GROUP;

use super::groups::LocalGroups;

/// The mistake of a configuration without a cluster, if its data have `voters`. A node that runs
/// alone is the only voter of each group.
fn mistake(data_dir: &Path, voters: &BTreeSet<NodeId>) -> Option<Mistake> {
    let nodes: Vec<String> = voters.iter().map(NodeId::to_string).collect();
    let detail = format!(
        "is not set, but {} has the data of a cluster with the nodes {}: write the section [cluster] again, as in the \
         files of the other nodes, with the address of this node",
        data_dir.display(),
        nodes.join(", ")
    );
    (voters.len() > 1).then(|| Mistake::new("cluster.bind", detail))
}

/// Checks the data directory of a configuration without a cluster. The node may be running.
///
/// # Errors
/// The data cannot be read, for example because they belong to another user.
pub fn missing_section(data_dir: &Path) -> io::Result<Option<Mistake>> {
    if !data_dir.join("CURRENT").try_exists()? {
        return Ok(None);
    }
    let states = StoredStates::open(data_dir)?;
    let mut voters = BTreeSet::new();
    for group in states.groups()?.into_iter().chain([META_GROUP.to_owned()]) {
        voters.extend(states.voters(&group)?);
    }
    Ok(mistake(data_dir, &voters))
}

/// The same check for the groups that this node has opened so far.
pub fn missing_section_in(groups: &LocalGroups, data_dir: &Path) -> Option<Mistake> {
    if !groups.is_alone || groups.backend.storage().is_none() {
        return None;
    }
    let voters = groups
        .iter()
        .flat_map(|group| group.status().voters.into_keys());
    mistake(data_dir, &voters.collect())
}
