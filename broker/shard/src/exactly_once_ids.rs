//! Ids of publications that must be applied exactly once: QoS 2 from persistent sessions, and
//! wills.
//!
//! An id lives from the publication until PUBREL releases it, or until its session ends
//! [MQTT-4.3.3-10].

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::keys;
use crate::log::Once;
use crate::store::{Reads, Writes};

/// The ids that this shard knows, by client id.
#[derive(Debug, Default)]
pub(crate) struct ExactlyOnceIds(BTreeMap<String, BTreeSet<(u64, u32)>>);

impl ExactlyOnceIds {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut ids = ExactlyOnceIds::default();
        store.scan(keys::NAME, &mut |key, _| {
            if let Some((client_id, epoch, packet_id)) = keys::split_once(key) {
                ids.0
                    .entry(client_id.to_owned())
                    .or_default()
                    .insert((epoch, packet_id));
            }
        });
        ids
    }

    /// Panics if a client without ids is listed.
    pub(crate) fn check(&self) {
        let unused = self.0.iter().find(|(_, ids)| ids.is_empty());
        assert_eq!(unused, None, "a client without a publication");
    }

    /// Adds an id. Returns false if it was known.
    pub(crate) fn claim(&mut self, once: &Once, writes: &mut dyn Writes) -> bool {
        let new = self
            .0
            .entry(once.client_id.clone())
            .or_default()
            .insert((once.epoch, once.packet_id));
        if new {
            writes.put(
                &keys::once(&once.client_id, once.epoch, once.packet_id),
                &[],
            );
        }
        new
    }

    /// Deletes an id. Returns false if it was not known.
    pub(crate) fn release(&mut self, once: &Once, writes: &mut dyn Writes) -> bool {
        let Some(ids) = self.0.get_mut(&once.client_id) else {
            return false;
        };
        let known = ids.remove(&(once.epoch, once.packet_id));
        if known {
            writes.delete(&keys::once(&once.client_id, once.epoch, once.packet_id));
        }
        if ids.is_empty() {
            self.0.remove(&once.client_id);
        }
        known
    }

    /// Deletes the packet ids of the client's sessions up to `epoch`. The ids of wills stay until
    /// the wills are confirmed.
    pub(crate) fn forget(&mut self, client_id: &str, epoch: u64, writes: &mut dyn Writes) {
        let Some(ids) = self.0.get_mut(client_id) else {
            return;
        };
        ids.retain(|&(of, packet_id)| {
            let keep = of > epoch || packet_id == 0;
            if !keep {
                writes.delete(&keys::once(client_id, of, packet_id));
            }
            keep
        });
        if ids.is_empty() {
            self.0.remove(client_id);
        }
    }

    /// The ids from a client id on.
    pub(crate) fn iter(&self, first: Bound<&str>) -> impl Iterator<Item = Once> + use<'_> {
        let of_client = |(client_id, ids): (&String, &BTreeSet<(u64, u32)>)| {
            let once = |&(epoch, packet_id): &(u64, u32)| Once {
                client_id: client_id.clone(),
                epoch,
                packet_id,
            };
            ids.iter().map(once).collect::<Vec<_>>()
        };
        (self.0.range::<str, _>((first, Bound::Unbounded))).flat_map(of_client)
    }

    /// Whether any publication of `client_id` awaits its release.
    pub(crate) fn knows(&self, client_id: &str) -> bool {
        self.0.contains_key(client_id)
    }

    /// Whether this id is known.
    pub(crate) fn holds(&self, client_id: &str, epoch: u64, packet_id: u32) -> bool {
        self.0
            .get(client_id)
            .is_some_and(|ids| ids.contains(&(epoch, packet_id)))
    }
}
