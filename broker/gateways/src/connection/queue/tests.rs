use meridian_shard::log::command::Body;
use meridian_shard::{FenceCatalog, MemoryStore, OpenedSession, Reply};

use super::*;

const SENT_MAX: usize = 1024;

fn apply(state: &mut ShardState, body: Body) -> Reply {
    let command = log::Command {
        body: Some(body),
        connection: None,
    };
    let entry = log::Entry {
        commands: vec![command],
        ..Default::default()
    };
    let applied = state.apply(entry, &mut MemoryStore::default(), &mut Vec::new());
    applied.replies.into_iter().next().expect("a reply")
}

/// Connects client `c`.
fn open(state: &mut ShardState) -> OpenedSession {
    let open = log::OpenSession {
        client_id: "c".to_owned(),
        expiry_s: 10,
        ..Default::default()
    };
    let Reply::Opened(opened) = apply(state, Body::OpenSession(open)) else {
        panic!("the session was not opened");
    };
    *opened
}

/// A shard with a connected client, whose queue has `count` messages.
fn with_queue(count: usize) -> (ShardState, OpenedSession) {
    let nothing = MemoryStore::default();
    let mut state = ShardState::restore("s", FenceCatalog::default(), &nothing);
    let settings = log::Settings {
        queue_messages_max: 65_000,
        ..*state.settings()
    };
    apply(&mut state, Body::Settings(settings));
    let opened = open(&mut state);
    let message = log::QueuedMessage {
        qos: 2,
        ..Default::default()
    };
    let enqueue = log::Subscribe {
        client_id: "c".to_owned(),
        session_epoch: opened.epoch.0,
        subscriptions: Vec::new(),
        retained: vec![message; count],
        ..Default::default()
    };
    assert_eq!(apply(&mut state, Body::Subscribe(enqueue)), Reply::Done);
    (state, opened)
}

/// A connection writes its last messages to the client although the session has a new one.
#[test]
fn entries_may_be_sent_from_the_moment_when_a_connection_takes_them() {
    let (state, opened) = with_queue(3);
    let handle = SessionHandle::new("c", None);
    let take = |connection: u64, after: u64| {
        let connection = ConnectionEpoch(connection);
        let next = take_entries(&state, &handle, connection, after)?;
        let entries = next.entries.iter();
        Some(entries.map(|(seq, _)| *seq).collect::<Vec<u64>>())
    };
    let connection = opened.connection_epoch.0;
    assert_eq!(take(connection, 0), Some(vec![1, 2, 3]));
    assert_eq!(handle.sent_upto(), Some(3));
    assert_eq!(take(connection + 1, 3), None);
    assert_eq!(handle.sent_upto(), Some(3));
}

/// Without a leader, the log does not get the acknowledgements of a client that goes on.
#[test]
fn a_client_is_sent_no_more_than_its_next_connection_sends_again() {
    let (mut state, opened) = with_queue(2 * SENT_MAX);
    let handle = SessionHandle::new("c", None);
    let mut sent = 0;
    loop {
        let connection = opened.connection_epoch;
        let next = take_entries(&state, &handle, connection, sent);
        let next = next.expect("the client is connected");
        sent = next.entries.last().map_or(sent, |(seq, _)| *seq);
        if next.is_held {
            break;
        }
    }
    assert_eq!(sent, SENT_MAX as u64);
    // The node is lost. The next one does not know how many messages were sent.
    let next = open(&mut state);
    let session = state.session("c").expect("the session");
    assert_eq!(last_sent(session, None, next.unsent_from), sent);
    let settle = log::Settle {
        client_id: "c".to_owned(),
        session_epoch: next.epoch.0,
        settled: (1..=10).collect(),
        received: Vec::new(),
        ..Default::default()
    };
    assert_eq!(apply(&mut state, Body::Settle(settle)), Reply::Done);
    let next = take_entries(&state, &handle, next.connection_epoch, sent);
    let next = next.expect("the client is connected");
    assert_eq!((next.entries.len(), next.is_held), (10, true));
}

#[test]
fn entries_were_sent_before_if_they_were_taken_or_a_later_one_has_arrived() {
    for (taken_upto, released, unsent_from, sent) in [
        (Some(0), None, 2001, 0),
        (Some(5), None, 2001, 5),
        (Some(5), None, 4, 3),
        (None, None, 2001, SENT_MAX),
        (None, None, 4, 3),
        (None, Some(1500), 2001, 1500),
    ] {
        let (mut state, opened) = with_queue(2000);
        let receive = log::Settle {
            client_id: "c".to_owned(),
            session_epoch: opened.epoch.0,
            received: released.into_iter().collect(),
            ..Default::default()
        };
        assert_eq!(apply(&mut state, Body::Settle(receive)), Reply::Done);
        let session = state.session("c").expect("the session");
        assert_eq!(
            last_sent(session, taken_upto, unsent_from),
            sent as u64,
            "{taken_upto:?} {released:?} {unsent_from}"
        );
    }
}
