//! The excerpt in an outline: the sessions that a node without a replica needs, and the headings
//! of all others.
//!
//! `pages of another node ─► **excerpt** ─► connections, handover`. Its readers see a replica that
//! lags, and lacks the sessions that do not concern them.

use meridian_proto::cluster::v1::{ExcerptRow, SessionHeading};

use super::ShardState;
use crate::effect::Effect;
use crate::log;
use crate::session::{AbsentSessions, StoredSession, StoredSessions};

impl ShardState {
    /// The heading of a client's session, also of one that an excerpt lacks.
    #[must_use]
    pub fn session_heading(&self, client_id: &str) -> Option<SessionHeading> {
        let whole = self.sessions.get(client_id).map(StoredSession::heading);
        whole.or_else(|| self.sessions.absent.get(client_id).cloned())
    }

    /// Whether the client has a session in this shard, also one that an excerpt lacks.
    #[must_use]
    pub fn has_session(&self, client_id: &str) -> bool {
        self.sessions.get(client_id).is_some() || self.sessions.absent.get(client_id).is_some()
    }

    /// The sessions that [`ShardState::sessions`] lacks. A replica has none.
    #[must_use]
    pub fn absent_sessions(&self) -> &AbsentSessions {
        &self.sessions.absent
    }

    /// The outline of this replica, with all its sessions in the excerpt.
    #[must_use]
    pub fn to_outline(&self) -> ShardState {
        let mut outline = ShardState::of_outline(&self.shard, &self.outline());
        let rows =
            (self.sessions.common_rows()).chain(self.sessions.iter().flat_map(StoredSession::rows));
        outline.show_excerpt(rows.collect(), self.session_cursors(), true);
        outline
    }

    /// Replaces this outline with a `newer` one, and keeps the excerpt.
    pub fn replace_outline(&mut self, newer: ShardState) {
        let former = std::mem::replace(self, newer);
        (self.sessions, self.next_epoch) = (former.sessions, former.next_epoch);
        (self.handed, self.handed_clients) = (former.handed, former.handed_clients);
    }

    /// Changes the excerpt of this outline. `is_whole`: the rows are the first of their stream.
    pub fn show_excerpt(
        &mut self,
        rows: Vec<ExcerptRow>,
        cursors: log::ShardMeta,
        is_whole: bool,
    ) -> Vec<Effect> {
        let (revision, mut effects) = (cursors.subscriptions_revision, Vec::new());
        match is_whole {
            true => self.sessions = StoredSessions::of_rows(rows, revision),
            false => effects = self.sessions.follow_rows(rows, revision),
        }
        self.next_epoch = cursors.next_epoch;
        (self.handed, self.handed_clients) = (cursors.handed, cursors.handed_clients);
        effects.push(Effect::SessionsShown {
            are_replaced: is_whole,
        });
        effects
    }

    /// The values that must be of the same moment as the sessions.
    pub(super) fn session_cursors(&self) -> log::ShardMeta {
        log::ShardMeta {
            next_epoch: self.next_epoch,
            handed: self.handed.clone(),
            handed_clients: self.handed_clients.clone(),
            subscriptions_revision: self.sessions.revision(),
            ..Default::default()
        }
    }
}
