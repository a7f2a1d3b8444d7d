//! Live subscribers while shards are applied, restored from a snapshot, and moved.

use std::collections::VecDeque;
use std::task::{Context, Waker};

use bytes::Bytes;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_proto::NodeId;
use meridian_raft::Transport;
use meridian_shard::{ConnectionEpoch, FenceCatalog, MemoryStore, NodeRun};

use super::*;
use crate::delivery::{OfflineQueueLimit, RedeliveryQueue};
use crate::geo::FixHistory;
use crate::limits::DefaultLimit;
use crate::peers::Peers;
use crate::router::{CurrentMap, Owner, Reach, RoutedMessage, ShardMap};
use crate::session::{
    ConnectionId, Mail, MailboxLimits, MessageSource, Route, RouteOptions, SessionHandle,
    SessionHome, Subscriptions,
};

fn effects() -> ShardEffects {
    let map = ShardMap::new(vec!["gps".into()], &["hel".into()], 1, None);
    let nothing = MemoryStore::default();
    let state = ShardState::restore("hel", FenceCatalog::default(), &nothing);
    let registry = Arc::new(Registry::default());
    let dispatch = Arc::new(Dispatch {
        peers: Peers::new(Transport::alone(NodeId(1)), 1),
        subscriptions: Subscriptions::default(),
        limits: MailboxLimits {
            messages_max: 10,
            bytes_max: 1000,
        },
        offline_queue: OfflineQueueLimit::new(DefaultLimit::given(10), Arc::default()),
        memory: Arc::default(),
        redeliveries: RedeliveryQueue::channel().0,
        counters: Arc::default(),
        clocks: Arc::default(),
        fix_history: FixHistory::default(),
    });
    ShardEffects {
        shard: ShardIndex(0),
        tail: Arc::new(EventTail::new(Arc::default())),
        relayed: Arc::default(),
        excerpt: Arc::default(),
        dispatch: Arc::clone(&dispatch),
        registry: Arc::clone(&registry),
        routes: SessionRoutes {
            shard: ShardIndex(0),
            state: Arc::new(Mutex::new(state)),
            current_map: Arc::new(CurrentMap::new(map)),
            registry,
            dispatch,
            run: NodeRun {
                node: NodeId(1),
                boot: 1,
            },
        },
        leading: Arc::new(Leading::new()),
        follow_ups: FollowUps::channel().0,
        started: AtomicBool::new(false),
        sources: Mutex::default(),
    }
}

fn connection() -> ConnectionId {
    ConnectionId::numbered(7)
}

/// A live subscriber, connected.
fn subscriber(effects: &ShardEffects, id: &str, filter: &'static str) -> Arc<SessionHandle> {
    let session = Arc::new(SessionHandle::new(id, None));
    session.open(connection(), None);
    session
        .filters
        .lock()
        .insert(TopicFilter::from_static(filter));
    effects
        .registry
        .replace(Arc::clone(&session), &effects.dispatch.subscriptions);
    session
}

fn is_told_to_end(session: &SessionHandle) -> bool {
    let mut mail = VecDeque::new();
    let mut context = Context::from_waker(Waker::noop());
    let _taken = session.poll_take(connection(), &mut mail, &mut context);
    mail.iter()
        .any(|mail| matches!(mail, Mail::End(ReasonCode::ServerBusy)))
}

fn apply(effects: &ShardEffects, command: log::command::Body) {
    let entry = log::Entry {
        proposed_at_ms: 1,
        commands: vec![log::Command {
            body: Some(command),
            ..Default::default()
        }],
        ..Default::default()
    };
    let mut state = effects.routes.state.lock();
    state.apply(entry, &mut MemoryStore::default(), &mut Vec::new());
}

/// Returns the record of session `c`.
fn record(effects: &ShardEffects) -> log::Session {
    let state = effects.routes.state.lock();
    state.session("c").expect("it is open").record.clone()
}

/// The session of `record`, with its connection on this node.
fn connected(record: &log::Session, has_queue: bool) -> Arc<SessionHandle> {
    let home = SessionHome {
        shard: ShardIndex(0),
        epoch: SessionEpoch(record.epoch),
        has_queue,
    };
    let session = Arc::new(SessionHandle::new("c", Some(home)));
    let epoch = ConnectionEpoch(record.connection_epoch);
    session.open(connection(), Some(epoch));
    session
}

/// Otherwise this node would send the messages of that connection again without DUP.
#[test]
fn a_connection_on_another_node_is_noticed_though_the_client_has_already_returned() {
    let open = |node| {
        log::command::Body::OpenSession(log::OpenSession {
            client_id: "c".into(),
            expiry_s: 60,
            node,
            boot: 1,
            heard: u64::MAX,
            ..Default::default()
        })
    };
    for is_snapshot in [true, false] {
        let effects = effects();
        apply(&effects, open(1));
        let session = connected(&record(&effects), true);
        (effects.registry).replace(Arc::clone(&session), &effects.dispatch.subscriptions);
        session.note_taken(5);
        effects.restored();
        assert_eq!(session.sent_upto(), Some(5), "nothing has changed");
        let opened = [2, 1].map(|node| {
            apply(&effects, open(node));
            Effect::SessionOpened {
                client_id: "c".into(),
                connection_epoch: ConnectionEpoch(record(&effects).connection_epoch),
            }
        });
        if is_snapshot {
            effects.restored();
        } else {
            effects.effects(opened.into());
        }
        assert_eq!(session.sent_upto(), None, "snapshot: {is_snapshot}");
    }
}

fn publish(effects: &ShardEffects) {
    let message = log::Message {
        topic: "gps/hel/x".into(),
        qos: 1,
        ..Default::default()
    };
    let publish = log::Publish {
        message: Some(message),
        once: None,
        lead: None,
    };
    apply(effects, log::command::Body::Publish(publish));
}

/// A snapshot fills the queues without an effect for each message.
#[test]
fn a_connected_client_checks_its_queue_after_a_snapshot_replaced_it() {
    for is_persistent in [false, true] {
        let effects = effects();
        let open = log::OpenSession {
            client_id: "c".into(),
            expiry_s: if is_persistent { 60 } else { 0 },
            node: 1,
            boot: 1,
            ..Default::default()
        };
        apply(&effects, log::command::Body::OpenSession(open));
        let record = record(&effects);
        let session = connected(&record, is_persistent);
        (effects.registry).replace(Arc::clone(&session), &effects.dispatch.subscriptions);
        assert!(!session.has_mail());
        effects.restored();
        assert!(session.is_online() && session.has_mail());
    }
}

/// Otherwise the broker would answer the client's pings forever and send it nothing else.
#[test]
fn a_connection_whose_end_a_snapshot_jumped_over_is_not_served_any_more() {
    let open = |expiry_s, boot| {
        log::command::Body::OpenSession(log::OpenSession {
            client_id: "c".into(),
            expiry_s,
            node: 1,
            boot,
            heard: u64::MAX,
            ..Default::default()
        })
    };
    let close = |expiry_s, connection_epoch| {
        log::command::Body::CloseSession(log::CloseSession {
            client_id: "c".into(),
            connection_epoch,
            expiry_s,
            ..Default::default()
        })
    };
    for (expiry_s, is_taken_over) in [(60, true), (60, false), (0, true), (0, false)] {
        let effects = effects();
        apply(&effects, open(expiry_s, 1));
        let record = record(&effects);
        let session = connected(&record, expiry_s > 0);
        (effects.registry).replace(Arc::clone(&session), &effects.dispatch.subscriptions);
        effects.restored();
        assert!(session.is_online(), "nothing has changed");
        apply(
            &effects,
            if is_taken_over {
                open(expiry_s, 2)
            } else {
                close(expiry_s, record.connection_epoch)
            },
        );
        effects.restored();
        assert!(
            !session.is_online(),
            "{expiry_s} s, taken over: {is_taken_over}"
        );
    }
}

/// A connection of this node whose session has the filter `gps/hel/x`, and the effect of its end.
fn subscribed_connection(effects: &ShardEffects) -> (Arc<SessionHandle>, Effect) {
    let open = log::OpenSession {
        client_id: "c".into(),
        expiry_s: 60,
        node: 1,
        boot: 1,
        ..Default::default()
    };
    apply(effects, log::command::Body::OpenSession(open));
    let record = record(effects);
    let subscription = log::Subscription {
        filter: "gps/hel/x".into(),
        ..Default::default()
    };
    let subscribe = log::Subscribe {
        client_id: "c".into(),
        session_epoch: record.epoch,
        subscriptions: vec![subscription],
        retained: Vec::new(),
        ..Default::default()
    };
    apply(effects, log::command::Body::Subscribe(subscribe));
    effects.restored();
    assert_eq!(effects.dispatch.subscriptions.len(), 1);
    let session = effects.registry.get("c").expect("the state has it");
    session.open(connection(), Some(ConnectionEpoch(record.connection_epoch)));
    let closed = Effect::SessionClosed {
        client_id: "c".into(),
        connection_epoch: ConnectionEpoch(record.connection_epoch),
    };
    (session, closed)
}

/// Otherwise the session would get no message of the subscription while this node leads its shard.
#[test]
fn a_subscription_whose_end_did_not_reach_the_log_goes_on_after_the_connection() {
    let effects = effects();
    let (session, closed) = subscribed_connection(&effects);
    let subscriptions = &effects.dispatch.subscriptions;
    // The connection handles UNSUBSCRIBE, and the home shard does not answer.
    let filter = TopicFilter::from_static("gps/hel/x");
    assert!(subscriptions.remove(&session, &filter));
    assert!(session.filters.lock().remove(&filter));
    effects.effects(vec![closed]);
    assert!(session.filters.lock().contains(&filter));
    assert_eq!(subscriptions.len(), 1);
}

#[test]
fn a_subscription_whose_change_did_not_reach_the_log_is_restored_after_the_connection() {
    let effects = effects();
    let (session, closed) = subscribed_connection(&effects);
    let subscriptions = &effects.dispatch.subscriptions;
    let filter = TopicFilter::from_static("gps/hel/x");
    let options = || {
        subscriptions
            .get(&session, &filter)
            .expect("a route")
            .options
    };
    let logged = options();
    let changed = RouteOptions {
        qos: QoS::ExactlyOnce,
        ..logged
    };
    let reach = Reach::One(ShardIndex(0));
    let route = Route::new(Arc::clone(&session), filter.clone(), changed, &reach);
    subscriptions.insert(Arc::new(route));
    session.note_replaced_route();
    effects.effects(vec![closed]);
    assert_eq!(options().qos, logged.qos);
}

#[test]
fn a_live_subscriber_is_disconnected_when_a_snapshot_jumps_over_events_of_his_shard() {
    let effects = effects();
    publish(&effects);
    let concerned = subscriber(&effects, "concerned", "gps/+/x");
    let elsewhere = subscriber(&effects, "elsewhere", "other/#");
    effects.restored();
    assert!(!is_told_to_end(&concerned), "that was the start");
    effects.restored();
    assert!(!is_told_to_end(&concerned), "nothing was jumped over");
    publish(&effects);
    effects.restored();
    assert!(is_told_to_end(&concerned));
    assert!(!is_told_to_end(&elsewhere));
}

#[test]
fn a_live_subscriber_is_disconnected_when_what_came_before_the_region_moved_would_come_later() {
    let seal = log::SealRegion {
        region: "hel".into(),
        roots: vec!["gps".into()],
        part: None,
    };
    let seal = log::Entry {
        commands: vec![log::Command {
            body: Some(log::command::Body::SealRegion(seal)),
            ..Default::default()
        }],
        ..Default::default()
    };
    let event = || Effect::Event {
        offset: Offset(0),
        event: Arc::new(log::Event::default()),
        record: Vec::new(),
    };
    for lags in [true, false] {
        let effects = effects();
        let nothing = MemoryStore::default();
        let mut source = ShardState::restore("default-0", FenceCatalog::default(), &nothing);
        if !lags {
            source.apply(seal.clone(), &mut MemoryStore::default(), &mut Vec::new());
        }
        effects.sources.lock().push(Arc::new(Mutex::new(source)));
        let subscriber = subscriber(&effects, "concerned", "gps/+/x");
        effects.effects(vec![event()]);
        assert_eq!(is_told_to_end(&subscriber), lags);
        effects.effects(vec![event()]);
        assert!(!is_told_to_end(&subscriber), "once");
    }
}

#[test]
fn a_live_subscriber_is_disconnected_when_topics_return_before_the_older_messages_are_here() {
    for is_behind in [true, false] {
        let effects = effects();
        let map = &effects.routes.current_map;
        if !is_behind {
            map.replace(map.get().with_stage(ShardIndex(0), MoveStage::Closing));
        }
        let subscriber = subscriber(&effects, "concerned", "gps/hel/x");
        let shard = "hel".to_owned();
        effects.effects(vec![Effect::TookBack { shard }]);
        assert_eq!(is_told_to_end(&subscriber), is_behind);
    }
}

/// A message that is in no log.
fn direct(payload: Bytes) -> RoutedMessage {
    RoutedMessage {
        topic: TopicName::from_static("t"),
        payload,
        qos: QoS::AtMostOnce,
        retain: false,
        properties: PublishProperties::default(),
        publisher: Text::from_static("c"),
        owner: Owner::default(),
        received_ms: 0,
    }
}

/// A connected live subscriber to `filter`.
fn listener(effects: &ShardEffects, filter: &'static str) -> Arc<SessionHandle> {
    let session = subscriber(effects, "listener", filter);
    let options = RouteOptions {
        qos: QoS::AtMostOnce,
        no_local: false,
        retain_as_published: false,
        subscription_id: None,
    };
    let filter = TopicFilter::from_static(filter);
    let reach = Reach::One(ShardIndex(0));
    let route = Route::new(Arc::clone(&session), filter, options, &reach);
    effects.dispatch.subscriptions.insert(Arc::new(route));
    session
}

#[test]
fn a_message_that_waits_for_a_stuck_client_keeps_only_its_own_memory() {
    let effects = effects();
    let slow = listener(&effects, "t");
    slow.backlog.note_stuck(true);
    let read = Bytes::from(vec![7; 64 << 10]);
    let message = direct(read.slice(..3));
    effects.dispatch.here(&message);
    drop(message);
    assert_eq!(slow.backlog_snapshot().messages, 1);
    assert!(read.is_unique());
}

#[test]
fn messages_that_a_slow_subscriber_loses_are_counted() {
    let effects = effects();
    let _slow = listener(&effects, "t");
    for _ in 0..10 {
        effects.dispatch.here(&direct(Bytes::new()));
    }
    // QoS 0 leaves a quarter of ten places free.
    assert_eq!(effects.dispatch.counters.dropped_total(), 2);
}

/// The choice of a member may come long after the event, for example after an election.
#[test]
fn the_successor_of_a_member_may_be_chosen_for_the_events_before_its_subscription() {
    let (effects, shard) = (effects(), ShardIndex(0));
    let subscriptions = &effects.dispatch.subscriptions;
    let filter = TopicFilter::from_static("$share/g/gps/hel/x");
    let join = |name, since| {
        let options = RouteOptions {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            subscription_id: None,
        };
        let session = Arc::new(SessionHandle::new(name, None));
        let reach = Reach::One(shard);
        let route = Route::new(Arc::clone(&session), filter.clone(), options, &reach);
        route.place(shard, Offset(since));
        subscriptions.insert(Arc::new(route));
        session
    };
    let message = log::Message {
        topic: "gps/hel/x".into(),
        ..Default::default()
    };
    let message = RoutedMessage::from_message(&message).unwrap();
    let members = |offset| {
        let offset = Offset(offset);
        let groups = subscriptions.groups(&message, MessageSource::Event { shard, offset });
        Vec::from_iter(
            groups
                .concat()
                .iter()
                .map(|it| it.session.client_id.to_string()),
        )
    };
    let old = join("old", 100);
    join("new", 1000);
    assert_eq!(members(500), ["old"]);
    assert!(subscriptions.remove(&old, &filter));
    assert_eq!(members(500), ["new"]);
    assert!(members(99).is_empty(), "the group had no member yet");
}
