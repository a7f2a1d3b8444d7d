//! Opening, takeover and end of sessions.

use bytes::Bytes;
use meridian_proto::NodeId;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Effect, FenceCatalog, NodeRun, OpenedSession, Reply, ShardState};

use super::{Shard, enqueue, session, with_will};

#[test]
fn a_session_is_opened_by_no_other_user_until_its_time_is_over() {
    let mut shard = Shard::new();
    let of = |owner: &str, clean_start| log::OpenSession {
        owner: owner.to_owned(),
        clean_start,
        ..with_will(10, 0)
    };
    // A session without an owner belongs to the first authenticated user that opens it.
    shard.open(of("", false));
    let mine = shard.open(of("anna", false));
    assert!(mine.present);
    let wills = shard.wills();
    let refused = |shard: &mut Shard| {
        for stranger in ["bert", ""] {
            for clean_start in [false, true] {
                let opened = shard.apply(Body::OpenSession(of(stranger, clean_start)));
                assert_eq!(opened, Reply::NotOwner);
            }
        }
    };
    refused(&mut shard);
    assert_eq!(shard.wills(), wills, "the connection was not taken over");
    shard.close(&mine, false, 10);
    shard.pass(9);
    refused(&mut shard);
    assert!(shard.open(of("anna", false)).present);
    let mine = shard.open(of("anna", false));
    shard.close(&mine, false, 10);
    shard.pass(11);
    assert!(!shard.open(of("bert", false)).present);
}

/// The next connection sends the messages that follow as new ones, so the earlier one may not have
/// sent them.
#[test]
fn a_connection_takes_from_the_queue_only_until_it_is_closed_or_taken_over() {
    let mut shard = Shard::new();
    let has = |shard: &Shard, opened: &OpenedSession| {
        let session = shard.state.session("c").expect("a session");
        session.is_connected_by(opened.connection_epoch)
    };
    let first = shard.open(session(10));
    assert!(has(&shard, &first));
    let second = shard.open(session(10));
    assert_eq!(
        [&first, &second].map(|opened| has(&shard, opened)),
        [false, true]
    );
    shard.close(&second, false, 10);
    assert!(!has(&shard, &second));
}

/// Proves [MQTT-3.1.2-5] [MQTT-3.1.2-23] [MQTT-4.1.0-2].
#[test]
fn a_session_is_found_again_until_its_time_is_over_mqtt_3_1_2_5() {
    let mut shard = Shard::new();
    let first = shard.open(session(10));
    assert!(!first.present);
    shard.close(&first, true, 10);
    shard.pass(9);
    let again = shard.open(session(10));
    assert!(
        again.present
            && again.epoch == first.epoch
            && again.connection_epoch > first.connection_epoch
    );
    shard.close(&again, true, 10);
    shard.pass(10);
    assert!(shard.ended());
    assert!(!shard.open(session(10)).present);
}

/// Proves [MQTT-3.1.2-4].
#[test]
fn clean_start_begins_a_new_session_mqtt_3_1_2_4() {
    let mut shard = Shard::new();
    let first = shard.open(session(100));
    let clean = shard.open(log::OpenSession {
        clean_start: true,
        ..session(100)
    });
    assert!(!clean.present && clean.epoch != first.epoch && shard.ended());
}

#[test]
fn a_session_is_reported_as_expired_only_after_its_expiry_interval() {
    let mut shard = Shard::new();
    let expired = |shard: &mut Shard| {
        let effects = std::mem::take(&mut shard.effects);
        effects.into_iter().find_map(|effect| match effect {
            Effect::SessionEnded { expired, .. } => Some(expired),
            _ => None,
        })
    };
    let left = shard.open(session(0));
    shard.close(&left, true, 0);
    assert_eq!(expired(&mut shard), Some(false));
    let away = shard.open(session(10));
    shard.close(&away, true, 10);
    assert_eq!(expired(&mut shard), None);
    shard.pass(10);
    assert_eq!(expired(&mut shard), Some(true));
    shard.open(session(10));
    let clean_start = log::OpenSession {
        clean_start: true,
        ..session(10)
    };
    shard.open(clean_start);
    assert_eq!(expired(&mut shard), Some(false));
}

#[test]
fn the_counts_of_stored_messages_and_bytes_are_the_same_after_a_restart() {
    let mut shard = Shard::new();
    let opened = shard.open(session(10));
    let kept = |shard: &Shard| {
        let kept = shard.state.kept();
        let restarted = ShardState::restore("s", FenceCatalog::default(), &shard.store);
        assert_eq!(restarted.kept(), kept);
        (kept.messages, kept.bytes)
    };
    assert_eq!(kept(&shard), (0, 0));
    let retain = |payload: &'static [u8]| {
        let message = log::Message {
            topic: "r".into(),
            payload: Bytes::from_static(payload),
            retain: true,
            ..Default::default()
        };
        Body::Publish(log::Publish {
            message: Some(message),
            ..Default::default()
        })
    };
    shard.apply(retain(b"long"));
    let (_, long) = kept(&shard);
    shard.apply(retain(b"x"));
    let (messages, short) = kept(&shard);
    assert_eq!(
        (messages, long - short),
        (1, 3),
        "one takes the other's place"
    );
    enqueue(&mut shard, opened.epoch.0, 1, b"1");
    enqueue(&mut shard, opened.epoch.0, 2, b"2");
    assert_eq!(kept(&shard).0, 3);
    shard.apply(Body::Settle(log::Settle {
        client_id: "c".into(),
        session_epoch: opened.epoch.0,
        settled: vec![1],
        ..Default::default()
    }));
    assert_eq!(kept(&shard).0, 2);
    shard.close(&opened, true, 10);
    shard.pass(10);
    assert_eq!(kept(&shard), (1, short), "its queue went with the session");
    shard.apply(retain(b""));
    assert_eq!(kept(&shard), (0, 0));
}

#[test]
fn the_time_of_a_shard_never_goes_back() {
    let mut shard = Shard::new();
    let opened = shard.open(session(10));
    shard.close(&opened, true, 10);
    shard.now_ms -= 3_600_000;
    shard.apply(Body::Tick(log::Tick::default()));
    assert!(!shard.ended(), "a clock that ran back ends nothing");
    assert_eq!(
        shard.state.now_ms(),
        1_000_000,
        "and does not move the shard's"
    );
}

#[test]
fn an_old_connection_ends_nothing_of_a_newer_one() {
    let mut shard = Shard::new();
    let old = shard.open(with_will(100, 5));
    let new = shard.open(session(100));
    assert_eq!(shard.close(&old, true, 0), Reply::Stale);
    assert_eq!(shard.close(&new, true, 100), Reply::Done);
}

#[test]
fn a_session_that_lasts_no_longer_than_its_connection_ends_when_that_is_overtaken_mqtt_3_1_2_23() {
    let mut shard = Shard::new();
    let first = shard.open(with_will(0, 30));
    let second = shard.open(session(60));
    assert!(!second.present);
    assert_ne!(first.epoch, second.epoch);
    assert_eq!(shard.wills(), 1);
}

/// A node that was cut off delivers the old commands when it is connected again.
#[test]
fn late_commands_of_an_older_connection_are_refused_as_stale() {
    let mut shard = Shard::new();
    let once = log::Once {
        client_id: "c".into(),
        epoch: 1,
        packet_id: 9,
    };
    let publish = |payload: &'static [u8], once: Option<&log::Once>| {
        Body::Publish(log::Publish {
            message: Some(log::Message {
                topic: "t".into(),
                payload: Bytes::from_static(payload),
                retain: true,
                ..Default::default()
            }),
            once: once.cloned(),
            lead: None,
        })
    };
    let release = || {
        Body::Release(log::Release {
            once: Some(once.clone()),
        })
    };
    let (old, new) = (Some(5), Some(7));
    // The new connection sends the message again, and completes the delivery.
    assert_eq!(
        shard.apply_from(new, publish(b"1", Some(&once))),
        Reply::Done
    );
    assert_eq!(shard.apply_from(new, release()), Reply::Done);
    assert_eq!(shard.apply_from(new, publish(b"2", None)), Reply::Done);
    let late = shard.apply_from(old, publish(b"1", Some(&once)));
    assert_eq!(late, Reply::Stale, "not a second time");
    let late = shard.apply_from(old, publish(b"1", None));
    assert_eq!(late, Reply::Stale, "nor retained again");
    // The packet identifier belongs to another message by now.
    shard.apply_from(new, publish(b"3", Some(&once)));
    assert_eq!(shard.apply_from(old, release()), Reply::Stale);
    assert!(shard.state.holds_name("c", 1, 9));
    assert_eq!(shard.state.next_offset().0, 3);
    // The record of the connection is durable, and is deleted with the session.
    let again = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(again.connections_after("").count(), 1);
    shard.apply(Body::Forget(log::Forget {
        client_id: "c".into(),
        epoch: 1,
    }));
    assert!(!shard.state.knows_client("c"));
    assert!(
        !shard.store.state.keys().any(|key| key.starts_with(b"c/")),
        "nothing of it is left on disk"
    );
}

/// The old connection may have received a DISCONNECT, and only its node knows that.
#[test]
fn a_connection_to_another_node_is_taken_over_only_after_that_node_was_asked() {
    let mut shard = Shard::new();
    let on = |node, heard| log::OpenSession {
        node,
        heard,
        boot: node,
        ..with_will(60, 0)
    };
    let first = shard.open(on(1, 0)).connection_epoch;
    let before = shard.effects.len();
    let reply = shard.apply(Body::OpenSession(on(2, 0)));
    let unheard = |connection_epoch| Reply::Unheard {
        node: NodeId(1),
        connection_epoch,
    };
    assert_eq!(reply, unheard(first));
    assert_eq!(shard.effects.len(), before, "nothing changes");
    // The client has reconnected to the old node meanwhile.
    let second = shard.open(on(1, 0)).connection_epoch;
    let reply = shard.apply(Body::OpenSession(on(2, first.0)));
    assert_eq!(reply, unheard(second));
    assert!(shard.open(on(2, second.0)).present);
    // A closed connection needs no such check.
    let third = shard.open(on(1, u64::MAX));
    shard.close(&third, false, 60);
    assert!(shard.open(on(2, 0)).present);
}

#[test]
fn the_runs_that_serve_sessions_are_known_also_after_a_restart() {
    let mut shard = Shard::new();
    let on = |node, boot| log::OpenSession {
        node,
        boot,
        ..session(60)
    };
    let runs = |state: &ShardState| {
        let runs = state.connected_runs();
        runs.map(|run| (run.node.0, run.boot)).collect::<Vec<_>>()
    };
    shard.open(on(1, 7));
    let second = shard.open(log::OpenSession {
        heard: u64::MAX,
        ..on(2, 4)
    });
    assert_eq!(runs(&shard.state), [(2, 4)], "taken over");
    let restarted = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(runs(&restarted), [(2, 4)]);
    shard.close(&second, false, 60);
    assert!(runs(&shard.state).is_empty());
}

#[test]
fn commands_that_a_node_sends_twice_are_applied_once_also_after_a_restart() {
    let mut shard = Shard::new();
    let publish = |first: u64, topics: &[&str]| log::Entry {
        node: 2,
        boot: 1,
        first,
        commands: topics
            .iter()
            .map(|topic| log::Command {
                body: Some(Body::Publish(log::Publish {
                    message: Some(log::Message {
                        topic: (*topic).into(),
                        ..Default::default()
                    }),
                    once: None,
                    lead: None,
                })),
                ..Default::default()
            })
            .collect(),
        ..Default::default()
    };
    let mut apply = |entry: log::Entry, restart: bool| {
        if restart {
            shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
        }
        let mut effects = Vec::new();
        let applied = shard.state.apply(entry, &mut shard.store, &mut effects);
        let events = effects.len();
        (applied.first, applied.replies.len(), events)
    };
    assert_eq!(apply(publish(1, &["a", "b"]), false), (1, 2, 2));
    assert_eq!(apply(publish(1, &["a", "b"]), true).1, 0);
    assert_eq!(apply(publish(2, &["b", "c"]), true), (3, 1, 1));
    assert_eq!(apply(publish(5, &["e"]), true).1, 0, "4 is not there yet");
    let run = NodeRun {
        node: NodeId(2),
        boot: 1,
    };
    assert_eq!(shard.state.next_of(run), 4);
}

#[test]
fn a_connection_to_another_node_is_notified_of_a_newer_one_and_of_its_own_end() {
    let mut shard = Shard::new();
    let first = shard.open(session(10));
    let second = shard.open(session(10));
    let opened = |shard: &Shard| -> Vec<_> {
        let epoch = |effect: &Effect| match effect {
            Effect::SessionOpened {
                connection_epoch, ..
            } => Some(*connection_epoch),
            _ => None,
        };
        shard.effects.iter().filter_map(epoch).collect()
    };
    assert_eq!(
        opened(&shard),
        [first.connection_epoch, second.connection_epoch]
    );
    assert!(first.connection_epoch < second.connection_epoch);
    shard.effects.clear();
    shard.close(&first, true, 10);
    assert!(shard.effects.is_empty(), "the old one ends nothing");
    shard.close(&second, true, 10);
    assert!(matches!(
        &shard.effects[..],
        [Effect::SessionClosed { connection_epoch, .. }] if *connection_epoch == second.connection_epoch
    ));
}
