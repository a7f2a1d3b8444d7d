//! The cluster's identity: the meta group agrees on one, and each member keeps it in its own store.
//!
//! `founder, or the first leader after an upgrade ─► meta group ─► **identity** ─► store ─►
//! handshakes`. The clusters that it has replaced reach each member in the same way.

use meridian_raft::{ClusterId, Lineage, OpenError, Storage};
use meridian_shard::{MetaState, facts};

use super::groups::LocalGroups;

/// Makes sure that the cluster has an identity, and that this node has the same.
///
/// `drawn` is the identity for a cluster that has none yet. It is given if this node leads the
/// meta group and knows all that the group has noted. It must be the same in each call, because
/// an earlier attempt to note it may succeed late.
pub(crate) async fn keep_cluster_id(groups: &LocalGroups, drawn: Option<ClusterId>) {
    if let Err(error) = agree_on_cluster_id(groups, drawn).await {
        tracing::error!(%error, "Could not save the identity of the cluster");
    }
}

async fn agree_on_cluster_id(
    groups: &LocalGroups,
    drawn: Option<ClusterId>,
) -> Result<(), OpenError> {
    let noted = noted_id(&groups.meta.lock());
    let own = groups.backend.cluster_id()?;
    match (own, noted) {
        (Some(own), Some(noted)) if own == noted => {
            agree_on_lineage(groups, own, drawn.is_some()).await?;
        }
        (None, Some(noted)) => groups.backend.set_cluster_id(noted)?,
        // The leader's identity counts: after a recovery it has a new one.
        _ => {
            let Some(drawn) = drawn else { return Ok(()) };
            let id = own.unwrap_or(drawn);
            let entry = facts::put_numbers(facts::CLUSTER_ID, &id.to_halves());
            if let Err(error) = groups.meta.change_here(entry).await {
                tracing::debug!(%error, "Could not save the identity of the cluster yet");
            }
        }
    }
    Ok(())
}

/// The first node of a cluster knows its lineage. It notes it for the nodes that join.
async fn agree_on_lineage(
    groups: &LocalGroups,
    own: ClusterId,
    leads: bool,
) -> Result<(), OpenError> {
    let Some(storage) = groups.backend.storage() else {
        return Ok(());
    };
    let stored = storage.lineage()?;
    let noted = noted_lineage(&groups.meta.lock(), own);
    match noted {
        Some(noted) if noted != stored => storage.set_lineage(&noted)?,
        None if leads && stored != Lineage::default() => {
            let text = format!("{own}\n{}", stored.encode());
            let entry = facts::put(facts::LINEAGE, text.into_bytes());
            if let Err(error) = groups.meta.change_here(entry).await {
                tracing::debug!(%error, "Could not save the lineage of the cluster yet");
            }
        }
        _ => {}
    }
    Ok(())
}

fn noted_id(meta: &MetaState) -> Option<ClusterId> {
    ClusterId::from_halves(&meta.facts().numbers(facts::CLUSTER_ID))
}

/// The lineage that the meta group has noted for `cluster`. The note of a predecessor does not
/// count.
fn noted_lineage(meta: &MetaState, cluster: ClusterId) -> Option<Lineage> {
    let text = str::from_utf8(meta.facts().get(facts::LINEAGE)?).ok()?;
    Lineage::decode(text.strip_prefix(&format!("{cluster}\n"))?).ok()
}

/// Gives restored data the identity and the lineage that their meta group has noted.
pub fn adopt_identity(storage: &Storage, meta: &MetaState) -> Result<(), OpenError> {
    let Some(id) = noted_id(meta) else {
        return Ok(());
    };
    let mut lineage = noted_lineage(meta, id).unwrap_or_default();
    lineage.set_asked("");
    storage.set_lineage(&lineage)?;
    storage.set_cluster_id(id)
}
