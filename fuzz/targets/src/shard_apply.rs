//! Replicas that apply the same entries agree in replies, effects and stores.
//!
//! One replica only applies, one is beside it, and one is restored from its store again and again.
//! The entries hold all commands that the broker may propose, made with the leader's admission. An
//! entry that comes twice is applied once, and each state agrees with itself
//! ([`ShardState::check`]).
//!
//! Input: random choices, from which `commands` makes the commands.

mod commands;
mod ref_commands;

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Result, Unstructured};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Admission, Applied, Effect, FenceCatalog, MemoryStore, ShardState};

use self::commands::{Leader, command, few};

const START_MS: i64 = 1_700_000_000_000;
const ENTRIES_MAX: usize = 64;

struct Replica {
    state: ShardState,
    store: MemoryStore,
}

impl Replica {
    fn restored(store: MemoryStore) -> Self {
        Replica {
            state: ShardState::restore("hel", FenceCatalog::default(), &store),
            store,
        }
    }

    fn apply(&mut self, entry: &log::Entry) -> (Applied, Vec<Effect>) {
        let mut effects = Vec::new();
        let applied = self
            .state
            .apply(entry.clone(), &mut self.store, &mut effects);
        self.state.check();
        (applied, effects)
    }

    /// Checks that the events of an entry, and those in the store, follow each other.
    fn check_events(&self, next: &mut u64, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Event { offset, .. } = effect {
                assert_eq!(offset.0, *next, "the offsets have a gap");
                *next += 1;
            }
        }
        let (first, end) = (self.state.first_offset().0, self.state.next_offset().0);
        assert_eq!(end, *next);
        let kept = self.store.events.keys().copied();
        assert!(kept.eq(first..end));
    }
}

/// The state of a replica as its accessors show it, for comparing.
fn visible_state(replica: &mut Replica) -> impl PartialEq + std::fmt::Debug + use<> {
    let sessions: BTreeMap<String, _> = replica
        .state
        .sessions()
        .map(|session| {
            let id = session.record.client_id.clone();
            let subscriptions: Vec<log::Subscription> = session.subscriptions().cloned().collect();
            let state = (session.record.clone(), subscriptions, session.queue.clone());
            (id, (state, session.refs.clone()))
        })
        .collect();
    (
        (sessions, replica.state.orphans().clone()),
        replica.state.names().collect::<Vec<_>>(),
        replica.state.leaving_wills().collect::<Vec<_>>(),
        (replica.state.retained_count(), replica.state.kept()),
        replica.state.next_due_ms(i64::MAX),
        replica
            .state
            .fences()
            .records()
            .cloned()
            .collect::<Vec<_>>(),
        replica.state.now_ms(),
    )
}

/// Ends with an error when the input is used up.
fn play(input: &mut Unstructured<'_>) -> Result<()> {
    let mut running = Replica::restored(MemoryStore::default());
    let mut follower = Replica::restored(MemoryStore::default());
    let mut restored = Replica::restored(MemoryStore::default());
    let mut admission = Admission::default();
    let (mut now_ms, mut offset, mut number) = (START_MS, 0, 1);
    let restore_every = 1 + few(input, 7)? as usize;
    for step in 0..ENTRIES_MAX {
        if input.is_empty() {
            break;
        }
        // The clock stands still between some entries.
        now_ms += i64::from(u16::arbitrary(input)? / 8)
            .saturating_sub(1000)
            .max(0);
        let mut leader = Leader {
            state: &mut running.state,
            admission: &mut admission,
            in_flight: Vec::new(),
        };
        let mut commands = Vec::new();
        for _ in 0..=few(input, 3)? {
            let body = match few(input, 8)? {
                7 => Some(ref_commands::command(input, leader.state)?),
                _ => command(input, &mut leader, now_ms)?,
            };
            commands.extend(body.map(|body| log::Command {
                connection: None,
                body: Some(body),
            }));
        }
        let in_flight = leader.in_flight;
        let entry = log::Entry {
            proposed_at_ms: now_ms,
            node: 7,
            lag_ms: 0,
            absence_delay_ms: 0,
            boot: 1,
            first: number,
            commands,
        };
        number += entry.commands.len() as u64;
        let made = running.apply(&entry);
        assert_eq!(made.0.replies.len(), entry.commands.len());
        running.check_events(&mut offset, &made.1);
        assert_eq!(made, follower.apply(&entry));
        if step % restore_every == 0 {
            restored = Replica::restored(restored.store);
        }
        assert_eq!(made, restored.apply(&entry));
        assert!(running.store == follower.store, "the stores differ");
        assert!(
            running.store == restored.store,
            "the stores differ after a restart"
        );
        assert_eq!(visible_state(&mut running), visible_state(&mut restored));
        // A node that has not learned the result proposes the entry again.
        if bool::arbitrary(input)? {
            let (applied, effects) = running.apply(&entry);
            assert!(applied.replies.is_empty() && effects.is_empty());
            follower.apply(&entry);
            restored.apply(&entry);
        }
        for device in in_flight {
            admission.settled(&device);
        }
        check_tick(&mut running.state, &entry);
    }
    Ok(())
}

/// Checks that a tick at the end of `entry` has left nothing due.
fn check_tick(state: &mut ShardState, entry: &log::Entry) {
    let due = state.next_due_ms(i64::MAX);
    let last_is_tick = matches!(
        entry.commands.last(),
        Some(log::Command {
            connection: None,
            body: Some(Body::Tick(_))
        })
    );
    assert!(
        !last_is_tick || due.is_none_or(|due| due > state.now_ms()),
        "a tick has left something due"
    );
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let _used_up = play(&mut Unstructured::new(data));
}
