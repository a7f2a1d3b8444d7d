//! Decides whether a session may begin in this shard, so that a client id never has two.
//!
//! `default shard: **pointer** ─► home shard: **session** ─► revoke ─► default shard: delete`. The
//! default shard of a client id has its session or a pointer, never both. Epochs rise along this
//! way, so a later session has a higher one in whichever shard it begins.

use std::collections::BTreeMap;
use std::ops::Bound;

use prost::Message as _;

use super::{ShardState, moved};
use crate::effect::{Effect, Reply};
use crate::epoch::EPOCHS_APART;
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// The pointers of this shard to others, and the validity of those that lead here.
pub(super) struct HomePointers {
    by_client: BTreeMap<String, log::HomePointer>,
    /// Their number for each home.
    counts: BTreeMap<String, usize>,
    revoked_epoch: u64,
}

impl HomePointers {
    pub(super) fn restore(store: &dyn Reads, revoked_epoch: u64) -> Self {
        let (mut by_client, mut counts) = (BTreeMap::new(), BTreeMap::new());
        store.scan(keys::HOME_POINTER, &mut |_, value| {
            if let Ok(pointer) = log::HomePointer::decode(value) {
                *counts.entry(pointer.home.clone()).or_default() += 1;
                by_client.insert(pointer.client_id.clone(), pointer);
            }
        });
        HomePointers {
            by_client,
            counts,
            revoked_epoch,
        }
    }
}

impl ShardState {
    /// The pointer to the home shard of a client whose default shard this is.
    #[must_use]
    pub fn home_pointer(&self, client_id: &str) -> Option<&log::HomePointer> {
        self.pointers.by_client.get(client_id)
    }

    /// The pointers of the client ids after `after`, in order.
    pub fn home_pointers(&self, after: &str) -> impl Iterator<Item = &log::HomePointer> {
        let later = (Bound::Excluded(after), Bound::Unbounded);
        self.pointers
            .by_client
            .range::<str, _>(later)
            .map(|(_, pointer)| pointer)
    }

    /// The names of the shards to which pointers lead.
    pub fn pointed_homes(&self) -> impl Iterator<Item = &str> {
        let used = self.pointers.counts.iter().filter(|(_, count)| **count > 0);
        used.map(|(home, _)| home.as_str())
    }

    /// Whether a pointer leads to the shard `home`.
    #[must_use]
    pub fn points_to(&self, home: &str) -> bool {
        self.pointers
            .counts
            .get(home)
            .is_some_and(|count| *count > 0)
    }

    /// See [`log::RevokePointers`].
    #[must_use]
    pub fn revoked_pointer_epoch(&self) -> u64 {
        self.pointers.revoked_epoch
    }

    /// Whether the client has a session here, or a will that is not confirmed yet.
    #[must_use]
    pub fn is_home_of(&self, client_id: &str) -> bool {
        self.has_session(client_id) || self.sessions.has_leaving_will(client_id)
    }

    pub(super) fn open_session(
        &mut self,
        open: log::OpenSession,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let may_begin = self.may_begin(&open);
        // A will that is due must not be cancelled because the ticks have not come to it yet.
        if !may_begin || self.settings.limits_expiries {
            self.expire_client(&open.client_id, writes, effects);
        }
        // An existing session stays here.
        if !may_begin && self.sessions.get(&open.client_id).is_none() {
            return moved(log::command::Body::OpenSession(open));
        }
        self.next_epoch = self.next_epoch.max(open.pointer_epoch.unwrap_or(0));
        self.sessions
            .open(&open, &mut self.next_epoch, self.now_ms, writes, effects)
    }

    pub(super) fn close_session(
        &mut self,
        close: &log::CloseSession,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let reply = self.sessions.close(close, self.now_ms, writes, effects);
        if reply == Reply::Done {
            self.expire_client(&close.client_id, writes, effects);
            self.expire_some_sessions(writes, effects);
        }
        reply
    }

    fn may_begin(&self, open: &log::OpenSession) -> bool {
        let is_valid = |epoch| epoch > self.pointers.revoked_epoch && !self.is_closed();
        (open.region.is_empty() || !self.regions.is_sealed(&open.region, &open.client_id))
            && open.pointer_epoch.is_none_or(is_valid)
            && self.home_pointer(&open.client_id).is_none()
    }

    pub(super) fn point_to_home(
        &mut self,
        new: log::HomePointer,
        writes: &mut dyn Writes,
    ) -> Reply {
        if self.sessions.get(&new.client_id).is_some() {
            return Reply::Stale;
        }
        self.next_epoch = self.next_epoch.max(new.epoch).max(EPOCHS_APART) + 1;
        let pointer = self
            .pointers
            .by_client
            .entry(new.client_id.clone())
            .or_insert_with(|| {
                *self.pointers.counts.entry(new.home.clone()).or_default() += 1;
                new
            });
        pointer.epoch = self.next_epoch;
        let key = keys::named(keys::HOME_POINTER, &pointer.client_id);
        writes.put(&key, &pointer.encode_to_vec());
        Reply::Done
    }

    pub(super) fn revoke_pointers(&mut self, upto_epoch: u64) -> Reply {
        self.pointers.revoked_epoch = self.pointers.revoked_epoch.max(upto_epoch);
        Reply::Done
    }

    pub(super) fn delete_pointers(
        &mut self,
        delete: &log::DeletePointers,
        writes: &mut dyn Writes,
    ) -> Reply {
        self.next_epoch = self.next_epoch.max(delete.epochs_above);
        for pointer in &delete.pointers {
            if self.home_pointer(&pointer.client_id) == Some(pointer) {
                self.pointers.by_client.remove(&pointer.client_id);
                self.pointers
                    .counts
                    .entry(pointer.home.clone())
                    .and_modify(|count| *count -= 1);
                writes.delete(&keys::named(keys::HOME_POINTER, &pointer.client_id));
            }
        }
        Reply::Done
    }

    pub(super) fn check_pointers(&self) {
        for (client_id, pointer) in &self.pointers.by_client {
            assert!(
                self.sessions.get(client_id).is_none(),
                "{client_id} has a session and a pointer"
            );
            assert!(pointer.epoch <= self.next_epoch, "{pointer:?}");
        }
    }
}
