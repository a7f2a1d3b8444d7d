//! One subscription of one session, and the offsets from which it is in place.

use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::Offset;

use super::handle::SessionHandle;
use crate::offset::SharedOffset;
use crate::router::{Reach, ShardIndex, ShardMap};

/// The options of a subscription (5.0 §3.8.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteOptions {
    /// Maximum QoS.
    pub qos: QoS,
    /// No Local: excludes messages that the subscriber published itself.
    pub no_local: bool,
    /// Retain As Published: keeps the retain flag of the publish.
    pub retain_as_published: bool,
    /// Identifier that is sent along with matching messages.
    pub subscription_id: Option<u32>,
}

/// One subscription of one session.
#[derive(Debug)]
pub struct Route {
    /// The session that subscribed.
    pub session: Arc<SessionHandle>,
    /// The topic filter, including the share name.
    pub filter: TopicFilter,
    /// The subscription options.
    pub options: RouteOptions,
    since: Since,
    /// The first shard that was added to the running cluster; see [`Route::awaits`].
    first_added: ShardIndex,
}

/// For each shard, the first offset from which events match; `None` while the subscription is not
/// in place there. Earlier messages reach the subscriber only as retained messages.
#[derive(Debug)]
enum Since {
    One(ShardIndex, SharedOffset),
    Many(Box<[(ShardIndex, SharedOffset)]>),
}

impl Route {
    /// A subscription that is in place in no shard yet; see [`Route::place`].
    #[must_use]
    pub fn new(
        session: Arc<SessionHandle>,
        filter: TopicFilter,
        options: RouteOptions,
        reach: &Reach,
    ) -> Self {
        let since = match reach {
            Reach::One(shard) => Since::One(*shard, SharedOffset::new(None)),
            Reach::Many(shards) => Since::Many(
                shards
                    .iter()
                    .map(|shard| (*shard, SharedOffset::new(None)))
                    .collect(),
            ),
        };
        Route {
            session,
            filter,
            options,
            since,
            first_added: ShardIndex(u16::MAX),
        }
    }

    /// Lets the subscription tell the added shards of `map` from those of the cluster's start.
    #[must_use]
    pub fn in_map(self, map: &ShardMap) -> Self {
        let first_added = ShardIndex(u16::try_from(map.founding()).unwrap_or(u16::MAX));
        Route {
            first_added,
            ..self
        }
    }

    /// Whether `shard` was added during the replay of this subscription, which has not met it yet.
    /// Its events must not match, because they would overtake the past of their topics.
    pub(crate) fn awaits(&self, shard: ShardIndex) -> bool {
        shard >= self.first_added
            && self.placed().any(|(_, since)| since.is_none())
            && self.placed().all(|(of, _)| of != shard)
    }

    /// The same subscription with further shards, in which it is not in place.
    pub(crate) fn with_shards(&self, added: &[ShardIndex]) -> Self {
        let all = self
            .placed()
            .chain(added.iter().map(|shard| (*shard, None)));
        Route {
            session: Arc::clone(&self.session),
            filter: self.filter.clone(),
            since: Since::Many(
                all.map(|(shard, since)| (shard, SharedOffset::new(since)))
                    .collect(),
            ),
            ..*self
        }
    }

    /// Takes over the offsets of `old`, so that no message is lost or repeated when a subscription
    /// is replaced [MQTT-3.8.4-3]. Returns false if this is impossible: if messages go through the
    /// session's queue now and did not before, only messages from now on are queued.
    #[must_use]
    pub fn succeed(&self, old: &Route) -> bool {
        if self.is_queued(QoS::ExactlyOnce) && !old.is_queued(QoS::ExactlyOnce) {
            return false;
        }
        for (shard, since) in self.since() {
            let mut placed = old.placed();
            let first = placed.find(|(of, _)| *of == shard);
            // A shard that was created after `old` is followed from its beginning.
            let of_later = (!old.awaits(shard)).then_some(Offset(0));
            since.store(first.map_or(of_later, |(_, first)| first));
        }
        true
    }

    /// Lets this member of a group match the earlier events of a member that leaves, too.
    pub(super) fn stand_in_for(&self, leaving: &Route) {
        for (shard, since) in self.since() {
            let earlier = leaving.placed().find(|(of, _)| *of == shard);
            if let (Some(own), Some((_, Some(earlier)))) = (since.load(), earlier) {
                since.store(Some(own.min(earlier)));
            }
        }
    }

    /// Events of `shard` match from offset `first` on.
    pub fn place(&self, shard: ShardIndex, first: Offset) {
        if let Some((_, since)) = self.since().find(|(of, _)| *of == shard) {
            since.store(Some(first));
        }
    }

    /// Returns the first matching offset of each shard; `None` while the subscription is not in
    /// place there.
    pub fn placed(&self) -> impl Iterator<Item = (ShardIndex, Option<Offset>)> {
        self.since().map(|(shard, since)| (shard, since.load()))
    }

    fn since(&self) -> impl Iterator<Item = (ShardIndex, &SharedOffset)> {
        let (one, many) = match &self.since {
            Since::One(shard, since) => (Some((*shard, since)), [].as_slice()),
            Since::Many(shards) => (None, &**shards),
        };
        one.into_iter()
            .chain(many.iter().map(|(shard, since)| (*shard, since)))
    }

    pub(super) fn sees(&self, source: MessageSource) -> bool {
        match source {
            MessageSource::Direct | MessageSource::Relayed => true,
            MessageSource::Event { shard, offset } => {
                let mut placed = self.placed();
                match placed.find(|(of, _)| *of == shard) {
                    Some((_, since)) => since.is_some_and(|since| offset >= since),
                    // The shard was created after the subscription.
                    None => !self.awaits(shard),
                }
            }
        }
    }

    /// Whether a message of `qos` goes through the session's replicated queue.
    pub(crate) fn is_queued(&self, qos: QoS) -> bool {
        self.session.is_persistent() && self.options.qos.min(qos) > QoS::AtMostOnce
    }
}

/// The source of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageSource {
    /// The message is in no log.
    Direct,
    /// The message is in no log, and comes from a node that has already served the shared
    /// subscriptions.
    Relayed,
    /// From a shard's event log.
    Event {
        /// The shard.
        shard: ShardIndex,
        /// The offset of the event in the log.
        offset: Offset,
    },
}
