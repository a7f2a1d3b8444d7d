//! The timers of offline sessions: delayed wills become due, and sessions end.

use super::StoredSessions;
use crate::effect::Effect;
use crate::store::Writes;

impl StoredSessions {
    /// Time at which [`StoredSessions::expire`] is next needed.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// Does [`StoredSessions::expire_client`] for up to `count_max` sessions, the earliest first.
    pub(crate) fn expire(
        &mut self,
        (now_ms, count_max): (i64, usize),
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for _ in 0..count_max {
            let Some(timer) = self.timers.first().filter(|(due, _)| *due <= now_ms) else {
                return;
            };
            self.end_timer(timer.clone(), now_ms, writes, effects);
        }
    }

    /// Publishes the will of a client if it is due, and then ends its session if it has expired.
    pub(crate) fn expire_client(
        &mut self,
        (now_ms, client_id): (i64, &str),
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let due = self.get(client_id).and_then(|session| session.due_ms());
        if let Some(due) = due.filter(|due| *due <= now_ms) {
            self.end_timer((due, client_id.to_owned()), now_ms, writes, effects);
        }
    }

    fn end_timer(
        &mut self,
        timer: (i64, String),
        now_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        self.timers.remove(&timer);
        let (client_id, has_come) = (timer.1, |at_ms: i64| at_ms <= now_ms);
        let will_due_ms = self.get(&client_id).and_then(|it| it.record.will_due_ms);
        if will_due_ms.is_some_and(has_come) {
            self.fire_will(&client_id, writes, effects);
        }
        let Some(session) = self.by_client.get(&client_id) else {
            return;
        };
        if session.expires_ms().is_some_and(has_come) {
            let was_to_last = session.record.expiry_s > 0;
            self.end(&client_id, was_to_last, writes, effects);
        } else if let Some(due) = session.due_ms() {
            self.timers.insert((due, client_id));
        }
    }
}
