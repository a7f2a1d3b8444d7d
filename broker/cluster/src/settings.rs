//! Decides whose settings count, and puts them in force.
//!
//! The founder's file counts at first. Another one counts as soon as more than half of the nodes
//! have it: a rolling restart changes the settings of the cluster, and a typing mistake in one file
//! does not, not even in the founder's.

use std::collections::BTreeSet;

use meridian_core::agreed::{Agreed, SharedSettings};
use meridian_core::tracking::Tracking;
use meridian_proto::NodeId;

use super::accepted::accepted;
use super::meta_log::MetaLog;
use super::vitals::Vitals;

/// Puts the cluster's settings in force on this node, if there are any. The file of an only
/// member is the cluster's.
pub fn adopt_settings(meta_log: &MetaLog, tracking: &Tracking) {
    let agreed = &tracking.agreed;
    let own = agreed.own();
    let (wanted, mistakes) = {
        let meta = meta_log.lock();
        let is_alone = meta.nodes().keys().all(|id| *id == meta_log.id);
        let noted = SharedSettings::of(&meta);
        let (mut wanted, mistakes) = noted
            .filter(|_| !is_alone)
            .unwrap_or_else(|| (own.clone(), Vec::new()));
        wanted.shards.devices_by_tenant = meta.facts().has_devices_by_tenant();
        (wanted, mistakes)
    };
    if mistakes != agreed.mistakes() {
        for mistake in &mistakes {
            tracing::warn!(
                mistake,
                "This node cannot use a part of the cluster's settings: if a newer release wrote it, upgrade this node"
            );
        }
        agreed.set_mistakes(mistakes);
    }
    if wanted == *agreed.settings() {
        return;
    }
    let differing = own.differences(&wanted);
    if differing.is_empty() {
        tracing::info!("The cluster now uses the settings of this node's file");
    } else {
        tracing::warn!(
            keys = differing.join(", "),
            "Using the cluster's settings instead of this node's file: correct the file, or change those of all nodes"
        );
    }
    tracking.geo.replace(wanted.inputs.clone());
    tracking.dispatch.fix_history.set_settings(wanted.shards);
    agreed.replace(wanted);
}

/// Notes the cluster's settings if it has none, and those of this node's file if most nodes
/// have the same. `leads`: whether this node leads the meta group, and has applied its log.
pub(crate) async fn agree_on_settings(
    meta_log: &MetaLog,
    agreed: &Agreed,
    vitals: &Vitals,
    leads: bool,
) {
    let noted = SharedSettings::of(&meta_log.lock());
    let own = agreed.own();
    let settings = match noted {
        None if leads => (*agreed.settings()).clone(),
        Some((noted, _)) if noted != *own && is_in_most_files(meta_log, agreed, vitals) => {
            own.clone()
        }
        None | Some(_) => return,
    };
    if let Err(error) = meta_log.change(settings.to_entry()).await {
        tracing::debug!(%error, "Could not save the settings of the cluster yet");
    }
}

/// Whether more than half of the nodes have the settings of this node's file. Nodes that joined
/// by themselves do not count before they are accepted.
fn is_in_most_files(meta_log: &MetaLog, agreed: &Agreed, vitals: &Vitals) -> bool {
    let counting: BTreeSet<NodeId> = {
        let meta = meta_log.lock();
        let accepted = accepted(&meta).into_iter();
        accepted
            .filter(|id| meta.nodes().contains_key(id))
            .collect()
    };
    let mut same = vitals.with_settings(agreed.fingerprint());
    same.insert(meta_log.id);
    same.intersection(&counting).count() * 2 > counting.len()
}
