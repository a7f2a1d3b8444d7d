//! The publisher of retained messages, and the commands that clear them.

use bytes::Bytes;
use meridian_mqtt::topic::TopicName;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{Effect, FenceCatalog, MemoryStore, Offset, ShardState};
use prost::Message as _;

use crate::support::entry;

struct Shard {
    state: ShardState,
    store: MemoryStore,
    effects: Vec<Effect>,
}

impl Shard {
    fn new() -> Self {
        let store = MemoryStore::default();
        Shard {
            state: ShardState::restore("s", FenceCatalog::default(), &store),
            store,
            effects: vec![],
        }
    }

    fn apply(&mut self, body: Body) {
        let entry = entry(1_000_000, None, body);
        self.state.apply(entry, &mut self.store, &mut self.effects);
        self.state.check();
    }

    fn publish(&mut self, topic: &str, payload: &'static str, user: &str) {
        let message = log::Message {
            topic: topic.into(),
            payload: Bytes::from_static(payload.as_bytes()),
            retain: true,
            publisher: "c".into(),
            publisher_user: user.into(),
            received_ms: 7,
            ..Default::default()
        };
        self.apply(Body::Publish(log::Publish {
            message: Some(message),
            once: None,
            lead: None,
        }));
    }

    fn counts(&self) -> [usize; 3] {
        let of = |user| self.state.retained_count_of(user);
        [of("anna"), of("bert"), self.state.retained_count()]
    }

    /// The messages that the shard keeps after an entry: the will and the queue of the client `c`,
    /// the retained message `r`, and the events.
    fn kept_messages(&self) -> Vec<&log::Message> {
        let session = self.state.session("c").unwrap();
        let will = session.record.will.as_ref().unwrap();
        let queue = session.queue.values();
        let queued = queue.map(|entry| entry.queued.as_ref().unwrap().message.as_ref().unwrap());
        let events = self.effects.iter().filter_map(|effect| match effect {
            Effect::Event { event, .. } => match event.body.as_ref()? {
                log::event::Body::Message(message) => Some(message),
                _ => None,
            },
            _ => None,
        });
        let mut kept = vec![will.message.as_ref().unwrap()];
        kept.extend(queued);
        kept.extend(self.state.retained_message(&topic("r")));
        kept.extend(events);
        kept
    }

    /// Restarts the shard, and checks that the counts are the same.
    fn restart(&mut self) {
        let before = self.counts();
        self.state = ShardState::restore("s", FenceCatalog::default(), &self.store);
        assert_eq!(self.counts(), before);
    }
}

fn topic(name: &'static str) -> TopicName {
    TopicName::new(name.try_into().unwrap()).unwrap()
}

#[test]
fn a_retained_message_counts_for_its_last_publisher_until_it_is_cleared() {
    let mut shard = Shard::new();
    shard.publish("a", "1", "anna");
    shard.publish("b", "1", "anna");
    shard.publish("c", "1", "");
    assert_eq!(shard.counts(), [2, 0, 3]);
    shard.publish("a", "2", "anna");
    shard.publish("b", "2", "bert");
    assert_eq!(shard.counts(), [1, 1, 3]);
    shard.restart();
    let there = shard.state.retained_message(&topic("b")).unwrap();
    assert_eq!(there.publisher_user, "bert");
    // Clearing lowers the count of the publisher, not of the client that clears. Clearing an empty
    // topic changes nothing.
    shard.publish("b", "", "anna");
    shard.publish("nothing", "", "anna");
    assert_eq!(shard.counts(), [1, 0, 2]);
    shard.publish("a", "", "");
    assert_eq!(shard.counts(), [0, 0, 1]);
    shard.restart();
    let owned = shard.state.retained_from("").filter_map(|(_, owned)| owned);
    assert_eq!(owned.count(), 0);
}

#[test]
fn only_the_selected_message_is_cleared_and_subscribers_are_notified() {
    let mut shard = Shard::new();
    shard.publish("a", "1", "anna");
    let selected = log::ClearRetained {
        topic: "a".into(),
        publisher: "c".into(),
        publisher_user: "anna".into(),
        received_ms: 7,
    };
    let others = [
        log::ClearRetained {
            topic: "b".into(),
            ..selected.clone()
        },
        log::ClearRetained {
            publisher: "d".into(),
            ..selected.clone()
        },
        log::ClearRetained {
            publisher_user: "bert".into(),
            ..selected.clone()
        },
        log::ClearRetained {
            received_ms: 8,
            ..selected.clone()
        },
        log::ClearRetained {
            topic: "a/#".into(),
            ..selected.clone()
        },
    ];
    let effects_before = shard.effects.len();
    for other in others {
        shard.apply(Body::ClearRetained(other));
    }
    assert_eq!(
        (shard.counts(), shard.effects.len()),
        ([1, 0, 1], effects_before)
    );
    shard.apply(Body::ClearRetained(selected.clone()));
    assert_eq!(shard.counts(), [0, 0, 0]);
    let Some(Effect::Event { event, .. }) = shard.effects.last() else {
        panic!("{:?}", shard.effects);
    };
    let Some(log::event::Body::Message(message)) = &event.body else {
        panic!("{event:?}");
    };
    assert!(message.topic == "a" && message.retain && message.payload.is_empty());
    // The same command again finds no message.
    shard.apply(Body::ClearRetained(selected));
    assert_eq!(shard.effects.len(), effects_before + 1);
    shard.restart();
}

/// Proves [MQTT-3.3.2-5].
#[test]
fn a_retained_message_goes_when_its_time_is_over_and_makes_room_for_its_user() {
    let mut shard = Shard::new();
    let retain = |topic: &str, expiry_s, received_ms| {
        Body::Publish(log::Publish {
            message: Some(log::Message {
                topic: topic.into(),
                payload: Bytes::from_static(b"x"),
                retain: true,
                publisher_user: "anna".into(),
                message_expiry_s: expiry_s,
                received_ms,
                ..Default::default()
            }),
            ..Default::default()
        })
    };
    // The log's time is 1,000,000.
    shard.apply(retain("a", Some(10), 995_000));
    shard.apply(retain("b", Some(10), 985_000));
    shard.apply(retain("c", None, 0));
    // A replacement also removes the expiry time of the old message.
    shard.apply(retain("d", Some(1), 0));
    shard.apply(retain("d", None, 0));
    assert_eq!(shard.state.next_due_ms(i64::MAX), Some(995_000));
    assert_eq!(shard.counts(), [4, 0, 4]);
    shard.apply(Body::Tick(log::Tick::default()));
    assert_eq!(shard.counts(), [3, 0, 3]);
    assert_eq!(shard.state.next_due_ms(i64::MAX), Some(1_005_000));
    shard.restart();
    assert_eq!(shard.state.next_due_ms(i64::MAX), Some(1_005_000));
    assert!(shard.state.retained_message(&topic("b")).is_none());
}

/// Messages that were decoded from a log entry share its memory.
#[test]
fn stored_messages_do_not_keep_the_memory_of_their_log_entry() {
    let mut shard = Shard::new();
    let message = |topic: &str, payload: Bytes| log::Message {
        topic: topic.into(),
        payload,
        correlation_data: Some(Bytes::from_static(b"with it")),
        retain: true,
        ..Default::default()
    };
    let open = log::OpenSession {
        client_id: "c".into(),
        expiry_s: 100,
        will: Some(log::Will {
            message: Some(message("w", Bytes::from_static(b"last"))),
            delay_s: 0,
        }),
        ..Default::default()
    };
    let queued = log::QueuedMessage {
        message: Some(message("q", Bytes::from_static(b"owed"))),
        qos: 1,
        ..Default::default()
    };
    let subscribe = log::Subscribe {
        client_id: "c".into(),
        // The session gets its epoch after its connection.
        session_epoch: 2,
        retained: vec![queued],
        ..Default::default()
    };
    let publish = |message| {
        Body::Publish(log::Publish {
            message: Some(message),
            ..Default::default()
        })
    };
    let bodies = [
        Body::OpenSession(open),
        Body::Subscribe(subscribe),
        publish(message("r", Bytes::from_static(b"kept"))),
        publish(message("large", Bytes::from(vec![1; 1 << 20]))),
    ];
    let command = |body| log::Command {
        connection: None,
        body: Some(body),
    };
    let entry = log::Entry {
        commands: bodies.into_iter().map(command).collect(),
        ..Default::default()
    };
    let entry = Bytes::from(entry.encode_to_vec());
    let memory = entry.as_ptr_range();
    let read = log::Entry::decode(entry.clone()).unwrap();
    shard
        .state
        .apply(read, &mut shard.store, &mut shard.effects);
    let kept = shard.kept_messages();
    assert_eq!(kept.len(), 5);
    for message in kept {
        for part in [&message.payload, message.correlation_data.as_ref().unwrap()] {
            assert!(!memory.contains(&part.as_ptr()), "{}", message.topic);
        }
    }
}

/// Proves [MQTT-3.3.1-5] [MQTT-3.3.1-6] [MQTT-3.3.1-7].
#[test]
fn a_retained_message_is_the_last_one_and_an_empty_one_clears_it_mqtt_3_3_1_6() {
    let mut shard = Shard::new();
    let retain = |payload: &'static [u8]| {
        let message = log::Message {
            topic: "t".into(),
            payload: Bytes::from_static(payload),
            retain: true,
            ..Default::default()
        };
        Body::Publish(log::Publish {
            message: Some(message),
            once: None,
            lead: None,
        })
    };
    shard.apply(retain(b"1"));
    shard.apply(retain(b"2"));
    let filter = meridian_mqtt::topic::TopicFilter::from_static("#");
    let found = |below| {
        let mut found = Vec::new();
        let from = (None, usize::MAX);
        let rest = shard
            .state
            .scan_retained(&filter, from, Offset(below), 0, |_, retained| {
                if let Some(log::retained::Body::Message(message)) = &retained.body {
                    found.push(message.payload.clone());
                }
                std::ops::ControlFlow::Continue(())
            });
        assert!(rest.is_none());
        found
    };
    assert_eq!(found(2), ["2"]);
    // An earlier subscriber gets the message as an event.
    assert!(found(1).is_empty());
    shard.apply(retain(b""));
    assert_eq!(shard.state.retained_count(), 0);
    assert!(
        !shard.store.state.keys().any(|key| key.starts_with(b"r/")),
        "nothing of it is left on disk"
    );
}
