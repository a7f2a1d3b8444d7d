//! The places in the quotas that retained messages hold while they are under way.
//!
//! `quota ─► **places**`. A topic keeps one message, so the messages of one user to one topic share
//! a place. The place is free when the last of them has ended its way.

use std::collections::HashMap;

use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;

/// The places by user and topic.
#[derive(Debug, Default)]
pub(super) struct RetainedPlaces(HashMap<Text, HashMap<TopicName, TopicPlace>>);

#[derive(Debug, Default)]
struct TopicPlace {
    messages: u64,
    /// Whether the quota has room for the place. It is unset while other nodes are asked.
    is_granted: bool,
    /// Whether this node lacked replicas, so that only the next count may show the topic.
    is_remote: bool,
}

impl RetainedPlaces {
    /// The places of `user` for other topics than `topic`, granted or not.
    pub(super) fn others(&self, user: &Text, topic: &TopicName) -> u64 {
        let places = self.0.get(user);
        places.map_or(0, |places| {
            places.len() - usize::from(places.contains_key(topic))
        }) as u64
    }

    /// Whether a further message of `user` to `topic` needs no room.
    pub(super) fn is_granted(&self, user: &Text, topic: &TopicName) -> bool {
        let place = self.0.get(user).and_then(|places| places.get(topic));
        place.is_some_and(|place| place.is_granted)
    }

    /// Adds a message to its place, which may be new.
    pub(super) fn enter(&mut self, user: &Text, topic: &TopicName, is_remote: bool) {
        let places = self.0.entry(user.clone()).or_default();
        let place = places.entry(topic.clone()).or_default();
        place.messages += 1;
        place.is_remote |= is_remote;
    }

    /// Notes that the quota has room for a place that a message has entered.
    pub(super) fn grant(&mut self, user: &Text, topic: &TopicName) {
        if let Some(place) = self
            .0
            .get_mut(user)
            .and_then(|places| places.get_mut(topic))
        {
            place.is_granted = true;
        }
    }

    /// Removes a message. Returns whether that frees a place whose topic only the next count of
    /// other nodes may show.
    pub(super) fn leave(&mut self, user: &Text, topic: &TopicName) -> bool {
        let Some(places) = self.0.get_mut(user) else {
            return false;
        };
        if let Some(place) = places.get_mut(topic).filter(|place| place.messages > 1) {
            place.messages -= 1;
            return false;
        }
        let freed = places.remove(topic);
        if places.is_empty() {
            self.0.remove(user);
        }
        freed.is_some_and(|place| place.is_remote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_messages_of_a_user_to_one_topic_hold_one_place_until_the_last_one_leaves() {
        let (mut places, [ann, bob]) = (
            RetainedPlaces::default(),
            ["ann", "bob"].map(Text::from_static),
        );
        let [topic, other] = ["a", "b"].map(TopicName::from_static);
        places.enter(&ann, &topic, true);
        assert!(!places.is_granted(&ann, &topic));
        places.grant(&ann, &topic);
        places.enter(&ann, &topic, false);
        assert_eq!(places.others(&ann, &topic), 0);
        assert_eq!(places.others(&ann, &other), 1);
        assert!(!places.is_granted(&bob, &topic));
        assert!(!places.leave(&ann, &topic));
        assert!(places.is_granted(&ann, &topic));
        assert!(places.leave(&ann, &topic));
        assert!(places.0.is_empty());
    }
}
