//! The sessions that need event logs, in the orders in which their upkeep asks for them.
//!
//! `queues ─► **log readers** ─► retention, lag alarm`. One message to a whole fleet gives each
//! offline session a reference. The leader of each shard asks about the references every second,
//! so its questions must not visit all sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::{StoredSession, StoredSessions};
use crate::message::MessageTotals;
use crate::offset::Offset;

/// Client ids, each behind the number by which it is sorted.
type RankedClients = BTreeSet<(u64, Arc<str>)>;

/// An index of the sessions with references or replays. It is not stored.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ReaderIndex {
    all: BTreeMap<Arc<str>, ReaderRanks>,
    by_source: BTreeMap<Arc<str>, SourceReaders>,
    replaying: BTreeSet<Arc<str>>,
    /// The references of the offline sessions.
    offline_refs: MessageTotals,
}

/// The values with which one session is in the index.
#[derive(Debug, PartialEq)]
struct ReaderRanks {
    /// The lowest offset of each shard that the references name.
    oldest: Box<[(Arc<str>, u64)]>,
    refs: MessageTotals,
    /// The length of the queue, while the client is offline.
    offline_length: Option<u64>,
}

/// The sessions with references to one shard.
#[derive(Debug, Default, PartialEq)]
struct SourceReaders {
    by_oldest: RankedClients,
    by_ref_bytes: RankedClients,
    by_offline_length: RankedClients,
}

impl ReaderIndex {
    pub(super) fn of<'a>(sessions: impl Iterator<Item = &'a StoredSession>) -> Self {
        let mut index = ReaderIndex::default();
        sessions.for_each(|session| index.update(session));
        index
    }

    /// Call it after each change of the queue, the replays or the connection of `session`.
    pub(super) fn update(&mut self, session: &StoredSession) {
        let client_id = session.record.client_id.as_str();
        let known = self.remove(client_id);
        if session.refs.is_empty() && session.record.replays.is_empty() {
            return;
        }
        let id = known.unwrap_or_else(|| client_id.into());
        let shared_name = |source: &str| match self.by_source.get_key_value(source) {
            Some((name, _)) => Arc::clone(name),
            None => source.into(),
        };
        let oldest = session.refs.oldest_offsets();
        let ranks = ReaderRanks {
            oldest: (oldest.map(|(source, at)| (shared_name(source), at.0))).collect(),
            refs: session.refs.totals(),
            offline_length: (!session.record.connected).then(|| session.queue_len()),
        };
        for (source, oldest) in &ranks.oldest {
            let readers = self.by_source.entry(Arc::clone(source)).or_default();
            for (clients, rank) in readers.places(*oldest, &ranks) {
                clients.insert((rank, Arc::clone(&id)));
            }
        }
        if !session.record.replays.is_empty() {
            self.replaying.insert(Arc::clone(&id));
        }
        self.offline_refs = self.offline_refs + ranks.offline_refs();
        self.all.insert(id, ranks);
    }

    /// Returns the id, if the index had the session.
    pub(super) fn remove(&mut self, client_id: &str) -> Option<Arc<str>> {
        let (id, ranks) = self.all.remove_entry(client_id)?;
        for (source, oldest) in &ranks.oldest {
            let readers = self.by_source.get_mut(source).expect("it has this reader");
            for (clients, rank) in readers.places(*oldest, &ranks) {
                clients.remove(&(rank, Arc::clone(&id)));
            }
            if readers.by_oldest.is_empty() {
                self.by_source.remove(source);
            }
        }
        self.replaying.remove(client_id);
        (self.offline_refs).change(ranks.offline_refs(), MessageTotals::default());
        Some(id)
    }
}

impl ReaderRanks {
    fn offline_refs(&self) -> MessageTotals {
        (self.offline_length).map_or_else(MessageTotals::default, |_| self.refs)
    }
}

impl SourceReaders {
    /// The sets that have a session, each with its rank there.
    fn places(
        &mut self,
        oldest: u64,
        ranks: &ReaderRanks,
    ) -> impl Iterator<Item = (&mut RankedClients, u64)> {
        let by_length = Some(&mut self.by_offline_length).zip(ranks.offline_length);
        let by_bytes = (&mut self.by_ref_bytes, ranks.refs.bytes);
        [(&mut self.by_oldest, oldest), by_bytes]
            .into_iter()
            .chain(by_length)
    }
}

/// The sessions of a shard that need event logs: for references, or for a replay.
#[derive(Clone, Copy)]
pub struct LogReaders<'a>(pub(crate) &'a StoredSessions);

impl<'a> LogReaders<'a> {
    /// Whether no session needs an event log.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0.readers.all.is_empty()
    }

    /// Those whose client ids come after `client_id`, in order. They can be a whole fleet.
    pub fn after(self, client_id: &str) -> impl Iterator<Item = &'a StoredSession> + use<'a> {
        let later = (Bound::Excluded(client_id), Bound::Unbounded);
        let later = self.0.readers.all.range::<str, _>(later);
        later.map(move |(id, _)| self.session(id))
    }

    /// Those with a replay.
    pub fn replaying(self) -> impl Iterator<Item = &'a StoredSession> {
        (self.0.readers.replaying.iter()).map(move |id| self.session(id))
    }

    /// Those with references to the shard `source`, each with its oldest one and in that order.
    /// They begin behind `after`: such an offset and a client id.
    pub fn referring_to(
        self,
        source: &str,
        after: Option<(Offset, &str)>,
    ) -> impl Iterator<Item = (Offset, &'a StoredSession)> + use<'a> {
        let after = after.map(|(offset, id)| (offset.0, Arc::from(id)));
        let later = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let of_source = self.0.readers.by_source.get(source);
        let later = of_source.map(|readers| readers.by_oldest.range(later));
        (later.into_iter().flatten()).map(move |(oldest, id)| (Offset(*oldest), self.session(id)))
    }

    /// The first event of `source` that a reference names.
    #[must_use]
    pub fn oldest_referred(self, source: &str) -> Option<Offset> {
        let (oldest, _) = self.0.readers.by_source.get(source)?.by_oldest.first()?;
        Some(Offset(*oldest))
    }

    /// The first event of `source` that a reference or a replay needs.
    #[must_use]
    pub fn oldest_offset(self, source: &str) -> Option<Offset> {
        let of_replays = self.replaying().filter_map(|it| it.oldest_offset(source));
        of_replays.chain(self.oldest_referred(source)).min()
    }

    /// The readers of `source` that are nearest to a limit, each once: those with a replay, and
    /// `count` each with the oldest references, their most bytes, and the longest offline queues.
    #[must_use]
    pub fn furthest_behind(self, source: &str, count: usize) -> Vec<&'a StoredSession> {
        let index = &self.0.readers;
        let mut ids = BTreeSet::from_iter(&index.replaying);
        if let Some(readers) = index.by_source.get(source) {
            let largest = [&readers.by_ref_bytes, &readers.by_offline_length];
            let largest = largest.map(|clients| clients.iter().rev().take(count));
            let oldest = readers.by_oldest.iter().take(count);
            ids.extend((oldest.chain(largest.into_iter().flatten())).map(|(_, id)| id));
        }
        let sessions = ids.into_iter().map(|id| self.session(id));
        (sessions.filter(|it| it.oldest_offset(source).is_some())).collect()
    }

    /// The number and the size of the references of all offline sessions.
    #[must_use]
    pub fn offline_refs(self) -> MessageTotals {
        self.0.readers.offline_refs
    }

    /// The number of references of each offline session. Reads only the index.
    pub fn offline_ref_counts(self) -> impl Iterator<Item = u64> {
        let all = self.0.readers.all.values();
        all.filter_map(|ranks| ranks.offline_length.map(|_| ranks.refs.messages))
    }

    fn session(self, client_id: &str) -> &'a StoredSession {
        &self.0.by_client[client_id]
    }
}
