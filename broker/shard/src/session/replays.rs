//! Subscriptions of persistent sessions that begin in the past.
//!
//! `connection ─► **replays** ─► queue`. The connection reads the past. The handover takes over at
//! the offset that the replay has reached, so no event is missing or comes twice.

use super::{ItemRevisions, QueueLimits, StoredSession, StoredSessions};
use crate::effect::{DropReason, Effect, Reply};
use crate::epoch::ConnectionEpoch;
use crate::log;
use crate::store::Writes;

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
        let ends = |source: &String, at: &mut u64| advance.is_at_present && *at >= handed(source);
        let ended: Vec<(String, u64)> = next.extract_if(.., ends).collect();
        self.change_queue(&client_id, epoch, |session, _| {
            session.lose(advance.lost, DropReason::TooFarBehind, writes, effects);
            let replay = &mut session.record.replays[0];
            (replay.next, replay.at_ms) = (next, advance.at_ms);
            if !ended.is_empty() {
                session.hand_replay_over(&ended, revision, writes);
            }
            (session.record.replays).retain(|replay| !replay.next.is_empty());
            session.save(writes);
        });
        if !ended.is_empty() {
            self.revise(&client_id);
            let ended = Vec::new();
            effects.push(Effect::SessionChanged { client_id, ended });
        }
        Reply::Done
    }
}

impl StoredSession {
    /// Lets the subscriptions of the first replay match the events of some shards, each from an
    /// offset on. The new revision makes the handover look at these events again.
    fn hand_replay_over(&mut self, from: &[(String, u64)], revision: u64, writes: &mut dyn Writes) {
        self.record.replayed_revision = Some(revision);
        for filter in self.record.replays[0].filters.clone() {
            self.change_subscription(&filter, writes, |subscription| {
                subscription.revision = revision;
                for (source, first) in from {
                    if let Some(since) = subscription.since.get_mut(source) {
                        *since = (*first).min(*since);
                    }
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
