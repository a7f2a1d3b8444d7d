//! Chooses the member of a shared subscription that gets a message.
//!
//! One node chooses for each message: the leader of the message's shard if the message is in a log,
//! otherwise the node that it was published to. The choice depends only on the message and on the
//! members, which are ordered by client id.

use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::PROTOBUF;

use super::route::Route;
use crate::router::RoutedMessage;

/// How a shared subscription distributes messages among its members (`subscriptions.shared`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SharedStrategy {
    /// The events below `geo/` are divided by device, and other messages as with `Fair`.
    #[default]
    Devices,
    /// Each member gets the same number of messages.
    Fair,
    /// All messages of a device go to one member, as long as this member is connected.
    Sticky {
        /// Topics below these roots have the device in their third level. For all others, the whole
        /// topic counts as the device.
        roots: Vec<String>,
    },
}

/// 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9E37_79B9_7F4A_7C15;

impl SharedStrategy {
    /// Chooses one of `members`, which must not be empty. Connected members come first. `turn`
    /// rises with each message of the shard, or of the node. `may_wait`: the message is a reference
    /// in a queue, so it can wait for an offline member, and move on if that stays away.
    pub(super) fn choose<'a>(
        &self,
        members: &'a [Arc<Route>],
        message: &RoutedMessage,
        turn: u64,
        may_wait: bool,
    ) -> &'a Arc<Route> {
        let device = match self {
            SharedStrategy::Devices => device_of_event(message.topic.as_str()),
            SharedStrategy::Fair => None,
            SharedStrategy::Sticky { roots } => Some(device_of(message.topic.as_str(), roots)),
        };
        let may_wait = may_wait && device.is_some() && *self == SharedStrategy::Devices;
        let candidates = candidates(members, may_wait);
        let ids = candidates.iter().map(|route| &*route.session.client_id);
        let at = match device {
            None => spread(turn, candidates.len()),
            Some(device) => highest(device, ids),
        };
        candidates[at]
    }
}

/// The members that get messages now: the present ones, or all if none is present.
fn candidates(members: &[Arc<Route>], may_wait: bool) -> Vec<&Arc<Route>> {
    let is_present = |route: &&Arc<Route>| {
        may_wait && route.is_queued(QoS::AtLeastOnce) && !route.session.is_away()
            || route.session.is_connected()
    };
    let mut candidates: Vec<&Arc<Route>> = members.iter().filter(is_present).collect();
    if candidates.is_empty() {
        candidates.extend(members);
    }
    candidates
}

/// The members among which a group divides its devices at one moment. References with the same
/// division have the events of a device in one queue.
#[derive(Debug)]
pub struct Division<'a> {
    members: Vec<&'a Arc<Route>>,
    /// See [`meridian_shard::log::Choice::division`].
    pub(crate) id: u64,
}

impl<'a> Division<'a> {
    /// `None` if one of the members has no queue: it would lose most of a backlog.
    pub(super) fn among(members: &'a [Arc<Route>], may_wait: bool) -> Option<Self> {
        let members = candidates(members, may_wait);
        let has_queue =
            |it: &&Arc<Route>| it.session.home.is_some() && it.options.qos > QoS::AtMostOnce;
        let hashes = members
            .iter()
            .map(|it| hash(&[it.session.client_id.as_bytes()]));
        let id = hashes.reduce(u64::wrapping_add)?.max(1);
        members
            .iter()
            .all(has_queue)
            .then_some(Division { members, id })
    }

    /// Whether `message` is an event of a device.
    pub(crate) fn covers(message: &RoutedMessage) -> bool {
        device_of_event(message.topic.as_str()).is_some()
    }

    /// The member with the device of `message`, if that is an event of one.
    pub(crate) fn member(&self, message: &RoutedMessage) -> Option<&'a Arc<Route>> {
        let ids = self.members.iter().map(|route| &*route.session.client_id);
        Some(self.members[highest(device_of_event(message.topic.as_str())?, ids)])
    }
}

/// Distributes turns in steps of the golden ratio around a circle. Any subsequence of turns with a
/// fixed step falls evenly on all places, such as the messages of one topic among several that
/// alternate.
fn spread(turn: u64, places: usize) -> usize {
    let at = (u128::from(turn.wrapping_mul(GOLDEN)) * places as u128) >> 64;
    usize::try_from(at).unwrap_or(0)
}

/// Rendezvous hashing: a member that joins or leaves moves no device between the other members.
fn highest<'a>(device: &str, ids: impl Iterator<Item = &'a str>) -> usize {
    let weight = |(at, id): (usize, &str)| (hash(&[device.as_bytes(), id.as_bytes()]), at);
    ids.enumerate().map(weight).max().map_or(0, |(_, at)| at)
}

/// Whether `own` is the one of these client ids that has the highest weight for a device, as in a
/// sticky choice of a member. Most others find that out after few comparisons.
#[must_use]
pub fn has_device(own: &str, ids: &[Box<str>], device: &str) -> bool {
    let weight = |id: &str| hash(&[device.as_bytes(), id.as_bytes()]);
    let of_own = weight(own);
    ids.iter().any(|id| **id == *own) && ids.iter().all(|id| (weight(id), &**id) <= (of_own, own))
}

/// The third level of a topic below `geo/`.
fn device_of_event(topic: &str) -> Option<&str> {
    let topic = topic.strip_prefix(PROTOBUF).unwrap_or(topic);
    topic.strip_prefix("geo/")?.split('/').nth(1)
}

fn device_of<'a>(topic: &'a str, roots: &[String]) -> &'a str {
    let topic = topic.strip_prefix(PROTOBUF).unwrap_or(topic);
    let mut levels = topic.split('/');
    let is_rooted = levels
        .next()
        .is_some_and(|root| roots.iter().any(|known| known == root));
    levels.nth(1).filter(|_| is_rooted).unwrap_or(topic)
}

/// FNV-1a with a final mixing step; gives the same result on every machine.
fn hash(parts: &[&[u8]]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for part in parts {
        for byte in part.iter().chain(&[0]) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    hash ^ (hash >> 31)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn turns_fall_evenly_also_where_a_topic_has_only_every_second_or_seventh() {
        for places in 1..=9 {
            for step in 1..=16_u64 {
                let mut counts = vec![0_u64; places];
                for number in 0..900 {
                    counts[spread(7 + number * step, places)] += 1;
                }
                let even = 900 / places as u64;
                let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
                assert!(
                    *least + 12 >= even && *most <= even + 12,
                    "{places} places, step {step}: {counts:?}"
                );
            }
        }
    }

    #[test]
    fn a_device_moves_only_if_its_member_goes() {
        let members = ["a", "b", "c", "d", "e"];
        let device = |number: usize| format!("truck-{number}");
        let mut busy = BTreeSet::new();
        for number in 0..500 {
            let before = members[highest(&device(number), members.iter().copied())];
            busy.insert(before);
            for gone in members {
                let rest: Vec<&str> = members.iter().copied().filter(|id| *id != gone).collect();
                let after = rest[highest(&device(number), rest.iter().copied())];
                assert!(
                    after == before || before == gone,
                    "{number}: {before} to {after}"
                );
            }
        }
        assert_eq!(busy.len(), members.len(), "each has some");
    }

    #[test]
    fn each_device_has_the_member_that_a_choice_among_all_finds() {
        let members = ["a", "b", "c"].map(Box::<str>::from);
        for number in 0..100 {
            let device = format!("truck-{number}");
            let chosen = highest(&device, members.iter().map(|id| &**id));
            for (at, own) in members.iter().enumerate() {
                let has = has_device(own, &members, &device);
                assert_eq!(has, at == chosen, "{device}, {own}");
            }
            assert!(!has_device("other", &members, &device), "it is no member");
        }
    }

    #[test]
    fn the_device_is_the_third_level_under_a_root_and_else_the_topic() {
        let roots = ["gps".to_owned(), "geo".to_owned()];
        for (topic, device) in [
            ("gps/hel/truck-7/position", "truck-7"),
            ("geo/hel/truck-7/alert/sos", "truck-7"),
            ("$protobuf/geo/hel/truck-7/alert/sos", "truck-7"),
            ("gps/hel", "gps/hel"),
            ("jobs/hel/truck-7", "jobs/hel/truck-7"),
            ("x", "x"),
        ] {
            assert_eq!(device_of(topic, &roots), device);
        }
    }
}
