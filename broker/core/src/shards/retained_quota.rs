//! Limits the number of retained messages for each user, and for all unauthenticated clients
//! together. Accepts no additional data while memory is short.
//!
//! `publish ─► **quota** ─► log`.
//!
//! Messages are counted over all shards: those that this node has applied, and those that it has in
//! flight. For a moment, a message counts as both. A client that does not wait for its answers may
//! therefore be refused slightly early, but never exceeds the limit through this node. Messages in
//! flight from other nodes are not known here.

use std::collections::HashMap;
use std::sync::Arc;

use meridian_base::memory::Memory;
use meridian_mqtt::text::Text;
use parking_lot::Mutex;

use super::Shards;
use crate::router::RoutedMessage;
use crate::session::PerUser;

/// Limits the retained messages of each user.
#[derive(Debug)]
pub struct RetainedQuota {
    per_user_max: PerUser,
    memory: Arc<Memory>,
    under_way: Arc<Mutex<HashMap<Text, usize>>>,
}

/// The user has reached the limit, or memory is short.
#[derive(Debug, PartialEq, Eq)]
pub struct OverQuota;

/// Reserved room for one message, until the message is applied or certainly never will be.
#[derive(Debug)]
pub struct Reserved {
    user: Text,
    under_way: Arc<Mutex<HashMap<Text, usize>>>,
}

impl RetainedQuota {
    /// Creates the quota. `per_user_max` has the limits of the users.
    #[must_use]
    pub fn new(per_user_max: PerUser, memory: Arc<Memory>) -> Self {
        RetainedQuota {
            per_user_max,
            memory,
            under_way: Arc::default(),
        }
    }

    /// Reserves room for `message`, if it needs any. It needs none if it is not retained, if it
    /// clears the topic, or if it replaces a message of the same user.
    pub fn reserve(
        &self,
        message: &RoutedMessage,
        shards: &Shards,
    ) -> Result<Option<Box<Reserved>>, OverQuota> {
        if !message.retain || message.payload.is_empty() {
            return Ok(None);
        }
        let home = shards.get(shards.map().next_of_topic(&message.topic));
        if self.memory.is_short() {
            let state = home.state.lock();
            let there = state.retained_message(&message.topic);
            if there.is_none_or(|there| there.payload.len() < message.payload.len()) {
                return Err(OverQuota);
            }
        }
        let user = message.owner.user.as_ref();
        let Some(max) = self.per_user_max.max_of(user.map(Text::as_str)) else {
            return Ok(None);
        };
        let user = user.cloned().unwrap_or(Text::from_static(""));
        let replaces = home
            .state
            .lock()
            .retained_message(&message.topic)
            .is_some_and(|there| there.publisher_user == user.as_str());
        if replaces {
            return Ok(None);
        }
        // Locked while the messages are counted, so that two concurrent callers do not both get the
        // last place.
        let mut under_way = self.under_way.lock();
        let count = |shard: &super::Shard| shard.state.lock().retained_count_of(&user);
        let applied: usize = shards.iter().map(count).sum();
        let reserved = under_way.get(&user).copied().unwrap_or_default();
        if u64::try_from(applied + reserved).is_ok_and(|count| count >= max) {
            return Err(OverQuota);
        }
        *under_way.entry(user.clone()).or_default() += 1;
        Ok(Some(Box::new(Reserved {
            user,
            under_way: Arc::clone(&self.under_way),
        })))
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let mut under_way = self.under_way.lock();
        if let Some(count) = under_way.get_mut(&self.user) {
            *count -= 1;
            if *count == 0 {
                under_way.remove(&self.user);
            }
        }
    }
}
