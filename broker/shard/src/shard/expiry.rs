//! Ends sessions, will delays and retained messages when their time has come.
//!
//! `Tick ─► **expiry** ─► sessions, retained messages`. After an outage, those of a whole fleet are
//! due at once. The shard serves no client during a `Tick`, so each one takes only a part.

use super::ShardState;
use crate::effect::Effect;
use crate::store::Writes;

/// Sessions that one `Tick` visits, and retained messages that it deletes.
const TICK_EXPIRED_MAX: usize = 250;
/// The same for a command that may add timers. It ends more than it adds, so clients cannot add
/// them faster than they end.
const COMMAND_EXPIRED_MAX: usize = 3;

impl ShardState {
    pub(super) fn expire_at_tick(&mut self, writes: &mut dyn Writes, effects: &mut Vec<Effect>) {
        let due = match self.settings.limits_expiries {
            true => (self.now_ms, TICK_EXPIRED_MAX),
            false => (self.now_ms, usize::MAX),
        };
        self.sessions.expire(due, writes, effects);
        self.retained.expire(due, writes);
    }

    /// Ends what is due of one session, however many others wait for their `Tick`.
    pub(super) fn expire_client(
        &mut self,
        client_id: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let (sessions, now_ms) = (&mut self.sessions, self.now_ms);
        match self.settings.limits_expiries {
            true => sessions.expire_client((now_ms, client_id), writes, effects),
            false => sessions.expire((now_ms, usize::MAX), writes, effects),
        }
    }

    /// Makes room for the timers of a connection that has ended.
    pub(super) fn expire_some_sessions(
        &mut self,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if self.settings.limits_expiries {
            let due = (self.now_ms, COMMAND_EXPIRED_MAX);
            self.sessions.expire(due, writes, effects);
        }
    }

    /// Makes room for the timer of a retained message.
    pub(super) fn expire_some_retained(&mut self, writes: &mut dyn Writes) {
        if self.settings.limits_expiries {
            let due = (self.now_ms, COMMAND_EXPIRED_MAX);
            self.retained.expire(due, writes);
        }
    }
}
