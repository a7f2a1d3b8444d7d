//! Finds the home shard of a session, and keeps the pointers that lead to it.
//!
//! `CONNECT ─► **homes** ─► OpenSession`. Nodes may disagree on the region of a client, and their
//! replicas may lag. The logs decide: a shard returns an `OpenSession` that it may not take.

use std::collections::BTreeMap;

use meridian_shard::log::{self, command::Body};

use super::{CommandRefusal, Shard, Shards};
use crate::router::ShardIndex;

/// Pointers that are read under one lock, and the size of their client ids.
const PAGE_POINTERS_MAX: usize = 1024;
const PAGE_BYTES_MAX: usize = 256 << 10;

/// The shard in which a session is, or may begin.
#[derive(Debug, Clone, Copy)]
pub struct SessionPlace {
    pub home: ShardIndex,
    /// See [`log::OpenSession::pointer_epoch`].
    pub pointer_epoch: Option<u64>,
}

impl SessionPlace {
    fn without_pointer(home: ShardIndex) -> Self {
        SessionPlace {
            home,
            pointer_epoch: None,
        }
    }
}

impl Shards {
    /// The home shard of a client's session. A session stays in the shard where it began.
    #[must_use]
    pub fn home_of(&self, client_id: &str) -> ShardIndex {
        self.place_of_session(client_id).home
    }

    /// The same, with the pointer that leads there.
    #[must_use]
    pub fn place_of_session(&self, client_id: &str) -> SessionPlace {
        if let Some(pointer) = self.home_pointer(client_id) {
            return self.follow_pointer(&pointer);
        }
        let map = self.map();
        let (named, default) = (map.of_client(client_id), map.default_of_client(client_id));
        if named == default {
            return SessionPlace::without_pointer(default);
        }
        // With `sharding.client_region` alone, sessions have no pointers.
        let mut homes = map
            .former_homes(client_id)
            .into_iter()
            .chain([named, default]);
        let found = homes.find(|home| self.has_session(*home, client_id));
        SessionPlace::without_pointer(found.unwrap_or(match map.sessions_by_region {
            true => default,
            false => named,
        }))
    }

    /// The shard whose state shows whether the sessions of a client have ended. `None` if a pointer
    /// leads to no session: this node may not know yet that it has changed.
    pub(crate) fn certain_home_of(&self, client_id: &str) -> Option<&Shard> {
        let place = self.place_of_session(client_id);
        let is_certain = self.has_session(place.home, client_id)
            || place.pointer_epoch.is_none() && self.unknown_home(client_id).is_none();
        is_certain.then(|| self.get(place.home))
    }

    /// The place of the client's session. If it has none, lets one begin in `wanted`.
    /// `uses_pointers`: other nodes could not find that shard by the client id.
    pub(crate) async fn prepare_home(
        &self,
        client_id: &str,
        wanted: ShardIndex,
        uses_pointers: bool,
    ) -> Result<SessionPlace, CommandRefusal> {
        if let Some(unknown) = self.unknown_home(client_id)
            && !unknown.show_own_commands().await
        {
            return Err(CommandRefusal::Unavailable);
        }
        let (mut place, default) = (self.place_of_session(client_id), self.default_of(client_id));
        if self.has_session(place.home, client_id) {
            if uses_pointers && place.home != default.index {
                // If the session has just ended, no new one must begin without a pointer.
                place.pointer_epoch.get_or_insert(0);
            }
            return Ok(place);
        }
        let (wanted, mut pointer) = (self.get(wanted), self.home_pointer(client_id));
        if let Some(other) = pointer.take_if(|pointer| pointer.home != wanted.name) {
            self.delete_if_unused(default, &other.home.clone(), vec![other])
                .await?;
            pointer = self.home_pointer(client_id);
        }
        let home = match &pointer {
            Some(pointer) => self
                .named(&pointer.home)
                .ok_or(CommandRefusal::Unavailable)?,
            None if uses_pointers && wanted.index != default.index => wanted,
            None => return Ok(SessionPlace::without_pointer(wanted.index)),
        };
        let revoked = home.state.lock().revoked_pointer_epoch();
        if pointer
            .as_ref()
            .is_none_or(|pointer| pointer.epoch <= revoked)
        {
            let point = Body::PointToHome(log::HomePointer {
                client_id: client_id.to_owned(),
                home: home.name.clone(),
                epoch: revoked,
            });
            default.propose(point).await?;
            pointer = self.home_pointer(client_id);
        }
        Ok(match pointer {
            Some(pointer) => self.follow_pointer(&pointer),
            None => SessionPlace::without_pointer(default.index),
        })
    }

    /// Deletes the pointers of a default shard whose sessions have ended.
    pub(crate) async fn delete_unused_pointers(&self, default: &Shard) {
        let mut after = String::new();
        while let Some(page) = next_page(default, &mut after) {
            // Pages whose pointers are all in use wait for nothing else.
            tokio::task::yield_now().await;
            for (name, mut pointers) in page {
                if let Some(home) = self.named(&name) {
                    keep_unused(home, &mut pointers);
                    if pointers.is_empty() || home.is_down() {
                        continue;
                    }
                }
                if let Err(error) = self.delete_if_unused(default, &name, pointers).await {
                    tracing::debug!(shard = name, %error, "Could not delete the pointers to ended sessions yet");
                    return;
                }
            }
        }
    }

    /// Deletes those `pointers` to the shard `name` that have no session there.
    async fn delete_if_unused(
        &self,
        default: &Shard,
        name: &str,
        mut pointers: Vec<log::HomePointer>,
    ) -> Result<(), CommandRefusal> {
        // Only an empty shard is removed.
        if !self.map().has_removed(name) {
            let home = self.named(name).ok_or(CommandRefusal::Unavailable)?;
            let upto_epoch = pointers.iter().map(|it| it.epoch).max().unwrap_or(0);
            home.propose(Body::RevokePointers(log::RevokePointers { upto_epoch }))
                .await?;
            // This node now knows each session that will ever begin by these pointers.
            keep_unused(home, &mut pointers);
        }
        if !pointers.is_empty() {
            // Other shards have taken over the epochs of a removed one.
            let epochs_above = self.iter().map(latest_epoch).max().unwrap_or(0);
            let delete = log::DeletePointers {
                pointers,
                epochs_above,
            };
            default.propose(Body::DeletePointers(delete)).await?;
        }
        Ok(())
    }

    /// A shard that may have the client's session without a pointer, and of which this node has
    /// neither a replica nor an excerpt yet.
    fn unknown_home(&self, client_id: &str) -> Option<&Shard> {
        let map = self.map();
        let homes = map
            .former_homes(client_id)
            .into_iter()
            .chain([map.of_client(client_id)]);
        let unknown = homes
            .filter_map(|home| self.find(home))
            .find(|home| !home.knows_sessions() && self.may_have_sessions(home));
        unknown.filter(|_| {
            self.home_pointer(client_id).is_none()
                && !self.has_session(map.default_of_client(client_id), client_id)
        })
    }

    fn default_of(&self, client_id: &str) -> &Shard {
        self.get(self.map().default_of_client(client_id))
    }

    fn home_pointer(&self, client_id: &str) -> Option<log::HomePointer> {
        let default = self.find(self.map().default_of_client(client_id))?;
        default.state.lock().home_pointer(client_id).cloned()
    }

    /// While the shard of the pointer is not open here, the default shard stands in for it.
    fn follow_pointer(&self, pointer: &log::HomePointer) -> SessionPlace {
        let home = self.named(&pointer.home);
        SessionPlace {
            home: home
                .unwrap_or_else(|| self.default_of(&pointer.client_id))
                .index,
            pointer_epoch: Some(pointer.epoch),
        }
    }

    fn has_session(&self, home: ShardIndex, client_id: &str) -> bool {
        (self.find(home)).is_some_and(|home| home.state.lock().has_session(client_id))
    }
}

fn latest_epoch(shard: &Shard) -> u64 {
    shard.state.lock().latest_epoch().0
}

fn keep_unused(home: &Shard, pointers: &mut Vec<log::HomePointer>) {
    let state = home.home_state();
    pointers.retain(|it| (state.as_ref()).is_some_and(|state| !state.is_home_of(&it.client_id)));
}

/// The next pointers of `default` by their homes, if it has more. Moves `after` to the last one.
fn next_page(
    default: &Shard,
    after: &mut String,
) -> Option<BTreeMap<String, Vec<log::HomePointer>>> {
    let (state, begin) = (default.state.lock(), after.clone());
    let (mut page, mut bytes) = (BTreeMap::<_, Vec<_>>::new(), 0);
    for pointer in state.home_pointers(&begin).take(PAGE_POINTERS_MAX) {
        after.clone_from(&pointer.client_id);
        page.entry(pointer.home.clone())
            .or_default()
            .push(pointer.clone());
        bytes += pointer.client_id.len();
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (!page.is_empty()).then_some(page)
}
