//! Applies the commands that put messages into the queues of sessions.

use super::ShardState;
use crate::effect::{Effect, Reply};
use crate::log;
use crate::session::{ItemRevisions, QueueLimits};
use crate::store::Writes;

/// The longest pause of the handovers for a replay, and the shortest time between the beginnings of
/// two pauses. The other sessions of the shard get nothing meanwhile.
const PAUSE_MS: i64 = 500;
const PAUSE_INTERVAL_MS: i64 = 3000;

impl ShardState {
    /// Number of sessions with this home shard.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.sessions.session_count()
    }

    pub(super) fn subscribe(
        &mut self,
        subscribe: &log::Subscribe,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let limits = self.queue_limits();
        self.sessions.subscribe(subscribe, limits, writes, effects)
    }

    pub(super) fn reassign(
        &mut self,
        reassign: log::Reassign,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let limits = self.queue_limits();
        self.sessions.reassign(reassign, limits, writes, effects)
    }

    pub(super) fn expire_refs(
        &mut self,
        expire: log::ExpireRefs,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if expire.erasures < self.erasures {
            return Reply::Stale;
        }
        self.sessions.expire_refs(expire, writes, effects)
    }

    pub(super) fn advance_replay(
        &mut self,
        mut advance: log::AdvanceReplay,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if advance.erasures < self.erasures {
            return Reply::Stale;
        }
        let limits = self.queue_limits();
        let handed = |source: &str| {
            let is_partly = self.handed_clients.contains_key(source);
            let whole = self.handed.get(source).copied().unwrap_or(0);
            whole.saturating_add(is_partly.into())
        };
        // The handover of a new shard has passed its events without the replayed subscriptions.
        advance.is_at_present &= self.handed.keys().all(|it| advance.known.contains(it));
        let is_at_present = advance.is_at_present;
        let is_passed = advance.next.iter().any(|(of, next)| *next < handed(of));
        let reply = (self.sessions).advance_replay(advance, handed, limits, writes, effects);
        if is_at_present && reply == Reply::Done {
            self.pause_handovers(is_passed);
        }
        reply
    }

    /// Begins or ends a pause. A leader hands its events over before other nodes can read them, so
    /// under steady load a replay there would never reach the handover.
    fn pause_handovers(&mut self, begins: bool) {
        let (pause, from_ms) = (&mut self.pause, self.now_ms);
        if begins && pause.is_none_or(|last| from_ms - last.from_ms >= PAUSE_INTERVAL_MS) {
            let until_ms = from_ms.saturating_add(PAUSE_MS);
            *pause = Some(log::HandoverPause { from_ms, until_ms });
        } else if !begins && let Some(pause) = pause {
            pause.until_ms = pause.from_ms;
        }
    }

    pub(super) fn enqueue(
        &mut self,
        enqueue: log::Enqueue,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let source = &enqueue.source;
        let handed = (self.handed(source).0, self.handed_client(source));
        if (enqueue.upto, enqueue.upto_client.as_str()) <= handed {
            return Reply::Duplicate;
        }
        // The proposer may have used an older state than this one, or events that were erased
        // since. It then has to look again.
        let missed = self.sessions.newer_sees(&enqueue) || enqueue.erasures < self.erasures;
        let is_paused = self.pause.is_some_and(|it| self.now_ms < it.until_ms);
        if (enqueue.from, enqueue.from_client.as_str()) != handed || missed || is_paused {
            return Reply::Stale;
        }
        if enqueue.upto_client.is_empty() {
            self.handed_clients.remove(source);
        } else {
            self.handed_clients
                .insert(source.clone(), enqueue.upto_client);
        }
        self.handed.insert(enqueue.source, enqueue.upto);
        let limits = QueueLimits {
            offline_max: enqueue.offline_max,
            ..self.queue_limits()
        };
        let revisions = ItemRevisions {
            matched: enqueue.revision,
            chosen: None,
        };
        for item in enqueue.items {
            self.sessions
                .enqueue(item, revisions, limits, writes, effects);
        }
        Reply::Done
    }

    fn queue_limits(&self) -> QueueLimits {
        QueueLimits {
            messages_max: self.settings.queue_messages_max,
            bytes_max: self.settings.queue_bytes_max,
            offline_max: None,
            now_ms: self.now_ms,
        }
    }
}
