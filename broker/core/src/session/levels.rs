//! The first levels of the topics below which this node has subscriptions.
//!
//! `subscriptions ─► **levels** ─► other nodes`, which send a message that is in no log only to the
//! nodes that may want it. The selection is coarse, so that it seldom changes: a level is one of 64
//! bits. Two levels with the same bit cost bytes between nodes, never a message.

use meridian_mqtt::topic::{TopicFilter, TopicName};
use parking_lot::Mutex;

use crate::router::fnv1a;

/// A set of first levels. All releases must give a level the same bit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Levels(pub u64);

impl Levels {
    pub const ALL: Levels = Levels(u64::MAX);

    /// One first level.
    #[must_use]
    pub fn of_level(level: &str) -> Self {
        Levels(1 << bit_of(level))
    }

    /// The first level of `topic`.
    #[must_use]
    pub fn of_topic(topic: &TopicName) -> Self {
        Levels::of_level(topic.levels().next().unwrap_or_default())
    }

    /// Whether this set has all levels of `other`.
    #[must_use]
    pub fn covers(self, other: Levels) -> bool {
        other.0 & !self.0 == 0
    }
}

/// The place of the filters that begin with a wildcard, behind those of the bits.
const ANY: usize = 64;

fn bit_of(level: &str) -> usize {
    // Short names differ in the low bits of FNV only; the multiplication brings those to the top.
    (fnv1a(&[level]).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 58) as usize
}

/// Counts the subscriptions of each level.
#[derive(Debug)]
pub struct SubscribedLevels(Mutex<[usize; ANY + 1]>);

impl Default for SubscribedLevels {
    fn default() -> Self {
        SubscribedLevels(Mutex::new([0; ANY + 1]))
    }
}

impl SubscribedLevels {
    pub(super) fn add(&self, filter: &TopicFilter) {
        if let Some(place) = place_of(filter) {
            self.0.lock()[place] += 1;
        }
    }

    pub(super) fn remove(&self, filter: &TopicFilter) {
        if let Some(place) = place_of(filter) {
            self.0.lock()[place] -= 1;
        }
    }

    /// The levels that have subscriptions now.
    #[must_use]
    pub fn get(&self) -> Levels {
        let counts = self.0.lock();
        let used = (0..ANY).filter(|bit| counts[*bit] + counts[ANY] > 0);
        Levels(used.fold(0, |bits, bit| bits | 1 << bit))
    }
}

/// `None` for a shared subscription: the node of the publisher serves its members.
fn place_of(filter: &TopicFilter) -> Option<usize> {
    match filter.levels().next() {
        _ if filter.share().is_some() => None,
        Some("+" | "#") => Some(ANY),
        level => Some(bit_of(level.unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(levels: &SubscribedLevels) -> Vec<&'static str> {
        let topics = ["gps/hel/bus", "geo/hel/bus/position", "cmd/bus", "/x"];
        let is_wanted = |topic: &&'static str| {
            let topic = TopicName::from_static(topic);
            levels.get().covers(Levels::of_topic(&topic))
        };
        topics.into_iter().filter(is_wanted).collect()
    }

    #[test]
    fn a_level_is_wanted_until_its_last_subscription_ends() {
        let (levels, filter) = (SubscribedLevels::default(), TopicFilter::from_static);
        levels.add(&filter("$share/g/gps/#"));
        assert!(wanted(&levels).is_empty());
        for added in ["cmd/a", "cmd/b", "/+"] {
            levels.add(&filter(added));
        }
        assert_eq!(wanted(&levels), ["cmd/bus", "/x"]);
        levels.add(&filter("+/hel/#"));
        assert_eq!(wanted(&levels).len(), 4);
        for removed in ["cmd/a", "/+", "+/hel/#"] {
            levels.remove(&filter(removed));
        }
        assert_eq!(wanted(&levels), ["cmd/bus"]);
    }

    #[test]
    fn the_bits_of_levels_are_those_that_other_releases_use() {
        assert_eq!(["gps", "geo", "cmd"].map(bit_of), [11, 19, 12]);
    }
}
