//! Forgotten devices leave no retained message, and no message in the queue of a session.

use bytes::Bytes;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{DeviceTopics, Effect, FenceCatalog, MemoryStore, Offset, Reply, ShardState};

use crate::support::entry;

const INPUTS: [&str; 2] = ["gps/{region}/{device}/position", "raw/{device}/{region}/#"];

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

    fn apply(&mut self, body: Body) -> Reply {
        let entry = entry(1_000_000, None, body);
        let applied = self.state.apply(entry, &mut self.store, &mut self.effects);
        self.state.check();
        applied.replies.into_iter().next().expect("a reply")
    }

    fn retain(&mut self, topic: &str) {
        self.apply(Body::Publish(log::Publish {
            message: Some(log::Message {
                retain: true,
                ..message(topic)
            }),
            once: None,
            lead: None,
        }));
    }

    /// A fix, whose position is retained.
    fn report(&mut self, region: &str, device: &str) {
        let fix = log::Fix {
            ts_ms: 1000,
            ..Default::default()
        };
        self.apply(Body::Fixes(Box::new(log::Fixes {
            device: device.into(),
            region: region.into(),
            fixes: vec![fix],
            ..Default::default()
        })));
    }

    /// The topics with a retained message.
    fn retained(&self) -> Vec<String> {
        let mut topics = Vec::new();
        let all = "#".parse().expect("a filter");
        let from = (None, usize::MAX);
        self.state
            .scan_retained(&all, from, Offset(u64::MAX), 0, |topic, _| {
                topics.push(topic.as_str().to_owned());
                std::ops::ControlFlow::Continue(())
            });
        topics
    }

    /// Opens a persistent session, and puts messages of these topics and this QoS into its queue.
    /// Returns the epochs of the session and of the connection.
    fn session(&mut self, client_id: &str, messages: &[(&str, u32)]) -> (u64, u64) {
        let opened = self.apply(Body::OpenSession(log::OpenSession {
            client_id: client_id.into(),
            expiry_s: 600,
            ..Default::default()
        }));
        let Reply::Opened(opened) = opened else {
            panic!("{opened:?}");
        };
        self.put(client_id, opened.epoch.0, messages);
        (opened.epoch.0, opened.connection_epoch.0)
    }

    fn put(&mut self, client_id: &str, session_epoch: u64, messages: &[(&str, u32)]) {
        let queued = messages.iter().map(|(topic, qos)| log::QueuedMessage {
            message: Some(message(topic)),
            qos: *qos,
            ..Default::default()
        });
        self.apply(Body::Subscribe(log::Subscribe {
            client_id: client_id.into(),
            session_epoch,
            subscriptions: Vec::new(),
            retained: queued.collect(),
            ..Default::default()
        }));
    }

    fn close(&mut self, client_id: &str, connection_epoch: u64, unsent_from: u64) {
        self.apply(Body::CloseSession(log::CloseSession {
            client_id: client_id.into(),
            connection_epoch,
            publish_will: false,
            expiry_s: 600,
            unsent_from: Some(unsent_from),
        }));
    }

    /// Sequence numbers and topics of the messages in a queue. Also checks that a restart changes
    /// nothing.
    fn queue(&self, client_id: &str) -> Vec<(u64, Option<String>)> {
        let restarted = ShardState::restore("s", FenceCatalog::default(), &self.store);
        assert_eq!(restarted.kept(), self.state.kept());
        let of = |state: &ShardState| {
            let queue = &state.session(client_id).expect("a session").queue;
            let topic = |entry: &log::QueueEntry| {
                let message = entry.queued.as_ref()?.message.as_ref()?;
                Some(message.topic.clone())
            };
            queue
                .iter()
                .map(|(seq, entry)| (*seq, topic(entry)))
                .collect::<Vec<_>>()
        };
        assert_eq!(of(&restarted), of(&self.state));
        of(&self.state)
    }
}

fn message(topic: &str) -> log::Message {
    log::Message {
        topic: topic.into(),
        payload: Bytes::from_static(b"{}"),
        qos: 1,
        publisher: "tracker".into(),
        ..Default::default()
    }
}

fn inputs() -> Vec<String> {
    INPUTS.map(String::from).to_vec()
}

fn forget(devices: &[&str]) -> Body {
    Body::ForgetDevices(log::ForgetDevices {
        devices: devices.iter().map(|device| (*device).to_owned()).collect(),
        inputs: inputs(),
    })
}

fn erase(device: &str, after: &str, upto: &str) -> Body {
    Body::EraseQueued(log::EraseQueued {
        devices: vec![device.into()],
        inputs: inputs(),
        after: after.into(),
        upto: upto.into(),
        refuse_earlier: false,
    })
}

#[test]
fn all_retained_messages_of_a_device_are_cleared_and_subscribers_are_notified() {
    let mut shard = Shard::new();
    let own = [
        "gps/hel/truck/position",
        "gps/oulu/truck/position",
        "raw/truck/hel/tyres",
    ];
    let others = [
        "cmd/hel/truck/route",
        "gps/hel/bus/position",
        "gps/truck/bus/position",
    ];
    for topic in own.iter().chain(&others) {
        shard.retain(topic);
    }
    shard.report("hel", "truck");
    shard.effects.clear();
    shard.apply(forget(&["truck"]));
    assert_eq!(shard.retained(), others);
    let cleared = shard.effects.iter().filter_map(|effect| {
        let Effect::Event { event, .. } = effect else {
            return None;
        };
        match event.body.as_ref()? {
            log::event::Body::Message(message) if message.retain && message.payload.is_empty() => {
                Some(message)
            }
            _ => None,
        }
    });
    let cleared: Vec<&log::Message> = cleared.collect();
    let topics: Vec<&str> = cleared
        .iter()
        .map(|message| message.topic.as_str())
        .collect();
    assert_eq!(topics, [&["geo/hel/truck/position"], &own[..]].concat());
    // These messages tell that something is gone. They are not to be forgotten themselves.
    let devices = DeviceTopics::new(&inputs(), meridian_shard::DeviceKeys::BY_NAME);
    let of_device = cleared
        .iter()
        .filter(|message| devices.device_of(message).is_some());
    assert_eq!(of_device.count(), 0);
}

#[test]
fn only_the_device_of_the_named_region_is_forgotten_if_names_repeat() {
    let mut shard = Shard::new();
    shard.apply(Body::Settings(log::Settings {
        devices_by_region: true,
        max_future_ms: i64::MAX,
        ..Default::default()
    }));
    for region in ["hel", "oulu"] {
        shard.retain(&format!("gps/{region}/truck/position"));
        shard.report(region, "truck");
    }
    shard.apply(forget(&["hel/truck"]));
    assert_eq!(
        shard.retained(),
        ["geo/oulu/truck/position", "gps/oulu/truck/position"]
    );
}

/// A device cannot have such a name. The API takes any text.
#[test]
fn a_wildcard_forgets_no_device() {
    let mut shard = Shard::new();
    shard.retain("gps/hel/truck/position");
    shard.report("hel", "truck");
    let (_, connection) = shard.session("c", &[("gps/hel/truck/position", 1)]);
    shard.close("c", connection, 1);
    for name in ["+", "#", "", "truck/#", "$share/g/#"] {
        shard.apply(forget(&[name]));
        shard.apply(erase(name, "", "z"));
    }
    assert_eq!(shard.retained().len(), 2);
    assert_eq!(shard.queue("c").len(), 1);
}

#[test]
fn positions_alerts_and_own_messages_leave_the_queues_and_others_stay() {
    let mut shard = Shard::new();
    let messages = [
        ("geo/hel/truck/position", 1),
        ("geo/hel/bus/position", 1),
        ("geo/oulu/truck/alert/geofenceEnter/depot", 1),
        ("gps/hel/truck/position", 2),
        ("cmd/hel/truck/route", 1),
        ("raw/truck/hel/tyres", 1),
    ];
    for client in ["a", "b", "c"] {
        let (_, connection) = shard.session(client, &messages);
        // Nothing was sent, except to `b`, which is connected.
        if client != "b" {
            shard.close(client, connection, 1);
        }
    }
    let topics = DeviceTopics::new(&inputs(), meridian_shard::DeviceKeys::BY_NAME);
    let search = |shard: &Shard, after: &str| {
        let device_of = |message: &log::Message| topics.device_of(message).map(String::from);
        let found = shard.state.search_queues(after, 1, device_of);
        found.map(|found| (found.upto, found.devices.into_iter().collect::<Vec<_>>()))
    };
    let both = vec!["bus".to_owned(), "truck".to_owned()];
    assert_eq!(search(&shard, "a"), Some(("b".to_owned(), both)));
    assert_eq!(search(&shard, "c"), None);
    shard.apply(erase("truck", "a", "c"));
    assert_eq!(shard.queue("a").len(), messages.len(), "not in the range");
    let bus = (2, Some("geo/hel/bus/position".to_owned()));
    let command = (5, Some("cmd/hel/truck/route".to_owned()));
    // `b` may wait for the end of the QoS 2 flow, whose packet identifier it knows.
    let flow = (4, None);
    assert_eq!(shard.queue("b"), [bus.clone(), flow, command.clone()]);
    assert_eq!(shard.queue("c"), [bus, command]);
    // A range that ends before it begins is for no session.
    shard.apply(erase("truck", "b", ""));
    assert_eq!(shard.queue("a").len(), messages.len());
}

#[test]
fn messages_from_events_that_were_erased_since_are_not_queued() {
    let mut shard = Shard::new();
    let (session_epoch, _) = shard.session("c", &[]);
    let enqueue = |erasures| {
        let queued = log::QueuedMessage {
            message: Some(message("geo/hel/truck/position")),
            qos: 1,
            ..Default::default()
        };
        Body::Enqueue(log::Enqueue {
            source: "other".into(),
            upto: 1,
            items: vec![log::EnqueueItem {
                client_id: "c".into(),
                session_epoch,
                queued: Some(queued),
                ..Default::default()
            }],
            revision: 9,
            erasures,
            ..Default::default()
        })
    };
    let before = shard.state.erasures();
    shard.apply(Body::EraseQueued(log::EraseQueued {
        refuse_earlier: true,
        ..Default::default()
    }));
    assert_eq!(shard.apply(enqueue(before)), Reply::Stale);
    shard.state = ShardState::restore("s", FenceCatalog::default(), &shard.store);
    assert_eq!(shard.apply(enqueue(before)), Reply::Stale);
    assert!(shard.queue("c").is_empty());
    let now = shard.state.erasures();
    assert_eq!(shard.apply(enqueue(now)), Reply::Done);
    assert_eq!(shard.queue("c").len(), 1);
}
