//! Limits wrong passwords, so that the API is no fast way to guess those of a directory.

use std::hash::Hash;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::CompanyError;
use super::recent::RecentMap;

/// Wrong passwords count until this long after the first one.
const WINDOW: Duration = Duration::from_secs(5 * 60);

/// The wrong passwords of each user, or of each address.
pub(super) struct WrongAttempts<K> {
    max: u32,
    /// The number, and the time of the first one.
    counts: Mutex<RecentMap<K, (u32, Instant)>>,
}

impl<K: Hash + Eq> WrongAttempts<K> {
    pub(super) fn new(max: u32) -> Self {
        let counts = Mutex::new(RecentMap::new(WINDOW));
        WrongAttempts { max, counts }
    }

    /// Fails if `key` has used up its attempts.
    pub(super) fn check(&self, key: &K, now: Instant) -> Result<(), CompanyError> {
        match self.counts.lock().get(key, now) {
            Some(((count, _), left)) if *count >= self.max => Err(CompanyError::Locked(left)),
            _ => Ok(()),
        }
    }

    pub(super) fn add(&self, key: K, now: Instant) {
        let mut counts = self.counts.lock();
        let (count, first) = counts.get(&key, now).map_or((0, now), |(known, _)| *known);
        let count = count + 1;
        // The last attempt begins the whole pause.
        let since = if count >= self.max { now } else { first };
        counts.insert(key, (count, since), since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_wrong_attempt_begins_a_pause_for_its_key_only() {
        let (attempts, start) = (WrongAttempts::new(2), Instant::now());
        attempts.add("ann", start);
        attempts.add("ann", start + WINDOW);
        assert!(attempts.check(&"ann", start + WINDOW).is_ok());
        let last = start + WINDOW + WINDOW / 2;
        attempts.add("ann", last);
        assert!(attempts.check(&"ann", last + WINDOW / 2).is_err());
        assert!(attempts.check(&"bob", last).is_ok());
        assert!(attempts.check(&"ann", last + WINDOW).is_ok());
    }
}
