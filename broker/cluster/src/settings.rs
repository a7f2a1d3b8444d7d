//! Decides whose settings count, and puts them in force.
//!
//! The founder's file counts at first. Another one counts as soon as more than half of the nodes
//! have it: a rolling restart changes the settings of the cluster, and a typing mistake in one file
//! does not, not even in the founder's.

use std::collections::BTreeSet;

use meridian_proto::NodeId;

use super::Member;
use super::accepted::accepted;
use meridian_core::agreed::SharedSettings;

impl Member {
    /// Puts the cluster's settings in force on this node, if there are any. The file of an only
    /// member is the cluster's.
    pub fn adopt_settings(&self) {
        let own = self.agreed.own();
        let (wanted, mistakes) = {
            let meta = self.meta.lock();
            let is_alone = meta.nodes().keys().all(|id| *id == self.id);
            let noted = SharedSettings::of(&meta);
            noted
                .filter(|_| !is_alone)
                .unwrap_or_else(|| (own.clone(), Vec::new()))
        };
        if mistakes != self.agreed.mistakes() {
            for mistake in &mistakes {
                tracing::warn!(
                    mistake,
                    "This node cannot use a part of the cluster's settings: if a newer release wrote it, upgrade this node"
                );
            }
            self.agreed.set_mistakes(mistakes);
        }
        if wanted == *self.agreed.settings() {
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
        self.tracking.geo.replace(wanted.inputs.clone());
        self.dispatch.fix_history.set_settings(wanted.shards);
        self.agreed.replace(wanted);
    }

    /// Notes the cluster's settings if it has none, and those of this node's file if most nodes
    /// have the same. `leads`: whether this node leads the meta group, and has applied its log.
    pub(crate) async fn agree_on_settings(&self, leads: bool) {
        if self.member.is_none() {
            return;
        }
        let noted = SharedSettings::of(&self.meta.lock());
        let own = self.agreed.own();
        let settings = match noted {
            None if leads => (*self.agreed.settings()).clone(),
            Some((noted, _)) if noted != *own && self.is_in_most_files() => own.clone(),
            None | Some(_) => return,
        };
        if let Err(error) = self.change(settings.to_entry()).await {
            tracing::debug!(%error, "Could not save the settings of the cluster yet");
        }
    }

    /// Whether more than half of the nodes have the settings of this node's file. Nodes that joined
    /// by themselves do not count before they are accepted.
    fn is_in_most_files(&self) -> bool {
        let counting: BTreeSet<NodeId> = {
            let meta = self.meta.lock();
            let accepted = accepted(&meta).into_iter();
            accepted
                .filter(|id| meta.nodes().contains_key(id))
                .collect()
        };
        let mut same = self.vitals.with_settings(self.agreed.fingerprint());
        same.insert(self.id);
        same.intersection(&counting).count() * 2 > counting.len()
    }
}
