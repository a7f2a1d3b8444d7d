//! Properties that every replica must have, for generated histories: the same entries give the same
//! state, a restart changes nothing, and no entry causes a panic.

mod commands;

use commands::{FENCE, entries, fence_changes, fences_command};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{
    Effect, FenceCatalog, MemoryStore, PreparedFences, Reply, ShardState, take_only_fences,
};
use proptest::prelude::*;

/// A replica: its state, and the store with its durable data.
struct Replica {
    state: ShardState,
    store: MemoryStore,
}

impl Replica {
    fn new() -> Self {
        Self::restored(MemoryStore::default())
    }
    fn restored(store: MemoryStore) -> Self {
        Replica {
            state: ShardState::restore("hel", FenceCatalog::default(), &store),
            store,
        }
    }
    fn apply(&mut self, entry: &log::Entry) -> (Vec<Reply>, Vec<Effect>) {
        let mut effects = Vec::new();
        let applied = self
            .state
            .apply(entry.clone(), &mut self.store, &mut effects);
        self.state.check();
        (applied.replies, effects)
    }
    /// Applies an entry as a node does, which locks the state only for `apply_prepared`.
    fn apply_in_steps(&mut self, entry: &log::Entry) -> (Vec<Reply>, Vec<Effect>) {
        let result = self.apply_without_saving(entry);
        self.state.save_rows(usize::MAX, &mut self.store);
        result
    }
    fn apply_without_saving(&mut self, entry: &log::Entry) -> (Vec<Reply>, Vec<Effect>) {
        let (mut entry, mut effects) = (entry.clone(), Vec::new());
        let put = take_only_fences(&mut entry);
        let mut fences = put.map(|put| PreparedFences::new(self.state.fences().clone(), put));
        let applied =
            self.state
                .apply_prepared(entry, fences.as_mut(), &mut self.store, &mut effects);
        if let Some(fences) = &fences {
            fences.write(&mut self.store);
        }
        self.state.check();
        (applied.replies, effects)
    }
}

/// A newer version may have accepted a fence that this version cannot read.
#[test]
fn a_fence_that_cannot_be_read_is_none_although_there_was_one_before() {
    let put = |revision, feature_json: &str| log::Entry {
        commands: vec![log::Command {
            connection: None,
            body: Some(Body::PutFences(log::PutFences {
                revision,
                upserts: vec![log::FenceRecord {
                    id: "f".into(),
                    feature_json: feature_json.into(),
                    rev: revision,
                    extended: true,
                }],
                removes: vec![],
                replace_all: false,
                seed: false,
            })),
        }],
        ..Default::default()
    };
    let mut steady = Replica::new();
    steady.apply(&put(1, FENCE));
    assert_eq!(steady.state.fences().len(), 1);
    steady.apply(&put(2, "no fence"));
    let restarted = Replica::restored(steady.store.clone());
    assert_eq!(steady.state.fences().len(), restarted.state.fences().len());
    assert!(steady.state.fences().is_empty());
}

#[test]
fn a_change_of_the_fences_has_the_same_effect_if_it_is_prepared_before() {
    let entry = |first, put| log::Entry {
        commands: vec![log::Command {
            connection: None,
            body: Some(Body::PutFences(put)),
        }],
        node: 7,
        boot: 1,
        first,
        ..Default::default()
    };
    let added = log::PutFences {
        revision: 1,
        upserts: vec![log::FenceRecord {
            id: "f".into(),
            feature_json: FENCE.into(),
            rev: 1,
            extended: true,
        }],
        seed: true,
        ..Default::default()
    };
    let none = log::PutFences {
        revision: 3,
        replace_all: true,
        seed: true,
        ..Default::default()
    };
    let missing = log::PutFences {
        revision: 3,
        ..Default::default()
    };
    let (mut one, mut two) = (Replica::new(), Replica::new());
    let mut counts = Vec::new();
    // The second entry was sent twice, and the third one misses a revision.
    for entry in [
        entry(1, added.clone()),
        entry(1, added),
        entry(2, missing),
        entry(3, none),
    ] {
        assert_eq!(one.apply(&entry), two.apply_in_steps(&entry));
        assert_eq!(one.store, two.store);
        counts.push(two.state.fences().len());
    }
    assert_eq!(counts, [1, 1, 1, 0]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn replicas_that_apply_the_same_entries_agree(entries in entries()) {
        let (mut one, mut two) = (Replica::new(), Replica::new());
        for entry in &entries {
            prop_assert_eq!(one.apply(entry), two.apply_in_steps(entry));
            prop_assert_eq!(&one.store, &two.store);
        }
    }

    #[test]
    fn replicas_agree_whenever_they_save_their_rows(entries in entries(), counts in prop::collection::vec(0..12_usize, 1..20)) {
        let (mut eager, mut late) = (Replica::new(), Replica::new());
        for (entry, count) in entries.iter().zip(counts.iter().cycle()) {
            prop_assert_eq!(eager.apply(entry), late.apply_without_saving(entry));
            for (key, row) in eager.store.state.iter().filter(|(key, _)| ShardState::may_be_unsaved(key)) {
                prop_assert_eq!(late.state.unsaved_row(key), Some(row.clone()));
            }
            let (before, count) = (late.state.unsaved_rows(), count.saturating_sub(8));
            late.state.save_rows(count, &mut late.store);
            prop_assert_eq!(late.state.unsaved_rows(), before.saturating_sub(count));
            prop_assert!(late.state.unsaved_rows() > 0 || eager.store == late.store);
        }
        late.state.save_rows(usize::MAX, &mut late.store);
        prop_assert_eq!(&eager.store, &late.store);
    }

    #[test]
    fn a_restart_at_any_entry_changes_nothing_that_follows(entries in entries(), at in any::<prop::sample::Index>()) {
        let at = at.index(entries.len());
        let mut steady = Replica::new();
        for entry in &entries[..at] {
            steady.apply(entry);
        }
        let mut restarted = Replica::restored(steady.store.clone());
        for entry in &entries[at..] {
            prop_assert_eq!(steady.apply(entry), restarted.apply(entry));
            prop_assert_eq!(&steady.store, &restarted.store);
            prop_assert_eq!(steady.state.next_due_ms(i64::MAX), restarted.state.next_due_ms(i64::MAX));
        }
    }

    #[test]
    fn attached_changes_give_the_same_fences_as_others_also_after_each_restart(changes in fence_changes()) {
        let (mut plain, mut steady, mut restarted) = (Replica::new(), Replica::new(), Replica::new());
        let entry = |body| log::Entry {
            commands: vec![log::Command { body: Some(body), connection: None }],
            ..Default::default()
        };
        let records = |of: &Replica| of.state.fences().records().cloned().collect::<Vec<_>>();
        for (put, is_attached) in changes {
            plain.apply(&entry(Body::PutFences(put.clone())));
            let entry = entry(fences_command(put, is_attached));
            steady.apply_in_steps(&entry);
            restarted.apply(&entry);
            restarted = Replica::restored(restarted.store);
            prop_assert_eq!(&steady.store, &restarted.store);
            prop_assert_eq!(records(&steady), records(&plain));
            prop_assert_eq!(records(&restarted), records(&plain));
        }
        let none = log::PutFences { revision: 100, replace_all: true, ..Default::default() };
        steady.apply(&entry(Body::PutFences(none)));
        let left = steady.store.state.keys().filter(|key| key.starts_with(b"j/") || key.starts_with(b"k/"));
        prop_assert_eq!(left.count(), 0);
        prop_assert!(Replica::restored(steady.store).state.fences().is_empty());
    }

    #[test]
    fn events_have_dense_offsets_and_carry_their_own_name(entries in entries()) {
        let mut replica = Replica::new();
        let mut next = 0;
        for entry in &entries {
            for effect in replica.apply(entry).1 {
                let Effect::Event { offset, event, .. } = effect else { continue };
                prop_assert_eq!(offset.0, next);
                next += 1;
                if let Some(log::event::Body::Alert(alert)) = &event.body {
                    prop_assert_eq!(&alert.event_id, &format!("hel-{}", offset.0));
                }
            }
        }
        prop_assert_eq!(replica.state.next_offset().0, next);
    }

    #[test]
    fn a_queue_never_holds_two_messages_of_one_identifier_nor_more_than_it_may(entries in entries()) {
        let mut replica = Replica::new();
        for entry in &entries {
            replica.apply(entry);
            for session in replica.state.sessions() {
                let ids: std::collections::BTreeSet<_> = session.queue.keys().map(|seq| meridian_shard::packet_id_of(*seq)).collect();
                prop_assert_eq!(ids.len(), session.queue.len());
                prop_assert!(session.queue.len() <= 1000);
            }
        }
    }
}

#[test]
fn the_cursor_of_a_sink_never_moves_back_and_outlives_a_restart() {
    let mut replica = Replica::new();
    let moved = |replica: &mut Replica, at_ms: i64, next: &[(&str, u64)]| {
        let next = next.iter().map(|(sink, next)| ((*sink).to_owned(), *next));
        let body = Body::MoveSinkCursors(log::MoveSinkCursors {
            next: next.collect(),
        });
        let command = log::Command {
            connection: None,
            body: Some(body),
        };
        let (_, effects) = replica.apply(&log::Entry {
            proposed_at_ms: at_ms,
            commands: vec![command],
            ..Default::default()
        });
        assert_eq!(effects, [], "cursors of sinks have no effects");
    };
    moved(&mut replica, 1, &[("far", 7), ("hook", 1)]);
    moved(&mut replica, 2, &[("far", 5)]);
    let restarted = Replica::restored(replica.store.clone());
    for state in [&replica.state, &restarted.state] {
        let cursors = ["far", "hook", "other"].map(|sink| state.sink_cursor(sink));
        assert_eq!(cursors, [Some(7), Some(1), None]);
    }
}
