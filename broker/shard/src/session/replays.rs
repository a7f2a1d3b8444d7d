//! Subscriptions of persistent sessions that begin in the past.
//!
//! `connection ─► **replays** ─► queue`. The connection reads the past. The handover takes over at
//! the offset that the replay has reached, so no event is missing or comes twice.

use super::{ItemRevisions, QueueLimits, StoredSession, StoredSessions};
use crate::effect::{DropReason, Effect, Reply};
use crate::epoch::ConnectionEpoch;
use crate::log;
use crate::store::Writes;

/// In [`log::Subscription::since`]: the replay has not ended in this shard.
const REPLAYED: u64 = u64::MAX;
/// In the same place: the shard was removed during the replay.
const REMOVED: u64 = u64::MAX - 1;

impl StoredSessions {
    /// `handed` returns the first offset of a shard of which the handover has brought nothing.
    pub(crate) fn advance_replay(
        &mut self,
        advance: log::AdvanceReplay,
        handed: impl Fn(&str) -> u64,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let (client_id, revision) = (advance.client_id, self.revision + 1);
        let Some(epoch) = (self.get(&client_id))
            .filter(|session| session.is_connected_by(ConnectionEpoch(advance.connection_epoch)))
            .filter(|session| !session.record.replays.is_empty())
            .map(|session| session.record.epoch)
        else {
            return Reply::Stale;
        };
        for item in advance.items {
            self.enqueue(item, ItemRevisions::both(revision), limits, writes, effects);
        }
        let mut next = advance.next;
        let has_reached = |source: &str, at: u64| advance.is_at_present && at >= handed(source);
        let all_end = next.iter().all(|(source, at)| has_reached(source, *at));
        let ends = |source: &String, at: &mut u64| {
            all_end || has_reached(source, *at) && !advance.successors.contains(source)
        };
        let ended: Vec<(String, u64)> = next.extract_if(.., ends).collect();
        let hands_over = all_end || !ended.is_empty();
        self.change_queue(&client_id, epoch, |session, _| {
            session.lose(advance.lost, DropReason::TooFarBehind, writes, effects);
            let replay = &mut session.record.replays[0];
            (replay.next, replay.at_ms) = (next, advance.at_ms);
            if hands_over {
                session.hand_replay_over(&ended, revision, writes);
            }
            (session.record.replays).retain(|replay| !replay.next.is_empty());
            session.save(writes);
        });
        if hands_over {
            self.revise(&client_id);
            let ended = Vec::new();
            effects.push(Effect::SessionChanged { client_id, ended });
        }
        Reply::Done
    }
}

impl StoredSession {
    /// Whether a replay may need all events of a new shard that its reader has not met yet. `at`
    /// is the place of the shard in the map.
    #[must_use]
    pub fn awaits_shard(&self, source: &str, at: u32) -> bool {
        let awaits = |subscription: &&log::Subscription| match subscription.since.get(source) {
            Some(since) => *since == REPLAYED,
            None => at >= subscription.shards,
        };
        self.record.replays.iter().any(|replay| {
            !replay.next.contains_key(source)
                && self
                    .subscriptions()
                    .filter(awaits)
                    .any(|it| replay.filters.contains(&it.filter))
        })
    }

    /// Lets the subscriptions of the first replay match the events of some shards, each from an
    /// offset on. The new revision makes the handover look at these events again.
    fn hand_replay_over(&mut self, from: &[(String, u64)], revision: u64, writes: &mut dyn Writes) {
        self.record.replayed_revision = Some(revision);
        let replay = self.record.replays[0].clone();
        for filter in &replay.filters {
            self.change_subscription(filter, writes, |subscription| {
                subscription.revision = revision;
                // The replay may have shards that are younger than the subscription.
                let open = replay.next.keys().map(|source| (source.clone(), REPLAYED));
                for (source, first) in open.chain(from.iter().cloned()) {
                    let since = subscription.since.entry(source).or_insert(first);
                    *since = first.min(*since);
                }
                if replay.next.is_empty() {
                    subscription
                        .since
                        .values_mut()
                        .for_each(|since| *since = REMOVED.min(*since));
                }
            });
        }
    }

    /// Ends the replays of subscriptions that have ended. Returns whether the record may have
    /// changed.
    pub(super) fn end_replays(&mut self, gone: &[String]) -> bool {
        let had_any = !self.record.replays.is_empty();
        self.record.replays.retain_mut(|replay| {
            replay.filters.retain(|filter| !gone.contains(filter));
            !replay.filters.is_empty()
        });
        had_any
    }
}
