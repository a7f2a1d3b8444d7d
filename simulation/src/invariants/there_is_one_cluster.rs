//! All nodes belong to the same cluster, also after one of them has started without its data. Such
//! a node founds no second cluster if its file names the others.

use meridian_raft::ClusterId;
use meridian_shard::facts;

use super::View;

pub(super) fn check(view: &View<'_>, faults: &mut Vec<String>) {
    faults.extend(view.cluster.founded_in_error());
    for &id in view.cluster.ids {
        let Some(node) = view.cluster.node(id) else {
            continue;
        };
        let halves = node.cluster.meta.lock().facts().numbers(facts::CLUSTER_ID);
        let noted = ClusterId::from_halves(&halves);
        let (own, noted) = (
            node.cluster.groups.cluster_id(),
            noted.map(|noted| noted.to_string()).unwrap_or_default(),
        );
        if own.is_empty() || own != noted {
            faults.push(format!(
                "node {id} belongs to cluster {own:?}, and the meta group to {noted:?}"
            ));
        }
    }
}
