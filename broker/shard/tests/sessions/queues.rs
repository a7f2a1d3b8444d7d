//! The queue of a session: its messages, their expiry, and their packet identifiers.

use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{DropReason, Effect, FenceCatalog, Reply, ShardState, packet_id_of};

use super::{Shard, enqueue, session};

#[test]
fn a_message_that_is_handed_over_twice_is_queued_once() {
    let mut shard = Shard::new();
    let opened = shard.open(session(100));
    assert_eq!(enqueue(&mut shard, opened.epoch.0, 7, b"x"), Reply::Done);
    assert_eq!(
        enqueue(&mut shard, opened.epoch.0, 7, b"x"),
        Reply::Duplicate
    );
    assert_eq!(shard.state.handed("other").0, 7);
    assert_eq!(shard.state.session("c").unwrap().queue.len(), 1);
}

#[test]
fn a_queue_is_bounded_and_reports_dropped_messages() {
    let mut shard = Shard::new();
    let opened = shard.open(session(100));
    shard.apply(Body::Settings(log::Settings {
        queue_messages_max: 2,
        queue_bytes_max: 1000,
        ..Default::default()
    }));
    for upto in 1..=3 {
        enqueue(&mut shard, opened.epoch.0, upto, b"x");
    }
    assert_eq!(shard.state.session("c").unwrap().queue.len(), 2);
    assert_eq!(
        shard
            .effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Dropped { .. }))
            .count(),
        1
    );
}

/// The topic of a message that goes back to its shared subscriptions.
fn returned(effect: &Effect) -> Option<&str> {
    let Effect::Event { event, .. } = effect else {
        return None;
    };
    match event.body.as_ref()? {
        log::event::Body::Returned(queued) => Some(queued.message.as_ref()?.topic.as_str()),
        _ => None,
    }
}

/// Proves [MQTT-4.8.2-5].
#[test]
fn shared_subscription_messages_are_returned_when_the_session_of_the_member_ends() {
    let mut shard = Shard::new();
    let opened = shard.open(session(10));
    let put = |shard: &mut Shard, topic: &str, qos, groups: &[&str]| {
        let message = log::Message {
            topic: topic.into(),
            ..Default::default()
        };
        let queued = log::QueuedMessage {
            message: Some(message),
            qos,
            groups: groups.iter().map(|group| (*group).to_owned()).collect(),
            ..Default::default()
        };
        shard.apply(Body::Subscribe(log::Subscribe {
            client_id: "c".into(),
            session_epoch: opened.epoch.0,
            subscriptions: Vec::new(),
            retained: vec![queued],
            ..Default::default()
        }));
    };
    put(&mut shard, "sent", 1, &["$share/g/#"]);
    put(&mut shard, "sent twice", 2, &["$share/g/#"]);
    put(&mut shard, "own", 1, &[]);
    shard.close(&opened, true, 10);
    put(&mut shard, "waits", 1, &["$share/g/#"]);
    put(&mut shard, "waits twice", 2, &["$share/g/#"]);
    shard.effects.clear();
    shard.pass(10);
    let ended = shard
        .effects
        .iter()
        .position(|effect| matches!(effect, Effect::SessionEnded { .. }));
    let returned: Vec<&str> = shard.effects[ended.unwrap()..]
        .iter()
        .filter_map(returned)
        .collect();
    assert_eq!(returned, ["sent", "waits", "waits twice"]);
}

/// Proves [MQTT-3.3.2-5].
#[test]
fn expired_messages_that_were_never_sent_make_room_in_a_full_queue() {
    let mut shard = Shard::new();
    let opened = shard.open(session(100));
    shard.apply(Body::Settings(log::Settings {
        queue_messages_max: 4,
        queue_bytes_max: 100_000,
        ..Default::default()
    }));
    let put = |shard: &mut Shard, topic: &str, expiry_s| {
        let message = log::Message {
            topic: topic.into(),
            message_expiry_s: expiry_s,
            received_ms: shard.now_ms,
            ..Default::default()
        };
        let queued = log::QueuedMessage {
            message: Some(message),
            qos: 2,
            ..Default::default()
        };
        shard.apply(Body::Subscribe(log::Subscribe {
            client_id: "c".into(),
            session_epoch: opened.epoch.0,
            subscriptions: Vec::new(),
            retained: vec![queued],
            ..Default::default()
        }));
    };
    let topics = |shard: &Shard| -> Vec<String> {
        let queue = shard.state.session("c").unwrap().queue.values();
        let message = |entry: &log::QueueEntry| entry.queued.clone()?.message;
        queue.map(|entry| message(entry).unwrap().topic).collect()
    };
    // The client may have received this message, so its delivery must be completed.
    put(&mut shard, "sent", Some(1));
    shard.close(&opened, true, 100);
    put(&mut shard, "short", Some(5));
    put(&mut shard, "long", Some(50));
    put(&mut shard, "endless", None);
    put(&mut shard, "too many", None);
    shard.pass(6);
    assert_eq!(topics(&shard), ["sent", "short", "long", "endless"]);
    put(&mut shard, "new", Some(1));
    assert_eq!(topics(&shard), ["sent", "long", "endless", "new"]);
    shard.pass(2);
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    put(&mut shard, "newer", None);
    put(&mut shard, "newest", None);
    assert_eq!(topics(&shard), ["sent", "long", "endless", "newer"]);
    let dropped = |reason| {
        let is_expected = |effect: &&Effect| **effect == Effect::Dropped { reason };
        shard.effects.iter().filter(is_expected).count()
    };
    assert_eq!(dropped(DropReason::QueueFull), 2);
    assert_eq!(dropped(DropReason::Expired), 2);
}

#[test]
fn the_bytes_of_a_queue_are_those_of_whole_messages() {
    let mut shard = Shard::new();
    let opened = shard.open(session(100));
    shard.apply(Body::Settings(log::Settings {
        queue_messages_max: 100,
        queue_bytes_max: 1000,
        ..Default::default()
    }));
    let property = log::UserProperty {
        name: "n".into(),
        value: "x".repeat(400),
    };
    let message = log::Message {
        user: vec![property],
        ..Default::default()
    };
    let queued = log::QueuedMessage {
        message: Some(message),
        qos: 1,
        ..Default::default()
    };
    shard.apply(Body::Subscribe(log::Subscribe {
        client_id: "c".into(),
        session_epoch: opened.epoch.0,
        subscriptions: Vec::new(),
        retained: vec![queued; 5],
        ..Default::default()
    }));
    assert_eq!(shard.state.session("c").unwrap().queue.len(), 2);
}

#[test]
fn a_message_keeps_its_identifier_until_it_is_settled() {
    let mut shard = Shard::new();
    let opened = shard.open(session(100));
    for upto in 1..=3 {
        enqueue(&mut shard, opened.epoch.0, upto, b"x");
    }
    let settle = |settled, received| {
        Body::Settle(log::Settle {
            client_id: "c".into(),
            session_epoch: opened.epoch.0,
            settled,
            received,
            ..Default::default()
        })
    };
    shard.apply(settle(vec![1], vec![2]));
    shard.close(&opened, true, 100);
    shard.open(session(100));
    let again = shard.state.session("c").unwrap();
    let left: Vec<(u16, bool)> = again
        .queue
        .iter()
        .map(|(seq, entry)| (packet_id_of(*seq).get(), entry.released))
        .collect();
    assert_eq!(left, [(2, true), (3, false)]);
}

#[test]
fn identifiers_go_round_after_65535() {
    assert_eq!(packet_id_of(65_535).get(), 65_535);
    assert_eq!(packet_id_of(65_536).get(), 1);
}

/// Proves [MQTT-4.3.3-10].
#[test]
fn a_qos_2_publication_is_applied_once_until_it_is_released_mqtt_4_3_3_10() {
    let mut shard = Shard::new();
    let once = log::Once {
        client_id: "c".into(),
        epoch: 1,
        packet_id: 9,
    };
    let publish = || {
        Body::Publish(log::Publish {
            message: Some(log::Message {
                topic: "t".into(),
                ..Default::default()
            }),
            once: Some(once.clone()),
            lead: None,
        })
    };
    assert_eq!(shard.apply(publish()), Reply::Done);
    assert_eq!(shard.apply(publish()), Reply::Duplicate);
    assert_eq!(shard.state.next_offset().0, 1);
    shard.apply(Body::Release(log::Release {
        once: Some(once.clone()),
    }));
    assert_eq!(shard.apply(publish()), Reply::Done);
    shard.apply(Body::Forget(log::Forget {
        client_id: "c".into(),
        epoch: 1,
    }));
    assert!(!shard.state.knows_client("c"));
}
