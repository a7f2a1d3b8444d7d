//! Sessions, wills and retained messages of a whole fleet that are due at once.

use super::*;

/// Has 2,500 offline sessions that end in 60 s, with wills that are due in 30 s.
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
    for client_id in (0..2500).map(|number| format!("van-{number:04}")) {
        let message = log::Message {
            topic: client_id.clone(),
            payload: Bytes::from_static(b"parked"),
            retain: true,
            received_ms: 1_000_000,
            message_expiry_s: Some(60),
            ..Default::default()
        };
        apply(Body::Publish(log::Publish {
            message: Some(message),
            ..Default::default()
        }));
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
    for expected in [1500, 500, 0] {
        assert!(shard.state.next_due_ms(shard.now_ms).is_some());
        shard.pass(0);
        assert_eq!(left(&shard), [expected; 2]);
        assert_eq!(shard.wills(), 2500 - expected);
    }
    assert_eq!(shard.state.next_due_ms(shard.now_ms), None);
}

#[test]
fn beside_nodes_of_the_release_before_one_tick_ends_all() {
    let mut shard = parked_fleet(false);
    shard.pass(60);
    assert_eq!((left(&shard), shard.wills()), ([0, 0], 2500));
}

#[test]
fn a_client_that_returns_before_its_tick_has_lost_what_was_due() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 30_000;
    assert!(shard.open(named("van-2499")).present);
    assert_eq!(shard.wills(), 1);
    shard.now_ms += 30_000;
    assert!(!shard.open(named("van-2498")).present);
    assert_eq!(shard.wills(), 2);
}

#[test]
fn a_will_without_delay_does_not_wait_behind_the_fleet() {
    let mut shard = parked_fleet(true);
    shard.now_ms += 60_000;
    let opened = shard.open(with_will(0, 0));
    shard.close(&opened, true, 0);
    assert_eq!((shard.wills(), shard.state.session_count()), (1, 2500));
}
