//! Retained messages: the quota of each user, and the effect of rights that are taken away.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::access::{Files, REVOKED, connected};
use crate::support::client::{Client, Login, WAIT};
use crate::support::{Broker, Cluster};

/// No message arrives later than this.
const SILENCE: Duration = Duration::from_millis(700);

/// The topics with retained messages, as a new subscriber receives them. `count` are expected.
fn retained(broker: &Broker, count: usize) -> BTreeSet<String> {
    let mut reader = connected(broker, Version::V5, Login::with("reader", "bert", "pb"));
    let granted = reader.subscribe(&["#"], QoS::AtLeastOnce);
    assert_eq!(granted, [ReasonCode::GrantedQoS1]);
    let messages = reader.messages_at_least(count, SILENCE);
    messages.into_iter().map(|(topic, _)| topic).collect()
}

fn set(topics: &[&str]) -> BTreeSet<String> {
    topics.iter().map(|topic| (*topic).to_owned()).collect()
}

fn with_users(files: &Files, more: &str) -> Broker {
    let users = files.users(&[("anna", "pa"), ("bert", "pb")]);
    Broker::start(&format!(
        "[auth]\nallow_anonymous = true\nusers_file = {users:?}\n{more}"
    ))
}

#[test]
fn s17_nothing_more_is_retained_while_the_process_takes_more_memory_than_it_may() {
    let broker = Broker::start("[limits]\nmax_memory = \"200MB\"\n");
    let mut client = connected(&broker, Version::V5, Login::new("greedy"));
    let payload = "x".repeat(250_000);
    let mut retain = |number: usize, payload: &str| {
        client.retain(&format!("flood/{number}"), payload, QoS::AtLeastOnce)
    };
    let refused = (0..3000).find(|number| retain(*number, &payload).is_error());
    assert!(refused.is_some(), "750 MB are kept");
    assert!(broker.metrics().contains("\nmeridian_memory_short 1\n"));
    // These publications need no additional room.
    assert!(!retain(0, "short").is_error());
    assert!(!retain(1, "").is_error());
    assert!(!client.publish("t", "live", QoS::AtLeastOnce).is_error());
}

#[test]
fn s17_the_retained_messages_of_a_user_are_limited_and_cleared_ones_make_room() {
    let files = Files::new();
    let mut broker = with_users(&files, "[limits]\nmax_retained_per_user = 5\n");
    let (yes, no) = (ReasonCode::NoMatchingSubscribers, ReasonCode::QuotaExceeded);
    let is_granted = |reason: ReasonCode| [ReasonCode::Success, yes].contains(&reason);
    let anna = |id| connected(&broker, Version::V5, Login::with(id, "anna", "pa"));
    let (mut one, mut two) = (anna("one"), anna("two"));
    // Each goes to a shard of its own; all clients of a user share the quota.
    for number in 0..5 {
        let client = if number % 2 == 0 { &mut one } else { &mut two };
        let reason = client.retain(&format!("flood/{number}"), "x", QoS::AtLeastOnce);
        assert!(is_granted(reason), "{reason:?}");
    }
    for (number, qos) in [(5, QoS::AtLeastOnce), (6, QoS::ExactlyOnce)] {
        assert_eq!(two.retain(&format!("flood/{number}"), "x", qos), no);
    }
    // An update of a retained message, and a message that is not retained, need no room.
    assert!(is_granted(two.retain("flood/0", "y", QoS::AtLeastOnce)));
    assert!(is_granted(two.publish("flood/7", "y", QoS::AtLeastOnce)));
    // Other users have their own quota.
    let mut other = connected(&broker, Version::V5, Login::with("other", "bert", "pb"));
    assert!(is_granted(other.retain("others/0", "x", QoS::AtLeastOnce)));
    let all = [
        "flood/0", "flood/1", "flood/2", "flood/3", "flood/4", "others/0",
    ];
    assert_eq!(retained(&broker, all.len()), set(&all));
    // 3.1.1 has no reason codes: the message is acknowledged, and dropped.
    let mut v3 = connected(&broker, Version::V311, Login::with("v3", "anna", "pa"));
    assert_eq!(
        v3.retain("flood/8", "x", QoS::AtLeastOnce),
        ReasonCode::Success
    );
    assert_eq!(retained(&broker, all.len()), set(&all));
    // A will finds no room either, but current subscribers get it.
    let mut reader = connected(&broker, Version::V5, Login::with("listens", "bert", "pb"));
    reader.subscribe(&["wills/#"], QoS::AtLeastOnce);
    let will = Login {
        will: Some(("wills/1", 0)),
        will_retain: true,
        ..Login::with("mortal", "anna", "pa")
    };
    drop(connected(&broker, Version::V5, will));
    let messages = reader.messages_at_least(1, Duration::from_secs(3));
    assert_eq!(messages, [("wills/1".to_owned(), "will".to_owned())]);
    assert_eq!(retained(&broker, all.len()), set(&all));
    assert!(
        broker
            .metrics()
            .contains("meridian_messages_dropped_total{reason=\"retained_quota\"} 4")
    );
    // Publishing to another user's topic makes the message one's own, and needs room for it.
    assert_eq!(one.retain("others/0", "mine", QoS::AtLeastOnce), no);
    assert!(is_granted(other.retain(
        "flood/4",
        "mine",
        QoS::AtLeastOnce
    )));
    assert!(is_granted(one.retain("flood/9", "x", QoS::AtLeastOnce)));
    assert_eq!(one.retain("flood/10", "x", QoS::AtLeastOnce), no);
    // The owners are known after a kill, and clearing a message makes room.
    drop((one, two));
    broker.kill_and_restart();
    let mut one = connected(&broker, Version::V5, Login::with("one", "anna", "pa"));
    assert_eq!(one.retain("flood/10", "x", QoS::AtLeastOnce), no);
    assert!(is_granted(one.retain("flood/9", "", QoS::AtLeastOnce)));
    assert!(is_granted(one.retain("flood/10", "x", QoS::AtLeastOnce)));
}

#[test]
fn s17_the_limit_of_retained_messages_also_holds_for_concurrent_publications() {
    let files = Files::new();
    let broker = with_users(&files, "[limits]\nmax_retained_per_user = 100\n");
    let mut clients =
        ["f0", "f1", "f2"].map(|id| connected(&broker, Version::V5, Login::with(id, "anna", "pa")));
    for number in 0..200 {
        for (at, client) in clients.iter_mut().enumerate() {
            client.send_retained(&format!("flood/{at}/{number}"), "x", QoS::AtLeastOnce);
        }
    }
    let answers = clients.iter_mut().flat_map(|client| client.answers(200));
    let (granted, refused): (Vec<_>, Vec<_>) = answers.partition(|reason| !reason.is_error());
    let is_quota = |reason: &ReasonCode| *reason == ReasonCode::QuotaExceeded;
    assert!(refused.iter().all(is_quota), "{refused:?}");
    assert!((50..=100).contains(&granted.len()), "{}", granted.len());
    // One at a time, messages fill the remaining room exactly.
    let mut more = 0;
    while !clients[0]
        .retain(&format!("more/{more}"), "x", QoS::AtLeastOnce)
        .is_error()
    {
        more += 1;
    }
    assert_eq!(granted.len() + more, 100);
    let shards = broker.get("shards");
    let shards = shards["data"].as_array().unwrap().iter();
    let retained: u64 = shards
        .map(|shard| shard["retained"].as_u64().unwrap())
        .sum();
    assert_eq!(retained, 100);
}

/// The queue holds twenty of them, and the slowest client takes three at a time.
#[test]
fn s17_a_subscriber_gets_all_that_is_retained_however_little_it_takes_at_once() {
    let broker = Broker::start("[limits]\nmax_queued = 20\n");
    let mut publisher = connected(&broker, Version::V5, Login::new("publisher"));
    for number in 0..500 {
        publisher.send_retained(&format!("kept/{number}"), "old", QoS::AtLeastOnce);
    }
    publisher.answers(500);
    for (id, expiry_s, qos) in [
        ("live-0", 0, QoS::AtMostOnce),
        ("live-1", 0, QoS::AtLeastOnce),
        ("persistent", 100, QoS::AtLeastOnce),
    ] {
        let login = Login {
            expiry_s,
            receive_maximum: 3,
            ..Login::new(id)
        };
        let mut reader = connected(&broker, Version::V5, login);
        reader.subscribe(&["kept/#"], qos);
        // The message is retained when its turn comes, and is also delivered as an event.
        let again = format!("new for {id}");
        publisher.retain("kept/99", &again, QoS::AtLeastOnce);
        let messages = reader.messages_at_least(500, SILENCE);
        let topics: BTreeSet<&str> = messages.iter().map(|(topic, _)| topic.as_str()).collect();
        assert_eq!(topics.len(), 500, "{id}");
        let news = messages.iter().filter(|(_, payload)| *payload == again);
        assert_eq!(news.count(), 1, "{id}");
        assert!(messages.len() <= 501, "{id}: {}", messages.len());
    }
}

/// S16, S18: each filter matches everything, and the client reads nothing.
#[test]
fn s16_retained_messages_for_many_filters_take_no_memory_until_the_client_reads_them() {
    let broker = Broker::start("");
    let mut publisher = connected(&broker, Version::V5, Login::new("publisher"));
    let payload = "x".repeat(64 << 10);
    for number in 0..100 {
        let topic = format!("a/b/c/d/e/f/{number}");
        assert!(
            !publisher
                .retain(&topic, &payload, QoS::AtLeastOnce)
                .is_error()
        );
    }
    let filters: Vec<String> = (0..64_u32)
        .map(|which| {
            let levels = ["a", "b", "c", "d", "e", "f"].into_iter().enumerate();
            let levels = levels.map(|(at, level)| if which >> at & 1 == 0 { level } else { "+" });
            levels.chain(["+"]).collect::<Vec<_>>().join("/")
        })
        .collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    let before = broker.resident();
    for (id, qos) in [("zero", QoS::AtMostOnce), ("one", QoS::AtLeastOnce)] {
        let mut reader = connected(&broker, Version::V5, Login::new(id));
        let granted = reader.subscribe(&filters, qos);
        assert!(granted.iter().all(|reason| !reason.is_error()));
        std::thread::sleep(Duration::from_secs(1));
        let more = broker.resident().saturating_sub(before) >> 20;
        assert!(more < 100, "{id}: {more} MB for 400 MB that wait");
    }
}

const ALL: &str = "[[rule]]\nusers = [\"bert\"]\nsubscribe = [\"#\"]\npublish = [\"kept/bert\"]\n[[rule]]\nusers = [\"anna\"]\npublish = [\"kept/%c\", \"lost/#\"]\n";
const LESS: &str = "[[rule]]\nusers = [\"bert\"]\nsubscribe = [\"#\"]\npublish = [\"kept/bert\", \"lost/#\"]\n[[rule]]\nusers = [\"anna\"]\npublish = [\"kept/%c\"]\n";

#[test]
fn s21_retained_messages_are_cleared_with_the_right_to_publish_them_if_so_configured() {
    for purges in [true, false] {
        let files = Files::new();
        let acl = files.write("acl.toml", ALL);
        let mut broker = with_users(
            &files,
            &format!("acl_file = {acl:?}\npurge_retained = {purges}\n"),
        );
        let mut anna = connected(&broker, Version::V5, Login::with("a", "anna", "pa"));
        let mut bert = connected(&broker, Version::V5, Login::with("b", "bert", "pb"));
        bert.subscribe(&["lost/#"], QoS::AtLeastOnce);
        for topic in ["kept/a", "lost/1", "lost/2", "lost/deep/3"] {
            assert!(!anna.retain(topic, "x", QoS::AtLeastOnce).is_error());
        }
        assert_eq!(bert.messages_at_least(3, SILENCE).len(), 3);
        assert!(!bert.retain("kept/bert", "x", QoS::AtLeastOnce).is_error());
        let all = set(&["kept/a", "kept/bert", "lost/1", "lost/2", "lost/deep/3"]);
        assert_eq!(retained(&broker, all.len()), all);
        // An access file without any rule may be a mistake: it clears no messages.
        files.write("acl.toml", "");
        std::thread::sleep(REVOKED);
        files.write("acl.toml", ALL);
        std::thread::sleep(REVOKED);
        assert_eq!(retained(&broker, all.len()), all);
        files.write("acl.toml", LESS);
        if !purges {
            std::thread::sleep(REVOKED);
            assert_eq!(retained(&broker, all.len()), all);
            continue;
        }
        let left = set(&["kept/a", "kept/bert"]);
        let deadline = Instant::now() + WAIT;
        while retained(&broker, 2) != left {
            assert!(Instant::now() < deadline, "{:?}", retained(&broker, 2));
        }
        assert!(
            broker
                .metrics()
                .contains("meridian_retained_purged_total 3"),
            "{}",
            broker.metrics()
        );
        // Users with the right to publish there are not affected.
        let mut bert = connected(&broker, Version::V5, Login::with("b", "bert", "pb"));
        assert!(
            !bert
                .retain("lost/1", "of bert", QoS::AtLeastOnce)
                .is_error()
        );
        broker.kill_and_restart();
        std::thread::sleep(Duration::from_secs(3));
        assert_eq!(
            retained(&broker, 3),
            set(&["kept/a", "kept/bert", "lost/1"])
        );
    }
}

#[test]
fn s21_retained_messages_of_a_cluster_are_cleared_wherever_their_shard_is_led() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa"), ("bert", "pb")]);
    let acl = files.write("acl.toml", ALL);
    let cluster = Cluster::start(
        3,
        &format!("[auth]\nusers_file = {users:?}\nacl_file = {acl:?}\npurge_retained = true\n"),
    );
    let mut anna = connected(
        &cluster.nodes[2],
        Version::V5,
        Login::with("a", "anna", "pa"),
    );
    for number in 0..20 {
        let reason = anna.retain(&format!("lost/{number}"), "x", QoS::AtLeastOnce);
        assert!(!reason.is_error(), "{reason:?}");
    }
    assert!(!anna.retain("kept/a", "x", QoS::AtLeastOnce).is_error());
    assert_eq!(retained(&cluster.nodes[0], 21).len(), 21);
    files.write("acl.toml", LESS);
    let deadline = Instant::now() + WAIT;
    for node in &cluster.nodes {
        while retained(node, 1) != set(&["kept/a"]) {
            assert!(Instant::now() < deadline, "{:?}", retained(node, 1));
        }
    }
}

/// S15, S17: otherwise clients could avoid a quota by not authenticating.
#[test]
fn anonymous_clients_share_the_quota_of_one_user_if_so_configured() {
    let limits = "[limits]\nmax_retained_per_user = 3\nmax_sessions_per_user = 2\n";
    let broker = Broker::start(limits);
    let open = |id: &str| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let login = Login {
            expiry_s: 100,
            ..Login::new(id)
        };
        (client.login(login).reason, client)
    };
    let mut clients = [open("a"), open("b")];
    assert!(clients.iter().all(|(reason, _)| !reason.is_error()));
    assert_eq!(open("c").0, ReasonCode::QuotaExceeded);
    // The last message replaces the existing one.
    for (at, topic, fits) in [
        (0, "kept/1", true),
        (0, "kept/2", true),
        (1, "kept/3", true),
        (1, "kept/4", false),
        (1, "kept/1", true),
    ] {
        let reason = clients[at].1.retain(topic, "x", QoS::AtLeastOnce);
        assert_eq!(!reason.is_error(), fits, "{topic}: {reason:?}");
    }
}
