//! Sessions, wills and retained messages of a whole fleet that are due at once.

use super::*;

/// Has 600 offline sessions that end in 60 s, with wills that are due in 30 s.
fn parked_fleet(limits_expiries: bool) -> Shard {
    let mut shard = Shard::new();
    shard.apply(Body::Settings(log::Settings {
        limits_expiries,
        ..Default::default()
    }));
    // `Shard::apply` would check all sessions after each command.
    let mut apply = |body| {
        let entry = entry(shard.now_ms, None, body);
        let applied = (shard.state).apply(entry, &mut shard.store, &mut shard.effects);
        applied.replies.into_iter().next()
    };
    for client_id in (0..600).map(|number| format!("van-{number:04}")) {
        apply(retain(&client_id));
        let Some(Reply::Opened(opened)) = apply(Body::OpenSession(named(&client_id))) else {
            panic!("{client_id} has no session");
        };
        apply(Body::CloseSession(log::CloseSession {
            client_id,
            connection_epoch: opened.connection_epoch.0,
            publish_will: true,
            expiry_s: 60,
            unsent_from: None,
        }));
    }
    shard
}

/// A retained message that expires with the sessions.
fn retain(topic: &str) -> Body {
    let message = log::Message {
        topic: topic.to_owned(),
        payload: Bytes::from_static(b"parked"),
        retain: true,
        received_ms: 1_000_000,
        message_expiry_s: Some(60),
        ..Default::default()
    };
    Body::Publish(log::Publish {
        message: Some(message),
        ..Default::default()
    })
}

fn named(client_id: &str) -> log::OpenSession {
    log::OpenSession {
        client_id: client_id.to_owned(),
        ..with_will(60, 30)
    }
}

fn left(shard: &Shard) -> [usize; 2] {
    [shard.state.session_count(), shard.state.retained_count()]
}

#[test]
fn each_tick_ends_a_part_and_the_next_one_is_due_at_once() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 60_000;
    for expected in [350, 100, 0] {
        assert!(shard.state.next_due_ms(shard.now_ms).is_some());
        shard.pass(0);
        assert_eq!(left(&shard), [expected; 2]);
        assert_eq!(shard.wills(), 600 - expected);
    }
    assert_eq!(shard.state.next_due_ms(shard.now_ms), None);
}

#[test]
fn beside_nodes_of_the_release_before_one_tick_ends_all() {
    let mut shard = parked_fleet(false);
    shard.pass(60);
    assert_eq!((left(&shard), shard.wills()), ([0, 0], 600));
}

#[test]
fn a_client_that_returns_before_its_tick_has_lost_what_was_due() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 30_000;
    assert!(shard.open(named("van-0599")).present);
    assert_eq!(shard.wills(), 1);
    shard.now_ms += 30_000;
    assert!(!shard.open(named("van-0598")).present);
    assert_eq!(shard.wills(), 2);
}

#[test]
fn a_will_without_delay_does_not_wait_behind_the_fleet() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 60_000;
    let opened = shard.open(with_will(0, 0));
    shard.close(&opened, true, 0);
    assert!(shard.state.leaving_wills().any(|it| it.client_id == "c"));
    assert!(shard.state.session("c").is_none());
}

#[test]
fn commands_end_more_timers_than_they_add() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 60_000;
    let opened = shard.open(with_will(60, 30));
    shard.close(&opened, true, 60);
    shard.apply(retain("new"));
    assert_eq!(left(&shard), [598, 598]);
}
