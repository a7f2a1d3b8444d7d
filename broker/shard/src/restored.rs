//! Makes the shards of a restored backup fit together.
//!
//! A node's copies of two shards may be a moment apart. The sessions of one shard can then have
//! messages of events that the copy of the other shard lacks. New events would get the offsets of
//! those, and the sessions would never get them. So the other shard continues behind them. The same
//! goes for a new subscription, which begins at an offset that the copy may not have reached.

use std::collections::BTreeMap;

use prost::Message;

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// For each shard, the first offset of its events of which the sessions in `store` have nothing and
/// which no subscription excludes.
#[must_use]
pub fn taken_events(store: &dyn Reads) -> BTreeMap<String, u64> {
    let meta: log::ShardMeta = read(store);
    let mut taken = meta.handed;
    // The event at this offset is partly handed over.
    for source in meta.handed_clients.into_keys() {
        *taken.entry(source).or_default() += 1;
    }
    let mut begins = |since: &BTreeMap<String, u64>| {
        // The largest number stands for an offset that was not known yet.
        let known = since.iter().filter(|of| *of.1 != u64::MAX);
        for (source, first) in known {
            let end = taken.entry(source.clone()).or_default();
            *end = (*first).max(*end);
        }
    };
    store.scan(keys::SESSION, &mut |_, value| {
        if let Ok(session) = log::Session::decode(value) {
            (session.subscriptions.iter()).for_each(|one| begins(&one.since));
            session.replays.iter().for_each(|one| begins(&one.next));
        }
    });
    store.scan(keys::SUBSCRIPTION, &mut |_, value| {
        if let Ok(subscription) = log::Subscription::decode(value) {
            begins(&subscription.since);
        }
    });
    taken
}

/// Appends empty events, which all readers skip, until the event log in `store` ends at `end`.
pub fn extend_events(store: &dyn Reads, end: u64, writes: &mut dyn Writes) {
    let mut meta: log::ShardMeta = read(store);
    if meta.next_offset >= end {
        return;
    }
    let event = log::Event {
        at_ms: meta.now_ms,
        body: None,
    };
    let event = event.encode_to_vec();
    for offset in meta.next_offset..end {
        writes.append_event(offset, &event);
    }
    meta.next_offset = end;
    writes.put(keys::META, &meta.encode_to_vec());
}

/// The revision of the fences in the `store` of the meta group.
#[must_use]
pub fn fences_revision(store: &dyn Reads) -> u64 {
    read::<log::MetaRecord>(store).fences_revision
}

fn read<M: Message + Default>(store: &dyn Reads) -> M {
    let mut meta = M::default();
    store.scan(keys::META, &mut |_, value| {
        if let Ok(found) = M::decode(value) {
            meta = found;
        }
    });
    meta
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FenceCatalog, MemoryStore, ShardState};

    #[test]
    fn a_shard_continues_behind_the_events_that_others_have_taken() {
        let (mut home, mut source) = (MemoryStore::default(), MemoryStore::default());
        let record = log::ShardMeta {
            handed: [("hel".to_owned(), 7), ("tku".to_owned(), 3)].into(),
            handed_clients: [("hel".to_owned(), "truck".to_owned())].into(),
            ..Default::default()
        };
        home.put(keys::META, &record.encode_to_vec());
        let taken = taken_events(&home);
        assert_eq!((taken["hel"], taken["tku"]), (8, 3));
        for end in [8, 5] {
            extend_events(&source.clone(), end, &mut source);
            let state = ShardState::restore("hel", FenceCatalog::default(), &source);
            assert_eq!((state.first_offset().0, state.next_offset().0), (0, 8));
            assert_eq!(source.events.len(), 8);
        }
    }

    #[test]
    fn a_shard_continues_behind_the_beginning_of_all_subscriptions() {
        let mut home = MemoryStore::default();
        let record = log::ShardMeta {
            handed: [("hel".to_owned(), 7), ("tku".to_owned(), 9)].into(),
            ..Default::default()
        };
        home.put(keys::META, &record.encode_to_vec());
        let subscription = |filter: &str, source: &str, first| log::Subscription {
            filter: filter.to_owned(),
            since: [(source.to_owned(), first)].into(),
            ..Default::default()
        };
        let session = log::Session {
            client_id: "office".to_owned(),
            subscriptions: vec![subscription("a", "hel", 8), subscription("b", "tku", 2)],
            ..Default::default()
        };
        home.put(
            &keys::named(keys::SESSION, "office"),
            &session.encode_to_vec(),
        );
        let own_record = subscription("c", "oulu", 5);
        home.put(
            &keys::of_two(keys::SUBSCRIPTION, "office", "c"),
            &own_record.encode_to_vec(),
        );
        let taken = taken_events(&home);
        assert_eq!((taken["hel"], taken["tku"], taken["oulu"]), (8, 9, 5));
    }
}
