//! A disk with too little free space: what the real binary still serves, and what it refuses.

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::client::{Client, Login, Received, WAIT};
use crate::support::{Broker, Cluster};

/// A configuration that requires `tenths` tenths of the currently free space.
fn wanting(tenths: u64) -> String {
    let volume = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let free = volume.f_bavail * volume.f_frsize;
    format!(
        "[durability]\nmin_free = \"{}MB\"\n",
        (free >> 20) * tenths / 10
    )
}

fn connect(broker: &Broker, version: Version, login: Login<'_>) -> Client {
    let mut client = Client::tcp(broker.mqtt, version);
    assert_eq!(client.login(login).reason, ReasonCode::Success);
    client
}

fn readyz(broker: &Broker) -> (u16, String) {
    let mut answer = ureq::get(format!("http://127.0.0.1:{}/readyz", broker.http))
        .config()
        .http_status_as_error(false)
        .build()
        .call()
        .unwrap();
    let body = answer.body_mut().read_to_string().unwrap();
    (answer.status().as_u16(), body)
}

fn metric(broker: &Broker, name: &str) -> f64 {
    let metrics = broker.metrics();
    let mut lines = metrics.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

fn reconfigure(broker: &mut Broker, more: &str) {
    broker.kill();
    let file = broker.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, config + more).unwrap();
    broker.restart();
}

/// Proves [MQTT-4.8.0-2 v3.1.1].
#[test]
fn with_little_disk_space_only_messages_that_must_be_stored_are_refused() {
    let broker = Broker::start(&wanting(14));
    let login = |id| Login {
        clean: false,
        expiry_s: 600,
        ..Login::new(id)
    };
    let mut publisher = connect(&broker, Version::V5, login("publisher"));
    let mut subscriber = connect(&broker, Version::V5, login("subscriber"));
    let granted = subscriber.subscribe(&["t/#"], QoS::AtLeastOnce);
    assert_eq!(granted, [ReasonCode::GrantedQoS1], "sessions go on");
    // The node notices the new leader after a moment.
    let deadline = Instant::now() + WAIT;
    while publisher.publish("before", "", QoS::AtLeastOnce) != ReasonCode::QuotaExceeded {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let answer = publisher.publish("t/1", "kept", qos);
        assert_eq!(answer, ReasonCode::QuotaExceeded);
    }
    publisher.send("t/1", "not kept").unwrap();
    publisher.send_packet(&Packet::PingReq).unwrap();
    assert_eq!(
        publisher.receive(WAIT),
        Received::Packet(Box::new(Packet::PingResp))
    );
    // The fix changes the state, so it would need the log.
    let fix = r#"{"ts":1764000000123,"lat":60.17,"lon":24.94}"#;
    let topic = "gps/hel/tram-1/position";
    let position = crate::support::client::publication(topic, fix, QoS::AtLeastOnce, 900);
    publisher.send_packet(&position).unwrap();
    assert_eq!(
        publisher.receive(WAIT),
        Received::Closed,
        "a device keeps its position only without a PUBACK"
    );
    // 3.1.1 has no reason codes, and an acknowledgement would be wrong, so the connection is
    // closed.
    let mut old = connect(&broker, Version::V311, Login::new("old"));
    let publication = crate::support::client::publication("t/1", "kept", QoS::AtLeastOnce, 1);
    old.send_packet(&publication).unwrap();
    assert_eq!(old.receive(WAIT), Received::Closed);
    let got = subscriber.messages_at_least(1, Duration::from_secs(1));
    assert_eq!(got, [("t/1".to_owned(), "not kept".to_owned())]);
    let (status, body) = readyz(&broker);
    assert!(status == 200 && body.contains("disk full"), "{body}");
    assert_eq!(metric(&broker, "meridian_disk_full"), 1.0);
    let free = metric(&broker, "meridian_disk_free_bytes");
    assert!(free < metric(&broker, "meridian_disk_min_free_bytes"));
    let nodes = broker.get("nodes");
    assert_eq!(nodes["data"][0]["disk"]["level"], "low");
    let complaints = broker.log().matches("The disk is getting full").count();
    assert_eq!(complaints, 1, "it is said once");
}

#[test]
fn with_little_disk_space_qos_0_for_a_sink_reaches_subscribers_from_mqtt_and_the_api() {
    let sink = "[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\ntopics = [\"t/#\"]\n";
    let broker = Broker::start(&(wanting(14) + sink));
    let mut client = connect(&broker, Version::V5, Login::new("client"));
    let from_api = |topic: &str, qos: u8| {
        let message = serde_json::json!({ "topic": topic, "payload": "api", "qos": qos });
        let request = ureq::post(broker.api("publish")).config();
        let request = request.http_status_as_error(false).build();
        let request = request.header("content-type", "application/json");
        request.send(message.to_string()).unwrap().status().as_u16()
    };
    broker.until("the log takes no publications", || {
        from_api("t/0", 1) == 503
    });
    client.subscribe(&["t/1"], QoS::AtMostOnce);
    assert_eq!(from_api("t/1", 0), 204);
    client.send("t/1", "mqtt").unwrap();
    let got = client.messages_until(2).into_iter();
    let payloads: Vec<String> = got.map(|(_, payload)| payload).collect();
    assert_eq!(payloads, ["api", "mqtt"]);
    let not_logged = r#"meridian_messages_dropped_total{reason="not_logged"}"#;
    assert_eq!(metric(&broker, not_logged), 2.0);
}

#[test]
fn a_nearly_full_disk_keeps_stored_messages() {
    let mut broker = Broker::start("");
    let mut client = connect(
        &broker,
        Version::V5,
        Login {
            clean: false,
            expiry_s: 600,
            ..Login::new("subscriber")
        },
    );
    client.subscribe(&["t/#"], QoS::AtLeastOnce);
    drop(client);
    let mut publisher = connect(&broker, Version::V5, Login::new("publisher"));
    let kept = publisher.publish("t/1", "kept", QoS::AtLeastOnce);
    assert_eq!(kept, ReasonCode::Success);
    drop(publisher);
    reconfigure(&mut broker, &wanting(40));
    let deadline = Instant::now() + 3 * WAIT;
    // The node never gets ready. Its API answers after its listeners have started.
    let metrics = format!("http://127.0.0.1:{}/metrics", broker.http);
    while ureq::get(&metrics).call().is_err() {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    let mut publisher = connect(&broker, Version::V5, Login::new("publisher"));
    let answer = publisher.publish("t/1", "too much", QoS::AtLeastOnce);
    assert_eq!(answer, ReasonCode::QuotaExceeded);
    let mut refused = Client::tcp(broker.mqtt, Version::V5);
    let answer = refused.login(Login {
        expiry_s: 600,
        ..Login::new("another")
    });
    assert!(answer.reason.is_error(), "its session would need the log");
    assert_eq!(readyz(&broker).0, 503);
    assert_eq!(metric(&broker, "meridian_disk_full"), 2.0);
    broker.terminate();
    assert!(broker.wait_until_stopped().success(), "{}", broker.log());
    let file = broker.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, config.split("[durability]").next().unwrap()).unwrap();
    broker.restart();
    broker.wait_until_ready();
    let mut subscriber = Client::tcp(broker.mqtt, Version::V5);
    let connack = subscriber.login(Login {
        clean: false,
        expiry_s: 600,
        ..Login::new("subscriber")
    });
    assert!(connack.session_present);
    let got = subscriber.messages_at_least(1, Duration::from_secs(2));
    assert_eq!(got, [("t/1".to_owned(), "kept".to_owned())]);
}

/// Adds to a file of another program, until only `megabytes` of the volume are free.
fn leave_free(volume: &Path, megabytes: u64) {
    let space = rustix::fs::statvfs(volume).unwrap();
    let bytes = (space.f_bavail * space.f_frsize).saturating_sub(megabytes << 20);
    let mut options = std::fs::File::options();
    let ballast = options.create(true).append(true);
    let mut ballast = ballast.open(volume.join("ballast")).unwrap();
    ballast.write_all(&vec![0; bytes as usize]).unwrap();
}

#[test]
fn a_full_small_volume_drops_only_the_events_that_no_session_waits_for() {
    const UNWANTED: u64 = 400;
    const WANTED: usize = 2000;
    // The queue has room for all references, but for copies of only a few messages.
    let config = "[sharding]\ndefault_shards = 1\n\
                  [limits]\npublish_rate = \"off\"\nmax_queued_bytes = \"500KB\"\n";
    // `min_free` is 32 MB, and the unwanted events may take 2 MB.
    let Some((broker, volume)) = Broker::start_on_volume(128, config) else {
        return;
    };
    let login = Login {
        clean: false,
        expiry_s: 600,
        ..Login::new("consumer")
    };
    let mut publisher = connect(&broker, Version::V5, Login::new("publisher"));
    // The node estimates the size of its events by this one at first.
    assert!(!publisher.publish("other", "", QoS::AtLeastOnce).is_error());
    connect(&broker, Version::V5, login).subscribe(&["wanted"], QoS::AtLeastOnce);
    let payload = "x".repeat(8000);
    for (topic, count) in [("other", UNWANTED as usize), ("wanted", WANTED)] {
        let message =
            |id| crate::support::client::publication(topic, &payload, QoS::AtLeastOnce, id);
        let window = Vec::from_iter((1..=20).map(message));
        for _ in 0..count / window.len() {
            publisher.send_packets(&window).unwrap();
            let answers = publisher.answers(window.len());
            assert!(!answers.iter().any(|it| it.is_error()), "{answers:?}");
        }
    }
    broker.until("the unwanted events are dropped", || {
        leave_free(&volume, 28);
        let shards = broker.get("shards");
        let mut shards = shards["data"].as_array().unwrap().iter();
        shards.any(|shard| shard["events_first"].as_u64() >= Some(UNWANTED))
    });
    // The leader shortens queues once a second.
    for _ in 0..25 {
        leave_free(&volume, 28);
        std::thread::sleep(Duration::from_millis(100));
    }
    std::fs::remove_file(volume.join("ballast")).unwrap();
    let mut consumer = connect(&broker, Version::V5, login);
    assert_eq!(consumer.messages_until(WANTED).len(), WANTED);
    broker.until("the node takes publications again", || {
        let mut publisher = connect(&broker, Version::V5, Login::new("publisher"));
        !publisher.publish("other", "", QoS::AtLeastOnce).is_error()
    });
}

#[test]
fn a_node_with_a_low_disk_leads_nothing_and_its_clients_are_served() {
    let mut cluster = Cluster::start(3, "");
    reconfigure(&mut cluster.nodes[1], &wanting(14));
    cluster.nodes[1].wait_until_ready();
    cluster.until(
        "node 2 to lead nothing, and everything to be led",
        |cluster| {
            let shards = cluster.nodes[0].get("shards");
            let shards = shards["data"].as_array().unwrap();
            let level = &cluster.nodes[1].get("nodes")["data"][1]["disk"]["level"];
            let led = |shard: &serde_json::Value| shard["leader"].is_u64() && shard["leader"] != 2;
            level == "low" && shards.iter().all(led)
        },
    );
    let mut publisher = connect(&cluster.nodes[1], Version::V5, Login::new("publisher"));
    for number in 0..20 {
        let answer = publisher.publish(&format!("t/{number}"), "kept", QoS::AtLeastOnce);
        assert!(!answer.is_error(), "{answer:?}");
    }
}
