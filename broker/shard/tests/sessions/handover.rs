//! Cursors of the handover from other shards, and handovers that are rejected because they are out
//! of date.

use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{FenceCatalog, Offset, Reply, ShardState, event_topics};

use super::{Shard, session};

fn hand_over(shard: &mut Shard, from: u64, upto: u64, revision: u64) -> Reply {
    shard.apply(Body::Enqueue(log::Enqueue {
        source_at: 0,
        source: "other".into(),
        upto,
        items: Vec::new(),
        from,
        revision,
        ..Default::default()
    }))
}

fn subscribe(shard: &mut Shard, epoch: u64, since: u64) {
    let subscription = log::Subscription {
        filter: "t".into(),
        since: std::iter::once(("other".to_owned(), since)).collect(),
        ..Default::default()
    };
    let subscribed = shard.apply(Body::Subscribe(log::Subscribe {
        client_id: "c".into(),
        session_epoch: epoch,
        subscriptions: vec![subscription],
        retained: Vec::new(),
        ..Default::default()
    }));
    assert_eq!(subscribed, Reply::Done);
}

#[test]
fn messages_are_taken_only_from_where_the_cursor_stands() {
    let mut shard = Shard::new();
    assert_eq!(hand_over(&mut shard, 3, 5, 0), Reply::Stale, "a gap");
    assert_eq!(hand_over(&mut shard, 0, 5, 0), Reply::Done);
    assert_eq!(hand_over(&mut shard, 0, 5, 0), Reply::Duplicate);
    assert_eq!(
        hand_over(&mut shard, 3, 8, 0),
        Reply::Stale,
        "3 and 4 are there"
    );
    assert_eq!(shard.state.handed("other").0, 5);
}

#[test]
fn an_event_that_comes_in_parts_is_taken_client_by_client_and_each_part_once() {
    let mut shard = Shard::new();
    let part = |from: (u64, &str), upto: (u64, &str)| {
        Body::Enqueue(log::Enqueue {
            source: "other".into(),
            from: from.0,
            from_client: from.1.into(),
            upto: upto.0,
            upto_client: upto.1.into(),
            ..Default::default()
        })
    };
    let first = part((0, ""), (4, "c"));
    assert_eq!(shard.apply(first.clone()), Reply::Done);
    assert_eq!(shard.apply(first), Reply::Duplicate);
    assert_eq!(shard.apply(part((4, ""), (4, "f"))), Reply::Stale);
    assert_eq!(shard.apply(part((4, "c"), (4, "f"))), Reply::Done);
    // The handover continues there after a restart.
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    let stands = |shard: &Shard| {
        let client = shard.state.handed_client("other").to_owned();
        (shard.state.handed("other").0, client)
    };
    assert_eq!(stands(&shard), (4, "f".to_owned()));
    assert_eq!(shard.apply(part((4, "c"), (5, ""))), Reply::Stale);
    assert_eq!(shard.apply(part((4, "f"), (5, ""))), Reply::Done);
    assert_eq!(stands(&shard), (5, String::new()));
}

#[test]
fn a_handover_that_ends_within_an_event_is_stale_if_a_newer_subscription_covers_it() {
    let mut shard = Shard::new();
    let session = shard.open(session(10));
    let before = shard.state.subscriptions_revision();
    subscribe(&mut shard, session.epoch.0, 4);
    let part = log::Enqueue {
        source: "other".into(),
        upto: 4,
        upto_client: "x".into(),
        revision: before,
        ..Default::default()
    };
    assert_eq!(shard.apply(Body::Enqueue(part)), Reply::Stale);
}

#[test]
fn a_handover_that_misses_a_newer_subscription_is_refused_as_stale() {
    let mut shard = Shard::new();
    let session = shard.open(session(10));
    let before = shard.state.subscriptions_revision();
    subscribe(&mut shard, session.epoch.0, 4);
    let after = shard.state.subscriptions_revision();
    assert_eq!(
        hand_over(&mut shard, 0, 4, before),
        Reply::Done,
        "it sees none of these"
    );
    assert_eq!(hand_over(&mut shard, 4, 6, before), Reply::Stale);
    assert_eq!(hand_over(&mut shard, 4, 6, after), Reply::Done);
    // The result is the same after a restart.
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(hand_over(&mut shard, 6, 7, before), Reply::Stale);
    assert_eq!(hand_over(&mut shard, 6, 7, after), Reply::Done);
}

#[test]
fn a_newer_subscription_counts_only_if_it_may_match_a_topic_of_the_handover() {
    for (known_from, topic, expected) in [
        (4, "u", Reply::Done),
        (4, "t", Reply::Stale),
        (5, "u", Reply::Stale),
    ] {
        let mut shard = Shard::new();
        let session = shard.open(session(10));
        subscribe(&mut shard, session.epoch.0, 4);
        let handover = Body::Enqueue(log::Enqueue {
            source: "other".into(),
            upto: 6,
            topics: Some(event_topics(Offset(known_from), [topic].into_iter())),
            ..Default::default()
        });
        assert_eq!(shard.apply(handover), expected, "{topic} from {known_from}");
    }
}

#[test]
fn a_subscription_that_a_client_only_repeats_is_not_newer() {
    for (keeps_unchanged, since, expected) in [
        (true, 4, Reply::Done),
        (true, 3, Reply::Stale),
        (false, 4, Reply::Stale),
    ] {
        let mut shard = Shard::new();
        let session = shard.open(session(10));
        subscribe(&mut shard, session.epoch.0, 4);
        let before = shard.state.subscriptions_revision();
        let mut repeated = shard.state.session("c").unwrap().record.subscriptions[0].clone();
        repeated.revision = 0;
        repeated.since.insert("other".to_owned(), since);
        shard.apply(Body::Subscribe(log::Subscribe {
            client_id: "c".into(),
            session_epoch: session.epoch.0,
            subscriptions: vec![repeated],
            keeps_unchanged,
            ..Default::default()
        }));
        assert_eq!(hand_over(&mut shard, 0, 6, before), expected);
    }
}

#[test]
fn a_handover_stays_stale_after_thousands_of_newer_subscriptions() {
    let mut shard = Shard::new();
    let epoch = shard.open(session(60)).epoch.0;
    subscribe(&mut shard, epoch, 0);
    let revision = shard.state.subscriptions_revision();
    for _ in 0..5000 {
        // These subscriptions match nothing below offset 5.
        shard.apply(Body::Subscribe(log::Subscribe {
            client_id: "c".into(),
            session_epoch: epoch,
            subscriptions: vec![log::Subscription {
                filter: "later".into(),
                since: std::iter::once(("other".to_owned(), 5)).collect(),
                ..Default::default()
            }],
            retained: Vec::new(),
            ..Default::default()
        }));
    }
    assert_eq!(hand_over(&mut shard, 0, 5, revision - 1), Reply::Stale);
    let mut restarted = Shard {
        state: ShardState::restore("s", FenceCatalog::default(), &shard.store),
        ..Shard::new()
    };
    assert_eq!(hand_over(&mut restarted, 0, 5, revision - 1), Reply::Stale);
    assert_eq!(hand_over(&mut restarted, 0, 5, revision), Reply::Done);
    assert_eq!(hand_over(&mut shard, 0, 5, revision), Reply::Done);
}
