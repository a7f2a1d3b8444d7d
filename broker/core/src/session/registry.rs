//! The sessions that this node knows by client id: those of connected clients, and persistent ones
//! in the replicas and excerpts of their home shards.
//!
//! One client id has one session [MQTT-3.1.4-3]; a second connection takes it over.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};

use meridian_shard::{SessionEpoch, hash_of};
use meridian_thread_safe::ThreadSafe;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use super::handle::SessionHandle;
use super::subscriptions::Subscriptions;
use crate::router::ShardIndex;

/// Number of maps for the sessions. Of 500,000 sessions, each has about 2,000.
const PARTS: usize = 256;

/// Up to so many locks of client ids stay, even if they are unused.
const TURNS_UNSWEPT_MAX: usize = 1024;

/// See the module.
#[derive(Debug, Default, ThreadSafe)]
pub struct Registry {
    sessions: Mutex<RegisteredSessions>,
    /// Serialises the CONNECTs of one client id: the latest one gets the session.
    connecting: Mutex<ConnectTurns>,
    /// Clients that were refused because their home shard did not answer in time, by that shard: it
    /// may still open their sessions.
    unanswered: Mutex<BTreeSet<(ShardIndex, Box<str>)>>,
}

/// The lock of each client id that is connecting, or has been.
#[derive(Debug, Default)]
struct ConnectTurns {
    by_client: HashMap<Box<str>, Weak<AsyncMutex<()>>>,
    /// The locks that were in use at the last sweep.
    swept_to: usize,
}

impl ConnectTurns {
    fn of(&mut self, client_id: &str) -> Arc<AsyncMutex<()>> {
        // Thousands of clients wait at once for a slow log. A sweep for each would free nothing.
        if self.by_client.len() > TURNS_UNSWEPT_MAX.max(2 * self.swept_to) {
            self.by_client.retain(|_, turn| turn.strong_count() > 0);
            self.swept_to = self.by_client.len();
            self.by_client.shrink_to(TURNS_UNSWEPT_MAX);
        }
        let known = self.by_client.get(client_id).and_then(Weak::upgrade);
        known.unwrap_or_else(|| {
            let turn = Arc::default();
            (self.by_client).insert(client_id.into(), Arc::downgrade(&turn));
            turn
        })
    }
}

#[derive(Debug, Default)]
struct RegisteredSessions {
    by_client: SessionsByClient,
    /// Sessions that outlive their connections.
    persistent: usize,
    /// Persistent sessions by owner; those without an owner are under the empty name.
    persistent_of: HashMap<Box<str>, usize>,
}

/// A map in [`PARTS`] parts. The thread of the shards needs the lock of the registry, so only one
/// part is copied or grows while that thread waits.
#[derive(Debug)]
struct SessionsByClient(Vec<HashMap<Box<str>, Arc<SessionHandle>>>);

impl Default for SessionsByClient {
    fn default() -> Self {
        SessionsByClient(std::iter::repeat_with(HashMap::new).take(PARTS).collect())
    }
}

impl SessionsByClient {
    fn part_of(client_id: &str) -> usize {
        hash_of(client_id) as usize % PARTS
    }

    fn get(&self, client_id: &str) -> Option<&Arc<SessionHandle>> {
        self.0[Self::part_of(client_id)].get(client_id)
    }

    fn insert(&mut self, session: Arc<SessionHandle>) {
        let part = Self::part_of(&session.client_id);
        self.0[part].insert(session.client_id.clone(), session);
    }

    fn remove(&mut self, client_id: &str) -> Option<Arc<SessionHandle>> {
        self.0[Self::part_of(client_id)].remove(client_id)
    }
}

/// Quota of each user; `None` for no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct PerUser {
    /// Quota of one authenticated user.
    pub user_max: Option<u64>,
    /// Quota of all unauthenticated clients together.
    pub anonymous_max: Option<u64>,
}

impl PerUser {
    /// Returns the quota of `user`; `None` is an unauthenticated client.
    #[must_use]
    pub fn max_of(self, user: Option<&str>) -> Option<u64> {
        match user {
            Some(_) => self.user_max,
            None => self.anonymous_max,
        }
    }
}

/// Number of sessions that may outlive their connections.
#[derive(Debug, Clone, Copy)]
pub struct SessionQuota {
    /// Quota of all users together.
    pub total_max: u64,
    /// Quota of one user.
    pub per_user_max: PerUser,
}

impl RegisteredSessions {
    fn insert(&mut self, session: Arc<SessionHandle>) -> Option<Arc<SessionHandle>> {
        let old = self.remove(&session.client_id);
        if session.is_persistent() {
            self.persistent += 1;
            let owner = session.owner.get().cloned().unwrap_or_default();
            *self.persistent_of.entry(owner).or_default() += 1;
        }
        self.by_client.insert(session);
        old
    }

    fn remove(&mut self, client_id: &str) -> Option<Arc<SessionHandle>> {
        let session = self.by_client.remove(client_id)?;
        if session.is_persistent() {
            self.persistent -= 1;
            self.uncount(session.owner.get().map_or("", |owner| owner));
        }
        Some(session)
    }

    fn uncount(&mut self, owner: &str) {
        if let Some(count) = self.persistent_of.get_mut(owner) {
            *count -= 1;
            if *count == 0 {
                self.persistent_of.remove(owner);
            }
        }
    }
}

impl Registry {
    /// Whether one more session of `user` may outlive its connection. `absent`: the number of all
    /// persistent sessions that are not registered here, and of those of `user`.
    #[must_use]
    pub fn has_room(
        &self,
        user: Option<&str>,
        absent: (usize, usize),
        quota: SessionQuota,
    ) -> bool {
        let below = |count: usize, max: u64| u64::try_from(count).is_ok_and(|count| count < max);
        let sessions = self.sessions.lock();
        let of_user = sessions.persistent_of.get(user.unwrap_or_default());
        let of_user = of_user.copied().unwrap_or(0) + absent.1;
        let of_user_max = quota.per_user_max.max_of(user);
        below(sessions.persistent + absent.0, quota.total_max)
            && of_user_max.is_none_or(|max| below(of_user, max))
    }

    /// Sets the owner of a session that has none yet.
    pub fn own(&self, session: &Arc<SessionHandle>, user: &str) {
        let mut sessions = self.sessions.lock();
        let is_new = session.owner.set(user.into()).is_ok();
        let known = sessions.by_client.get(&session.client_id);
        let is_counted = known.is_some_and(|known| Arc::ptr_eq(known, session));
        if is_new && is_counted && session.is_persistent() {
            sessions.uncount("");
            *sessions.persistent_of.entry(user.into()).or_default() += 1;
        }
    }

    /// The session of `client_id`.
    #[must_use]
    pub fn get(&self, client_id: &str) -> Option<Arc<SessionHandle>> {
        self.sessions.lock().by_client.get(client_id).cloned()
    }

    /// A client was refused, but its session may still be opened.
    pub fn unanswered(&self, home: ShardIndex, client_id: &str) {
        self.unanswered.lock().insert((home, client_id.into()));
    }

    /// Takes the set of these clients. The caller checks their sessions from now on.
    pub fn take_unanswered(&self) -> BTreeSet<(ShardIndex, Box<str>)> {
        std::mem::take(&mut self.unanswered.lock())
    }

    /// Waits for its turn to connect as `client_id`.
    pub async fn turn(&self, client_id: &str) -> OwnedMutexGuard<()> {
        let turn = self.connecting.lock().of(client_id);
        turn.lock_owned().await
    }

    /// Makes `session` the one of its client id. The previous session is evicted, and its
    /// subscriptions no longer match. Returns false, and changes nothing, if the client has begun a
    /// later session in another shard: the replicas of two shards apply their logs in any order.
    pub fn replace(&self, session: Arc<SessionHandle>, subscriptions: &Subscriptions) -> bool {
        let mut sessions = self.sessions.lock();
        let known = sessions.by_client.get(&session.client_id);
        if let Some((known, new)) = known.and_then(|known| known.home).zip(session.home)
            && known.shard != new.shard
            && known.epoch.succeeds(new.epoch)
        {
            return false;
        }
        let old = sessions.insert(Arc::clone(&session));
        drop(sessions);
        if let Some(old) = old.filter(|old| !Arc::ptr_eq(old, &session)) {
            old.evict();
            unsubscribe_all(&old, subscriptions);
        }
        true
    }

    /// A session that is not persistent ended with its connection.
    pub fn remove(&self, session: &Arc<SessionHandle>, subscriptions: &Subscriptions) {
        let mut sessions = self.sessions.lock();
        if sessions
            .by_client
            .get(&session.client_id)
            .is_some_and(|known| Arc::ptr_eq(known, session))
        {
            sessions.remove(&session.client_id);
        }
        drop(sessions);
        unsubscribe_all(session, subscriptions);
    }

    /// A session has ended, as its home shard reports.
    pub fn ended(&self, client_id: &str, epoch: SessionEpoch, subscriptions: &Subscriptions) {
        let is_meant =
            |session: &Arc<SessionHandle>| session.home.is_some_and(|home| home.epoch == epoch);
        if let Some(session) = self.get(client_id).filter(is_meant) {
            session.evict();
            self.remove(&session, subscriptions);
        }
    }

    /// All sessions. A client that comes or goes during the call may be missing.
    #[must_use]
    pub fn all(&self) -> Vec<Arc<SessionHandle>> {
        let mut sessions = self.sessions.lock();
        let count: usize = sessions.by_client.0.iter().map(HashMap::len).sum();
        let mut all = Vec::with_capacity(count);
        for part in 0..PARTS {
            all.extend(sessions.by_client.0[part].values().cloned());
            MutexGuard::bump(&mut sessions);
        }
        all
    }
}

fn unsubscribe_all(session: &Arc<SessionHandle>, subscriptions: &Subscriptions) {
    for filter in std::mem::take(&mut *session.filters.lock()) {
        subscriptions.remove(session, &filter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_is_listed_once_whichever_part_has_its_session() {
        let registry = Registry::default();
        let ids: BTreeSet<String> = (0..1000).map(|number| format!("van-{number}")).collect();
        for id in ids.iter().chain(&ids) {
            let session = Arc::new(SessionHandle::new(id, None));
            registry.sessions.lock().insert(session);
        }
        assert!(ids.iter().all(|id| registry.get(id).is_some()));
        let all = registry.all();
        let mut listed: Vec<&str> = all.iter().map(|session| &*session.client_id).collect();
        listed.sort_unstable();
        assert!(listed.into_iter().eq(ids.iter().map(String::as_str)));
    }

    #[test]
    fn the_turns_are_swept_when_they_have_doubled_and_those_in_use_stay() {
        let mut turns = ConnectTurns::default();
        let waiting = Vec::from_iter((0..3000).map(|number| turns.of(&number.to_string())));
        assert_eq!(turns.swept_to, 2 * (TURNS_UNSWEPT_MAX + 1) + 1);
        let first = Arc::clone(&waiting[0]);
        drop(waiting);
        (3000..9000).for_each(|number| drop(turns.of(&number.to_string())));
        assert!(turns.by_client.len() <= TURNS_UNSWEPT_MAX + 1);
        assert!(Arc::ptr_eq(&turns.of("0"), &first));
    }
}
