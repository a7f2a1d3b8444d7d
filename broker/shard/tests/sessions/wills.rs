//! Wills: the cases in which they are published, and those in which they are not.

use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Effect, FenceCatalog, Reply, ShardState};

use super::{Shard, session, with_will};

/// Proves [MQTT-3.1.2-8] [MQTT-3.1.2-10] [MQTT-3.1.3-9].
#[test]
fn a_will_comes_once_after_its_delay_and_not_if_the_client_is_back_mqtt_3_1_3_9() {
    let mut shard = Shard::new();
    let opened = shard.open(with_will(100, 10));
    shard.close(&opened, true, 100);
    shard.pass(9);
    assert_eq!(shard.wills(), 0);
    let back = shard.open(with_will(100, 10));
    shard.pass(60);
    assert_eq!(shard.wills(), 0, "the client came back in time");
    shard.close(&back, true, 100);
    shard.pass(10);
    shard.pass(60);
    assert_eq!(shard.wills(), 1);
}

/// Proves [MQTT-3.1.2-8].
#[test]
fn a_will_waits_no_longer_than_its_session_lasts_mqtt_3_1_2_8() {
    let mut shard = Shard::new();
    let opened = shard.open(with_will(3, 100));
    shard.close(&opened, true, 3);
    shard.pass(3);
    assert!(shard.wills() == 1 && shard.ended());
}

/// Proves [MQTT-3.1.2-10].
#[test]
fn a_client_that_left_in_order_has_no_will_mqtt_3_1_2_10() {
    let mut shard = Shard::new();
    let opened = shard.open(with_will(0, 0));
    shard.close(&opened, false, 0);
    assert!(shard.wills() == 0 && shard.ended());
}

#[test]
fn the_will_of_an_overtaken_connection_without_delay_is_published() {
    let mut shard = Shard::new();
    shard.open(with_will(100, 0));
    shard.open(session(100));
    assert_eq!(shard.wills(), 1);
}

#[test]
fn the_will_of_a_session_that_its_overtaking_ends_waits_no_longer_mqtt_3_1_3_9() {
    let mut shard = Shard::new();
    shard.open(with_will(60, 30));
    shard.open(session(60));
    assert_eq!(shard.wills(), 0, "the session goes on");
    shard.open(with_will(60, 30));
    shard.open(log::OpenSession {
        clean_start: true,
        ..session(60)
    });
    assert_eq!(shard.wills(), 1, "it ended");
}

#[test]
fn a_will_that_was_not_confirmed_is_still_there_after_a_restart() {
    let mut shard = Shard::new();
    let opened = shard.open(with_will(0, 0));
    shard.close(&opened, true, 0);
    let restarted = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(restarted.leaving_wills().count(), 1);
    shard.apply(Body::WillPublished(log::WillPublished {
        client_id: "c".into(),
        connection_epoch: opened.connection_epoch.0,
    }));
    assert_eq!(
        ShardState::restore("s", FenceCatalog::default(), &shard.store)
            .leaving_wills()
            .count(),
        0
    );
}

#[test]
fn a_will_leaves_until_it_is_confirmed_also_in_a_replay() {
    let mut shard = Shard::new();
    let opened = shard.open(with_will(0, 0));
    let before = (shard.store.clone(), shard.now_ms);
    shard.close(&opened, true, 0);
    let once = shard.effects.iter().find_map(|effect| match effect {
        Effect::WillDue { once } => Some(once.clone()),
        _ => None,
    });
    let once = once.expect("the will is due");
    assert_eq!(shard.state.leaving_will(&once).unwrap().topic, "w");
    let other = log::Once {
        epoch: once.epoch + 1,
        ..once.clone()
    };
    assert!(shard.state.leaving_will(&other).is_none());
    let confirm = Body::WillPublished(log::WillPublished {
        client_id: once.client_id.clone(),
        connection_epoch: once.epoch,
    });
    shard.apply(confirm.clone());
    assert!(shard.state.leaving_will(&once).is_none());
    // Replay the log from before the will: the effect is repeated, but the will is confirmed at the
    // end.
    let mut replayed = Shard::new();
    (replayed.store, replayed.now_ms) = before;
    replayed.state = ShardState::restore("s", FenceCatalog::default(), &replayed.store);
    replayed.close(&opened, true, 0);
    replayed.apply(confirm);
    assert_eq!(replayed.wills(), 1);
    assert!(replayed.state.leaving_will(&once).is_none());
    assert_eq!(replayed.store, shard.store);
}

#[test]
fn a_will_published_again_under_its_name_is_published_once() {
    let mut shard = Shard::new();
    let once = log::Once {
        client_id: "c".into(),
        epoch: 3,
        packet_id: 0,
    };
    let publish = Body::Publish(log::Publish {
        message: Some(log::Message {
            topic: "w".into(),
            ..Default::default()
        }),
        once: Some(once.clone()),
        lead: None,
    });
    assert_eq!(shard.apply(publish.clone()), Reply::Done);
    // The end of the session does not release the id of an unconfirmed will.
    shard.apply(Body::Forget(log::Forget {
        client_id: "c".into(),
        epoch: 9,
    }));
    assert_eq!(shard.state.names().collect::<Vec<_>>(), [once]);
    assert_eq!(shard.apply(publish), Reply::Duplicate);
    assert_eq!(shard.state.next_offset().0, 1);
}

#[test]
fn no_will_comes_from_an_earlier_leader_once_a_later_one_has_published_it_and_freed_its_name() {
    let mut shard = Shard::new();
    let once = log::Once {
        client_id: "c".into(),
        epoch: 3,
        packet_id: 0,
    };
    let publish = |home: &str, term| {
        Body::Publish(log::Publish {
            message: Some(log::Message {
                topic: "w".into(),
                ..Default::default()
            }),
            once: Some(once.clone()),
            lead: Some(log::Lead {
                shard: home.into(),
                term,
            }),
        })
    };
    assert_eq!(shard.apply(publish("home", 2)), Reply::Done);
    shard.apply(Body::Release(log::Release {
        once: Some(once.clone()),
    }));
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(shard.apply(publish("home", 1)), Reply::Stale);
    assert_eq!(shard.state.next_offset().0, 1);
    // Each shard has its own terms.
    assert_eq!(shard.apply(publish("elsewhere", 1)), Reply::Done);
}

#[test]
fn the_session_of_a_removed_user_ends_without_its_will_and_a_later_session_stays() {
    // The client is connected, its will is delayed, or its will is due.
    for offline_s in [None, Some(1), Some(10)] {
        let mut shard = Shard::new();
        let opened = shard.open(with_will(100, 10));
        if let Some(offline_s) = offline_s {
            shard.close(&opened, true, 100);
            shard.pass(offline_s);
        }
        let end = Body::EndSession(log::EndSession {
            client_id: "c".into(),
            session_epoch: opened.epoch.0,
        });
        assert_eq!(shard.apply(end.clone()), Reply::Done);
        shard.pass(60);
        let restarted = ShardState::restore("s", FenceCatalog::default(), &shard.store);
        assert_eq!(
            restarted.leaving_wills().count() + restarted.sessions().count(),
            0
        );
        assert!(!shard.open(session(100)).present);
        assert_eq!(shard.apply(end), Reply::Stale);
    }
}
