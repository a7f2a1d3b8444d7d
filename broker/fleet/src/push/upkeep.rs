//! Deletes the subscriptions of users that are gone or have another password, and lapsed ones.
//!
//! A subscription of release 0.3 names no password, and is bound to the present one here.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_cluster::duty::{Duty, Lead};
use meridian_cluster::table::TableError;
use meridian_node::node::Node;

use super::subscription::{PasswordMark, PushSubscription, file_node_of, remove, subscriptions};

/// See the module.
pub(crate) struct BrowserUpkeep(pub(crate) Arc<Node>);

impl BrowserUpkeep {
    /// Does the part that depends on the users file of this node, until the node stops.
    pub(crate) async fn follow_own_file(node: Arc<Node>) {
        let is_outdated = |old: &PushSubscription| {
            old.file_node == Some(node.id) && !old.has_present_password(&node.broker.auth)
        };
        loop {
            runtime::sleep(Self::INTERVAL).await;
            for old in subscriptions(&node) {
                if is_outdated(&old)
                    && let Err(error) = remove(&node, &old).await
                {
                    tracing::warn!(%error, "Could not end the subscription of a browser yet");
                }
            }
        }
    }

    /// The subscriptions that must change, each with its next version if it has one.
    fn changes(&self) -> Vec<(Arc<PushSubscription>, Option<PushSubscription>)> {
        let (auth, mut changes) = (&self.0.broker.auth, Vec::new());
        let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
        for old in subscriptions(&self.0) {
            if old
                .file_node
                .is_some_and(|id| self.0.cluster.meta.lock().nodes().contains_key(&id))
            {
                continue;
            }
            if old.has_lapsed(now_s) || !old.has_present_password(auth) {
                changes.push((old, None));
            } else if old.is_listed && old.password.is_none() {
                let new = PushSubscription {
                    password: PasswordMark::of(auth, old.user.as_deref()),
                    file_node: file_node_of(&self.0, old.user.as_deref()),
                    ..PushSubscription::clone(&old)
                };
                changes.push((old, Some(new)));
            }
        }
        changes
    }
}

impl Duty for BrowserUpkeep {
    const NAME: &'static str = "the subscriptions of browsers";
    const INTERVAL: Duration = Duration::from_secs(5);
    type Error = TableError;

    fn has_work(&mut self) -> bool {
        !self.changes().is_empty()
    }

    async fn round(&mut self, _: &Lead) -> Result<(), TableError> {
        let table = self.0.table::<PushSubscription>(Scope::cluster());
        for (old, new) in self.changes() {
            let id = old.place.to_string();
            if new.is_some() {
                table
                    .update(&id, |stored| new.clone().filter(|_| *stored == *old))
                    .await?;
            } else {
                table
                    .remove_among(&[id], &|_, stored| *stored == *old)
                    .await?;
            }
        }
        Ok(())
    }
}
