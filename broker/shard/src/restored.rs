//! Makes the shards of a restored backup fit together, and a recovered shard fit the others.
//!
//! A node's copies of two shards may be a moment apart. The sessions of one shard can then have
//! messages of events that the copy of the other shard lacks. New events would get the offsets of
//! those, and the sessions would never get them. So the other shard continues behind them. The same
//! goes for a new subscription, which begins at an offset that the copy may not have reached.

use std::collections::BTreeMap;

use meridian_proto::NodeId;
use prost::Message;

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// A wider gap in the event log is not filled with empty events: the log begins anew behind it.
const FILLED_EVENTS_MAX: u64 = 2_000_000;
/// Each recovery of a shard skips so many numbers of connections, and revisions of subscriptions.
const SKIPPED_NUMBERS: u64 = 1_000_000_000_000;
/// Far more than the epochs that a shard takes over from other shards.
const EPOCHS_PER_GENERATION: u64 = 1 << 48;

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
    if meta.next_offset < end {
        fill_events(&mut meta, end, writes);
        writes.put(keys::META, &meta.encode_to_vec());
    }
}

/// Lets a shard that may have lost its last entries go on among running `nodes`. They and the other
/// shards remember its counters, so each counter continues behind the values that were lost.
pub fn continue_after_loss(
    store: &dyn Reads,
    (generation, events_end): (u64, u64),
    nodes: &[NodeId],
    has_sessions: bool,
    writes: &mut dyn Writes,
) {
    let mut meta: log::ShardMeta = read(store);
    if events_end > meta.next_offset + FILLED_EVENTS_MAX {
        writes.purge_events_below(events_end);
        (meta.first_offset, meta.next_offset) = (events_end, events_end);
    }
    fill_events(&mut meta, events_end, writes);
    // The state may be from before an earlier recovery.
    let first_number = generation * SKIPPED_NUMBERS;
    // Epochs may be far ahead already, because a shard continues above those of other shards.
    meta.next_epoch = (meta.next_epoch + first_number).max(generation * EPOCHS_PER_GENERATION);
    // With a revision, the shard of a region would count as a home of sessions.
    if has_sessions {
        meta.subscriptions_revision = meta.subscriptions_revision.max(first_number);
    }
    for node in nodes {
        meta.origins.entry(node.0).or_default().may_skip = true;
    }
    writes.put(keys::META, &meta.encode_to_vec());
}

fn fill_events(meta: &mut log::ShardMeta, end: u64, writes: &mut dyn Writes) {
    let event = log::Event {
        at_ms: meta.now_ms,
        body: None,
    };
    let event = event.encode_to_vec();
    for offset in meta.next_offset..end {
        writes.append_event(offset, &event);
    }
    meta.next_offset = end.max(meta.next_offset);
}

/// The counters, the settings and the seals of the shard in `store`.
#[must_use]
pub fn stored_outline(store: &dyn Reads) -> log::ShardMeta {
    read(store)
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
    fn a_recovered_shard_skips_epochs_however_high_they_are() {
        for next_epoch in [0, 1 << 40, 1 << 50] {
            let mut store = MemoryStore::default();
            let record = log::ShardMeta {
                next_epoch,
                ..Default::default()
            };
            store.put(keys::META, &record.encode_to_vec());
            continue_after_loss(&store.clone(), (1, 0), &[], true, &mut store);
            assert!(stored_outline(&store).next_epoch >= next_epoch + SKIPPED_NUMBERS);
        }
    }

    #[test]
    fn a_recovered_shard_skips_the_lost_offsets_and_the_lost_commands_of_a_node() {
        for (end, first, stored) in [(9, 0, 9), (3_000_000, 3_000_000, 0)] {
            let mut store = MemoryStore::default();
            continue_after_loss(&store.clone(), (1, end), &[NodeId(7)], true, &mut store);
            let mut state = ShardState::restore("hel", FenceCatalog::default(), &store);
            assert_eq!(
                (state.first_offset().0, state.next_offset().0),
                (first, end)
            );
            assert_eq!(store.events.len(), stored);
            let applied = [40, 40, 50, 41].map(|first| {
                let entry = log::Entry {
                    commands: vec![log::Command::default()],
                    node: 7,
                    boot: 3,
                    first,
                    ..Default::default()
                };
                state
                    .apply(entry, &mut store, &mut Vec::new())
                    .replies
                    .len()
            });
            assert_eq!(applied, [1, 0, 0, 1], "only the first gap is allowed");
        }
    }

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
