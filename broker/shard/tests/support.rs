//! Helpers for tests that apply single commands to a shard in memory.

use meridian_proto::v1;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{Effect, MemoryStore, ShardState};

/// The start of the tests that count in seconds.
pub(crate) const START_MS: i64 = 1_700_000_000_000;

/// An entry with one command.
pub(crate) fn entry(
    proposed_at_ms: i64,
    connection: Option<log::Connection>,
    body: Body,
) -> log::Entry {
    let command = log::Command {
        connection,
        body: Some(body),
    };
    log::Entry {
        proposed_at_ms,
        commands: vec![command],
        ..Default::default()
    }
}

/// Applies a command `after_s` seconds after the start. Returns its events.
pub(crate) fn events_of(
    state: &mut ShardState,
    store: &mut MemoryStore,
    after_s: i64,
    body: Body,
) -> Vec<event::Body> {
    let mut effects = Vec::new();
    let entry = entry(START_MS + 1000 * after_s, None, body);
    state.apply(entry, store, &mut effects);
    state.check();
    let event = |effect: Effect| match effect {
        Effect::Event { event, .. } => event.body.clone(),
        _ => None,
    };
    effects.into_iter().filter_map(event).collect()
}

/// Like [`events_of`], but returns only the alerts.
pub(crate) fn alerts_of(
    state: &mut ShardState,
    store: &mut MemoryStore,
    after_s: i64,
    body: Body,
) -> Vec<v1::Alert> {
    let alert = |event: event::Body| match event {
        event::Body::Alert(alert) => Some(*alert),
        _ => None,
    };
    let events = events_of(state, store, after_s, body).into_iter();
    events.filter_map(alert).collect()
}
