//! The devices that get no hold, because a job waits for their present position.

use super::Admission;
use crate::shard::ShardState;

/// A job asks for each waiting device again within this time, in milliseconds.
const WATCHED_MS: i64 = 120_000;

impl Admission {
    /// Whether a device may have newer positions than it has sent. It then gets no further hold for
    /// as long as the caller keeps asking.
    pub fn watch(&mut self, state: &ShardState, device: &str, now_ms: i64) -> bool {
        let until_ms = state.holds_until_ms(device);
        if until_ms.is_some() || self.watched.contains_key(device) {
            if self.watched.len() == self.watched.capacity() {
                self.watched.retain(|_, until_ms| *until_ms > now_ms);
            }
            self.watched.insert(device.to_owned(), now_ms + WATCHED_MS);
        }
        until_ms.is_some()
    }

    /// Whether a device may get a hold.
    #[must_use]
    pub fn may_hold(&self, state: &ShardState, device: &str, now_ms: i64) -> bool {
        let is_over = |until_ms: &i64| *until_ms <= now_ms;
        // The setting begins with log format 7, which holds need.
        state.settings().infers_unseen && self.watched.get(device).is_none_or(is_over)
    }
}
