//! Tells whether a subscription may match one of the events that a handover covers.
//!
//! `events ─► **event topics** ─► Enqueue`. The home shard does not have these events. Without
//! their topics, it must refuse the handover after each new subscription to their shard. While a
//! fleet connects, one follows another, and the queues of consumers would get nothing.

use std::borrow::Borrow;

use crate::log;
use crate::offset::Offset;
use crate::part::hash_of;

/// The topics of a device have its name in the third level.
const LEVELS_MAX: usize = 3;

/// The beginnings of a topic that have one level, two levels, and so on.
fn prefixes(topic: &str) -> impl Iterator<Item = &str> {
    let ends = topic.match_indices('/').map(|(at, _)| at);
    let ends = ends.chain([topic.len()]).take(LEVELS_MAX);
    ends.map(|end| &topic[..end])
}

/// Sums up the `topics` of all events from the offset `from` on.
#[must_use]
pub fn event_topics(
    from: Offset,
    topics: impl Iterator<Item = impl Borrow<str>>,
) -> log::EventTopics {
    let mut hashes = Vec::new();
    topics.for_each(|topic| hashes.extend(prefixes(topic.borrow()).map(hash_of)));
    hashes.sort_unstable();
    hashes.dedup();
    log::EventTopics {
        from: from.0,
        prefix_hashes: hashes,
    }
}

/// False only if `filter` matches none of the events from the offset `first` on.
pub(super) fn may_match(topics: &log::EventTopics, filter: &str, first: u64) -> bool {
    // Groups and the protobuf encoding have other topics than their filters begin with.
    if first < topics.from || filter.starts_with('$') {
        return true;
    }
    let mut literal = prefixes(filter).take_while(|prefix| !prefix.ends_with(['+', '#']));
    literal.all(|prefix| topics.prefix_hashes.binary_search(&hash_of(prefix)).is_ok())
}

#[cfg(test)]
mod tests {
    use meridian_mqtt::topic::TopicFilter;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_a_filter_that_begins_like_a_topic_may_match() {
        let known = ["gps/hel/bus-1/position", "cmd/hel/bus-1/stop"];
        let topics = event_topics(Offset(5), known.into_iter());
        for filter in ["#", "cmd/+/bus-2/#", "cmd/hel/bus-1/#", "$share/g/cmd/x"] {
            assert!(may_match(&topics, filter, 5), "{filter}");
        }
        for filter in ["cmd/hel/bus-2/#", "cmd/tll/+/#", "news"] {
            assert!(!may_match(&topics, filter, 5), "{filter}");
            assert!(may_match(&topics, filter, 4), "event 4 is not known");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 5000,
            rng_seed: RngSeed::Fixed(1),
            ..Default::default()
        })]

        #[test]
        fn no_filter_that_matches_is_left_out(
            topic in "[aä]?(/[aä]?){0,4}",
            filter in "(#|[aä+]?(/[aä+]?){0,4}(/#)?)",
        ) {
            if let (Ok(name), Ok(parsed)) = (topic.parse(), filter.parse::<TopicFilter>())
                && parsed.matches(&name)
            {
                let topics = event_topics(Offset(0), [topic].into_iter());
                prop_assert!(may_match(&topics, &filter, 0));
            }
        }
    }
}
