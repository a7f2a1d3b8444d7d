//! The fences for subscriptions: first the present ones, then their changes.
//!
//! `meta group ─► **fence changes** ─► subscription ─► WebSocket`. When the client has taken all
//! changes, the fences that it knows are compared with the present ones. So a slow client gets the
//! newest version of each fence, and this node keeps no list of changes for it.

use std::collections::VecDeque;
use std::sync::Arc;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_geo_engine::Fence;
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;
use meridian_queries::live_events::BATCH_DELAY;
use meridian_raft::long_copy;
use tokio::sync::{SemaphorePermit, watch};

use super::query::fence;
use super::types::FenceChange;
use crate::fences::{self, FenceScope};

/// A subscription with the changes that its client has not taken yet.
struct FenceSubscriber {
    node: Arc<Node>,
    scope: Scope,
    /// Notified of each change of the meta group's state.
    changed: watch::Receiver<u64>,
    /// The fences that the client knows when it has taken `waiting`.
    fences: VisibleFences,
    /// The revision of the caller's list of `fences`.
    revision: u64,
    /// The fences that were added, changed or removed.
    waiting: VecDeque<Arc<Fence>>,
    /// Limits the subscriptions.
    _place: SemaphorePermit<'static>,
}

/// The ids of the present fences that the caller sees, these fences, and then each change.
pub(super) fn follow(
    node: &Arc<Node>,
    place: SemaphorePermit<'static>,
    scope: Scope,
) -> BoxStream<'static, Result<FenceChange>> {
    // Before the fences are read, so that no change is between both.
    let changed = node.cluster.meta.changed();
    let fences = VisibleFences::read(node, &scope);
    let waiting = long_copy(fences.cluster_bytes(), || {
        VecDeque::from_iter(fences.iter().map(|(_, fence)| Arc::clone(fence)))
    });
    let revision = FenceScope::new(node, &scope).revision(&fences);
    let ids = waiting.iter().map(|fence| fence.id().to_owned());
    let first = FenceChange {
        revision: revision.into(),
        keep: Some(ids.collect()),
        fence: None,
        removed: None,
    };
    let subscriber = FenceSubscriber {
        node: Arc::clone(node),
        scope,
        changed,
        fences,
        revision,
        waiting,
        _place: place,
    };
    let next = |mut subscriber: FenceSubscriber| async move {
        let change = subscriber.next().await?;
        Some((change, subscriber))
    };
    let changes = stream::unfold(subscriber, next);
    stream::iter([Ok(first)]).chain(changes).boxed()
}

impl FenceSubscriber {
    /// Waits for the next change. `None` when the node stops.
    async fn next(&mut self) -> Option<Result<FenceChange>> {
        loop {
            if let Some(changed) = self.waiting.pop_front() {
                return Some(self.change_of(changed.id()));
            }
            self.changed.changed().await.ok()?;
            runtime::sleep(BATCH_DELAY).await;
            let present = VisibleFences::read(&self.node, &self.scope);
            if present.cluster_revision() != self.fences.cluster_revision() {
                self.compare(present);
            }
        }
    }

    /// Finds the changes between the fences that the client knows and the present ones.
    fn compare(&mut self, present: VisibleFences) {
        let bytes = present.cluster_bytes().max(self.fences.cluster_bytes());
        // If there are many fences, it also takes long to free the former ones.
        long_copy(bytes, || {
            let former = std::mem::replace(&mut self.fences, present);
            self.waiting = differences(&former, &self.fences);
            self.revision = FenceScope::new(&self.node, &self.scope).revision(&self.fences);
        });
    }

    /// The present version of the fence `id`, or its removal.
    fn change_of(&self, id: &str) -> Result<FenceChange> {
        let present = fences::find(&self.fences, id).ok();
        let scope = FenceScope::new(&self.node, &self.scope);
        let shown = present.map(|record| fence(scope, &self.fences, record));
        Ok(FenceChange {
            revision: self.revision.into(),
            keep: None,
            removed: present.is_none().then(|| id.to_owned()),
            fence: shown.transpose()?,
        })
    }
}

/// The fences that a caller saw `before` and no longer sees `after`, and those
/// that were added or changed. Unchanged fences are the same objects in both.
fn differences(before: &VisibleFences, after: &VisibleFences) -> VecDeque<Arc<Fence>> {
    let removed = before
        .iter()
        .filter(|(_, fence)| after.get(fence.id()).is_none());
    let changed = after.iter().filter(|(_, fence)| {
        let known = before.get(fence.id());
        known.is_none_or(|(_, known)| !Arc::ptr_eq(known, fence))
    });
    removed
        .chain(changed)
        .map(|(_, fence)| Arc::clone(fence))
        .collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test has no guard")]
mod tests {
    use meridian_auth::VisibleRegions;
    use meridian_shard::{MemoryStore, MetaState, log};
    use serde_json::json;

    use super::*;

    fn record(id: &str, region: &str) -> log::FenceRecord {
        let feature = json!({
            "type": "Feature", "id": id, "properties": { "radius_m": 100, "regions": [region] },
            "geometry": { "type": "Point", "coordinates": [24.9, 60.2] },
        });
        log::FenceRecord {
            id: id.to_owned(),
            feature_json: feature.to_string(),
            extended: true,
            ..Default::default()
        }
    }

    #[test]
    fn a_caller_learns_only_of_changes_of_fences_that_it_sees_or_has_seen() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let mut put = |upserts: &[(&str, &str)], removes: &[&str]| {
            let put = log::PutFences {
                upserts: upserts.iter().map(|(id, of)| record(id, of)).collect(),
                removes: removes.iter().map(|id| (*id).to_owned()).collect(),
                ..Default::default()
            };
            let entry = log::MetaEntry {
                put_fences: Some(put),
                ..Default::default()
            };
            meta.apply(&entry, &mut store);
            meta.fences().clone()
        };
        let all = [("left", "hel"), ("other", "oulu"), ("same", "hel")];
        let first = put(
            &[&all[..], &[("gone", "hel"), ("far", "oulu")]].concat(),
            &[],
        );
        let second = put(&[("left", "oulu"), ("new", "hel")], &["gone", "far"]);
        let changed = |regions: &VisibleRegions| {
            let scope = Scope::of_caller(None, None, regions);
            let seen = |all| VisibleFences::among(all, &scope);
            let fences = differences(&seen(&first), &seen(&second));
            let mut ids: Vec<String> = fences.iter().map(|fence| fence.id().to_owned()).collect();
            ids.sort_unstable();
            ids
        };
        let hel = VisibleRegions::only(["hel".to_owned()]);
        assert_eq!(changed(&hel), ["gone", "left", "new"]);
        assert_eq!(
            changed(&VisibleRegions::default()),
            ["far", "gone", "left", "new"]
        );
    }
}
