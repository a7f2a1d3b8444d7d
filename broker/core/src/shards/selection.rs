//! The events that a node without a replica wants from a shard.
//!
//! `subscriptions, streams ─► **selection** ─► source`. It is coarse, so that it seldom changes.
//! Too much costs bytes between nodes, never a message.

use std::ops::{BitOr, BitOrAssign};
use std::sync::LazyLock;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_proto::cluster::v1;
use meridian_shard::log::{self, event::Body};

use crate::session::{Levels, Route};

/// The topics of the events that are no published messages.
static REPORT_TOPICS: LazyLock<[(TopicFilter, EventSelection); 5]> = LazyLock::new(|| {
    [
        ("geo/+/+/position", EventSelection::POSITIONS),
        ("geo/+/+/alert/#", EventSelection::ALERTS),
        ("geo/+/+/correction/#", EventSelection::CORRECTIONS),
        ("geo/+/+/figures", EventSelection::FIGURES),
        ("geo/+/$fence/+/figures", EventSelection::FIGURES),
    ]
    .map(|(topics, kind)| (TopicFilter::from_static(topics), kind))
});

/// A set of events. The fields are those of [`v1::FollowQuery`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventSelection {
    levels: u64,
    /// Has all bits of `levels`.
    levels_at_most_once: u64,
    kinds: u32,
}

impl EventSelection {
    pub const NONE: Self = Self::of_kinds(0);
    pub const POSITIONS: Self = Self::of_kinds(1);
    pub const ALERTS: Self = Self::of_kinds(2);
    pub const CORRECTIONS: Self = Self::of_kinds(4);
    pub const FIGURES: Self = Self::of_kinds(8);
    /// All events, except the messages that members of shared subscriptions have returned.
    pub const ALL: Self = EventSelection {
        kinds: 15,
        ..Self::of_levels(Levels::ALL)
    };

    const fn of_kinds(kinds: u32) -> Self {
        EventSelection {
            levels: 0,
            levels_at_most_once: 0,
            kinds,
        }
    }

    const fn of_levels(levels: Levels) -> Self {
        EventSelection {
            levels: levels.0,
            levels_at_most_once: levels.0,
            kinds: 0,
        }
    }

    /// The published messages whose topics begin with this level.
    #[must_use]
    pub fn messages_below(level: &str) -> Self {
        Self::of_levels(Levels::of_level(level))
    }

    /// The events that the node of a client sends to it directly. The leader of the shard serves
    /// queues and shared subscriptions.
    pub(crate) fn of_route(route: &Route) -> Self {
        let is_queued = route.session.is_persistent() && route.options.qos > QoS::AtMostOnce;
        Self::of_filter(&route.filter, is_queued)
    }

    fn of_filter(filter: &TopicFilter, is_queued: bool) -> Self {
        if filter.share().is_some() {
            return Self::NONE;
        }
        let plain = filter.without_protobuf();
        let filter = plain.as_ref().unwrap_or(filter);
        let messages = match filter.levels().next().unwrap_or_default() {
            "+" | "#" => Self::of_levels(Levels::ALL),
            level => Self::messages_below(level),
        };
        if is_queued {
            // All reports have QoS 1.
            return messages.at_most_once();
        }
        let reports = REPORT_TOPICS.iter();
        let reports = reports.filter(|(topics, _)| filter.overlaps(topics));
        reports.fold(messages, |all, (_, kind)| all | *kind)
    }

    /// Only the messages of QoS 0.
    fn at_most_once(self) -> Self {
        EventSelection {
            levels_at_most_once: self.levels_at_most_once,
            ..Self::NONE
        }
    }

    /// The bit of one event; `None` if no selection has the event.
    fn of_event(event: &log::Event) -> Option<Self> {
        Some(match event.body.as_ref()? {
            Body::Message(message) => {
                let level = Levels::of_level(message.topic.split('/').next()?).0;
                EventSelection {
                    levels: if message.qos > 0 { level } else { 0 },
                    levels_at_most_once: if message.qos > 0 { 0 } else { level },
                    kinds: 0,
                }
            }
            Body::Position(_) => Self::POSITIONS,
            Body::Alert(_) => Self::ALERTS,
            Body::Correction(_) => Self::CORRECTIONS,
            Body::Figures(_) => Self::FIGURES,
            Body::Returned(_) => return None,
        })
    }

    /// The bits of some events, for [`EventSelection::overlaps`].
    pub(super) fn of_events<'a>(events: impl Iterator<Item = &'a log::Event>) -> Self {
        (events.filter_map(Self::of_event)).fold(Self::NONE, BitOr::bitor)
    }

    pub(crate) fn has(self, event: &log::Event) -> bool {
        Self::of_event(event).is_some_and(|bit| self.overlaps(bit))
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.levels & other.levels != 0
            || self.levels_at_most_once & other.levels_at_most_once != 0
            || self.kinds & other.kinds != 0
    }

    pub(crate) fn covers(self, other: Self) -> bool {
        self | other == self
    }

    pub(crate) fn of_query(query: &v1::FollowQuery) -> Self {
        EventSelection {
            levels: query.levels,
            levels_at_most_once: query.levels_at_most_once,
            kinds: query.kinds,
        }
    }

    pub(super) fn to_query(self) -> v1::FollowQuery {
        v1::FollowQuery {
            levels: self.levels,
            levels_at_most_once: self.levels_at_most_once,
            kinds: self.kinds,
            ..Default::default()
        }
    }
}

impl BitOr for EventSelection {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        EventSelection {
            levels: self.levels | other.levels,
            levels_at_most_once: self.levels_at_most_once | other.levels_at_most_once,
            kinds: self.kinds | other.kinds,
        }
    }
}

impl BitOrAssign for EventSelection {
    fn bitor_assign(&mut self, other: Self) {
        *self = *self | other;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_selects_the_events_that_its_node_may_have_to_send() {
        let message = |topic: &str, qos| {
            Body::Message(log::Message {
                topic: topic.to_owned(),
                qos,
                ..Default::default()
            })
        };
        let events = [
            ('0', message("cmd/hel/bus", 0)),
            ('1', message("cmd/hel/bus", 1)),
            ('g', message("geo/hel/bus/position", 1)),
            ('p', Body::Position(Default::default())),
            ('a', Body::Alert(Default::default())),
            ('c', Body::Correction(Default::default())),
            ('f', Body::Figures(Default::default())),
            ('r', Body::Returned(Default::default())),
        ]
        .map(|(name, body)| {
            let body = Some(body);
            (name, log::Event { at_ms: 0, body })
        });
        for (filter, is_queued, expected) in [
            ("#", false, "01gpacf"),
            ("#", true, "0"),
            ("cmd/hel/#", false, "01"),
            ("geo/+/+/alert/sos", false, "ga"),
            ("geo/hel/$fence/depot/figures", false, "gf"),
            ("$protobuf/geo/hel/+/position", false, "gp"),
            ("$share/g/#", false, ""),
        ] {
            let selection = EventSelection::of_filter(&TopicFilter::from_static(filter), is_queued);
            let selected = events.iter().filter(|(_, event)| selection.has(event));
            let selected: String = selected.map(|(name, _)| *name).collect();
            assert_eq!(selected, expected, "{filter}");
        }
    }
}
