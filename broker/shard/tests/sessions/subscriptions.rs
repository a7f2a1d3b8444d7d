//! Subscriptions in the record of their session, as all releases read them, and in records of their
//! own, which keep a session with many of them cheap.

use std::collections::BTreeSet;

use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{FenceCatalog, MemoryStore, Reply, ShardState, Writes};
use prost::Message as _;

use super::{Shard, session};

/// Counts the bytes that are written.
#[derive(Default)]
struct Counting {
    store: MemoryStore,
    bytes: usize,
}

impl Writes for Counting {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.bytes += key.len() + value.len();
        self.store.put(key, value);
    }
    fn delete(&mut self, key: &[u8]) {
        self.bytes += key.len();
        self.store.delete(key);
    }
    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        self.store.delete_range(from, to);
    }
    fn append_event(&mut self, offset: u64, record: &[u8]) {
        self.store.append_event(offset, record);
    }
    fn purge_events_below(&mut self, offset: u64) {
        self.store.purge_events_below(offset);
    }
}

fn subscription(filter: &str, own_record: bool) -> log::Subscription {
    log::Subscription {
        filter: filter.to_owned(),
        since: std::iter::once(("other".to_owned(), 7)).collect(),
        own_record,
        ..Default::default()
    }
}

fn subscribe(epoch: u64, subscriptions: Vec<log::Subscription>) -> Body {
    Body::Subscribe(log::Subscribe {
        client_id: "c".into(),
        session_epoch: epoch,
        subscriptions,
        retained: Vec::new(),
        ..Default::default()
    })
}

fn unsubscribe(epoch: u64, filter: &str) -> Body {
    Body::Unsubscribe(log::Unsubscribe {
        client_id: "c".into(),
        session_epoch: epoch,
        filters: vec![filter.to_owned()],
        revises: true,
        ..Default::default()
    })
}

fn filters(state: &ShardState) -> BTreeSet<String> {
    let session = state.session("c").expect("it is there");
    let filters = session.subscriptions().map(|known| known.filter.clone());
    filters.collect()
}

/// Number of subscriptions in the record of the session, as the store has it.
fn in_record(store: &MemoryStore) -> usize {
    let record = &store.state[&b"s/c"[..]];
    let record = log::Session::decode(&record[..]).expect("a session");
    record.subscriptions.len()
}

/// Number of subscriptions with records of their own.
fn own_records(store: &MemoryStore) -> usize {
    let keys = store.state.keys();
    keys.filter(|key| key.starts_with(b"u/")).count()
}

/// The leader of another shard may collect a message after the UNSUBACK, by an older state.
#[test]
fn a_handover_that_missed_an_unsubscribe_adds_only_messages_of_other_subscriptions() {
    let mut shard = Shard::new();
    let epoch = shard.open(session(60)).epoch.0;
    let both = ["a/#", "a/kept", "$share/g/a/#"].map(|filter| subscription(filter, false));
    shard.apply(subscribe(epoch, both.into()));
    let revision = shard.state.subscriptions_revision();
    shard.apply(unsubscribe(epoch, "a/#"));
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    let item = |topic: &str| log::EnqueueItem {
        client_id: "c".into(),
        session_epoch: epoch,
        queued: Some(log::QueuedMessage {
            message: Some(log::Message {
                topic: topic.into(),
                ..Default::default()
            }),
            qos: 1,
            ..Default::default()
        }),
        ..Default::default()
    };
    let handover = Body::Enqueue(log::Enqueue {
        source: "other".into(),
        upto: 9,
        items: vec![item("a/gone"), item("a/kept")],
        revision,
        ..Default::default()
    });
    assert_eq!(shard.apply(handover), Reply::Done);
    shard.state.check();
    let queue = shard.state.session("c").unwrap().queue.clone().into_iter();
    let topics = queue.map(|(_, entry)| entry.queued.unwrap().message.unwrap().topic);
    assert_eq!(topics.collect::<Vec<_>>(), ["a/kept"]);
}

#[test]
fn one_more_subscription_writes_the_same_however_many_there_are() {
    let mut shard = Shard::new();
    let epoch = shard.open(session(60)).epoch.0;
    let (mut state, mut writes) = (shard.state, Counting::default());
    let mut apply = |body: Body| {
        let command = log::Command {
            body: Some(body),
            connection: None,
        };
        let entry = log::Entry {
            commands: vec![command],
            ..Default::default()
        };
        let before = writes.bytes;
        state.apply(entry, &mut writes, &mut Vec::new());
        writes.bytes - before
    };
    let name = |number: usize| format!("{number:05}");
    let mut further = Vec::new();
    for first in [0, 1000, 29_000] {
        let many = (first..first + 999).map(|number| subscription(&name(number), true));
        apply(subscribe(epoch, many.collect()));
        let one = subscription(&name(first + 999), true);
        let subscribed = apply(subscribe(epoch, vec![one]));
        let unsubscribed = apply(unsubscribe(epoch, &name(first)));
        further.push(subscribed.max(unsubscribed));
    }
    // The revision of the subscriptions grows by a byte.
    assert!(further[2] <= further[0] + 8, "{further:?}");
}

#[test]
fn subscriptions_in_the_record_of_the_session_are_read_and_moved_in_parts() {
    let mut shard = Shard::new();
    let epoch = shard.open(session(60)).epoch.0;
    let name = |number: usize| format!("t/{number}");
    // The form in which an earlier release leaves them.
    let old = (0..2500).map(|number| subscription(&name(number), false));
    shard.apply(subscribe(epoch, old.collect()));
    assert_eq!(
        (in_record(&shard.store), own_records(&shard.store)),
        (2500, 0)
    );
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    let mut expected: BTreeSet<String> = (0..2500).map(name).collect();
    assert_eq!(filters(&shard.state), expected);
    for (number, left) in [(3000, 1500), (3001, 500), (3002, 0), (3003, 0)] {
        shard.apply(subscribe(epoch, vec![subscription(&name(number), true)]));
        expected.insert(name(number));
        assert_eq!(in_record(&shard.store), left);
        assert_eq!(own_records(&shard.store), expected.len() - left);
        let restarted = ShardState::restore("s", FenceCatalog::default(), &shard.store);
        restarted.check();
        for state in [&shard.state, &restarted] {
            assert_eq!(filters(state), expected);
        }
    }
}

#[test]
fn a_subscription_is_replaced_and_removed_in_the_record_that_it_has() {
    let mut shard = Shard::new();
    let epoch = shard.open(session(60)).epoch.0;
    let records = |shard: &Shard| (in_record(&shard.store), own_records(&shard.store));
    shard.apply(subscribe(epoch, vec![subscription("a", false)]));
    assert_eq!(records(&shard), (1, 0));
    shard.apply(subscribe(epoch, vec![subscription("a", true)]));
    assert_eq!(records(&shard), (0, 1));
    // A node that has not heard of the new form yet.
    let again = [subscription("a", false), subscription("b", false)];
    shard.apply(subscribe(epoch, again.to_vec()));
    assert_eq!(records(&shard), (1, 1));
    let revision = shard.state.subscriptions_revision();
    let since = |shard: &Shard, revision| {
        let source = ("other", 0);
        let since = shard.state.newer_since(source, &[], revision);
        since.map(|since| since.0)
    };
    assert_eq!(since(&shard, revision - 1), Some(7));
    assert_eq!(since(&shard, revision), None);
    for filter in ["a", "b", "b"] {
        assert_eq!(shard.apply(unsubscribe(epoch, filter)), Reply::Done);
    }
    assert_eq!(records(&shard), (0, 0));
}

#[test]
fn the_end_of_a_session_deletes_the_records_of_its_subscriptions() {
    let mut shard = Shard::new();
    let opened = shard.open(session(10));
    let many = ["a", "b"].map(|filter| subscription(filter, true));
    shard.apply(subscribe(opened.epoch.0, many.to_vec()));
    assert_eq!(own_records(&shard.store), 2);
    shard.close(&opened, false, 10);
    shard.pass(11);
    assert!(shard.ended());
    assert_eq!(own_records(&shard.store), 0);
}
