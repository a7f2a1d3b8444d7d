//! S18: clients that do not read, or read too slowly.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Ack, Packet, PacketId, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login, Received, WAIT, publication};

/// The row of `client` in the list of slow clients, once `is_right` accepts it.
fn slow_row(
    broker: &Broker,
    client: &str,
    is_right: impl Fn(&serde_json::Value) -> bool,
) -> serde_json::Value {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let slow = broker.get("clients?slow=true");
        let rows = slow["data"].as_array().unwrap();
        let row = rows.iter().find(|row| row["client_id"] == client);
        if let Some(row) = row.filter(|row| is_right(row)) {
            return row.clone();
        }
        assert!(Instant::now() < deadline, "{slow}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn s18_a_reader_that_does_not_read_is_listed_with_what_waits_and_what_it_lost() {
    let broker = Broker::start("");
    let mut stuck = Client::tcp(broker.mqtt, Version::V5);
    stuck.login(Login::new("stuck"));
    stuck.subscribe(&["flood/#"], QoS::AtMostOnce);
    let mut brisk = Client::tcp(broker.mqtt, Version::V5);
    brisk.login(Login::new("brisk"));
    brisk.subscribe(&["calm/#"], QoS::AtLeastOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let payload = "x".repeat(200_000);
    // More than its mailbox holds; QoS 0 may use three quarters of 64 MiB.
    for _ in 0..330 {
        publisher.send("flood/x", &payload).unwrap();
    }
    publisher.publish("calm/x", "still here", QoS::AtLeastOnce);
    let messages = brisk.messages_at_least(1, Duration::from_millis(300));
    assert_eq!(messages.len(), 1, "its neighbour is served");
    let row = slow_row(&broker, "stuck", |row| row["dropped"].as_u64() > Some(0));
    assert!(row["waiting_bytes"].as_u64().unwrap() > 1 << 20, "{row}");
    assert!(row["waiting_messages"].as_u64().unwrap() > 5, "{row}");
    assert!(row["behind_ms"].as_u64().is_some(), "{row}");
    let slow = broker.get("clients?slow=true");
    assert_eq!(
        slow["data"].as_array().unwrap().len(),
        1,
        "only this one: {slow}"
    );
    assert!(broker.metrics().contains("reason=\"slow_consumer_qos0\""));
    let listed = std::process::Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["client", "list", "--slow", "--api"])
        .arg(format!("http://127.0.0.1:{}", broker.http))
        .output()
        .unwrap();
    let text = String::from_utf8(listed.stdout).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(lines[0].starts_with("client_id\twaiting_messages") && lines[1].starts_with("stuck\t"));
}

#[test]
fn s18_a_reader_that_does_not_read_is_taken_over_like_any_other() {
    let broker = Broker::start("");
    let mut stuck = Client::tcp(broker.mqtt, Version::V5);
    stuck.login(Login::new("stuck"));
    stuck.subscribe(&["flood/#"], QoS::AtMostOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let payload = "x".repeat(200_000);
    for _ in 0..60 {
        publisher.send("flood/x", &payload).unwrap();
    }
    slow_row(&broker, "stuck", |row| {
        row["waiting_bytes"].as_u64() > Some(1 << 20)
    });
    let mut again = Client::tcp(broker.mqtt, Version::V5);
    again.login(Login::new("stuck"));
    let deadline = Instant::now() + Duration::from_secs(15);
    while !broker.metrics().contains("\nmeridian_connections 2\n") {
        assert!(Instant::now() < deadline, "the old connection stays");
        std::thread::sleep(Duration::from_millis(100));
    }
    drop(stuck);
}

#[test]
fn s18_a_reader_that_does_not_acknowledge_is_behind_until_it_does() {
    let broker = Broker::start("");
    let mut lazy = Client::tcp(broker.mqtt, Version::V5);
    lazy.login(Login {
        receive_maximum: 1,
        ..Login::new("lazy")
    });
    lazy.subscribe(&["t"], QoS::AtLeastOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    for _ in 0..5 {
        publisher.publish("t", "m", QoS::AtLeastOnce);
    }
    let row = slow_row(&broker, "lazy", |row| {
        row["behind_ms"].as_u64() >= Some(1000)
    });
    assert_eq!(
        (row["waiting_messages"].as_u64(), row["dropped"].as_u64()),
        (Some(4), Some(0))
    );
    assert_eq!(
        lazy.messages_at_least(5, Duration::from_millis(500)).len(),
        5
    );
    let deadline = Instant::now() + Duration::from_secs(20);
    while broker.get("clients?slow=true")["data"] != serde_json::json!([]) {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Publishes numbers at QoS 1, many at a time, to some topics; each is acknowledged.
fn publish_numbers(publisher: &mut Client, numbers: std::ops::Range<usize>) {
    let numbers: Vec<usize> = numbers.collect();
    for some in numbers.chunks(500) {
        for (id, number) in (1..).zip(some) {
            let topic = format!("burst/{}", number % 10);
            let publish = publication(&topic, &number.to_string(), QoS::AtLeastOnce, id);
            publisher.send_packet(&publish).unwrap();
        }
        let answers = publisher.answers(some.len());
        assert!(answers.iter().all(|reason| !reason.is_error()));
    }
}

fn persistent(broker: &Broker, id: &str, clean: bool) -> Client {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let login = Login {
        clean,
        expiry_s: 1000,
        ..Login::new(id)
    };
    assert_eq!(client.login(login).reason, ReasonCode::Success);
    client
}

/// `max_queued` limits the messages that wait for an offline client. A connected client may have
/// more, because it may begin to read late.
#[test]
fn s18_a_connected_client_gets_a_whole_burst_and_an_offline_client_a_limited_queue() {
    let broker = Broker::start("[limits]\nmax_queued = 1000\n");
    let mut reader = persistent(&broker, "reader", true);
    reader.subscribe(&["burst/#"], QoS::AtLeastOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    publish_numbers(&mut publisher, 0..20_000);
    let burst = reader.messages_until(20_000);
    let numbers = burst.iter().map(|(_, number)| number.parse().unwrap());
    let mut numbers: Vec<usize> = numbers.collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..20_000));
    let session = || broker.get("clients/reader");
    broker.until("the last acknowledgements are in the log", || {
        session()["queued_messages"] == 0
    });
    drop(reader);
    broker.until("the reader is offline", || session()["connected"] == false);
    publish_numbers(&mut publisher, 0..3000);
    // The PUBACK of a message does not wait for the queues of its subscribers.
    broker.until("the queue has refused the rest", || {
        broker.metrics().contains("reason=\"queue_full\"} 2000")
    });
    let mut reader = persistent(&broker, "reader", false);
    reader.messages_until(1000);
    assert_eq!(reader.messages(Duration::from_millis(300)), []);
}

/// Packet identifiers of a queue repeat after 65,535 messages.
#[test]
fn s18_one_message_without_an_answer_keeps_no_later_one_out_of_the_queue() {
    let broker = Broker::start("[durability]\nfsync = false\n");
    let mut reader = persistent(&broker, "reader", true);
    reader.subscribe(&["burst/#"], QoS::AtLeastOnce);
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let mut first: Option<(PacketId, String)> = None;
    let mut got: BTreeMap<String, usize> = BTreeMap::new();
    for from in (0..67_000).step_by(1000) {
        publish_numbers(&mut publisher, from..from + 1000);
        while got.len() < from + 1000 {
            let packet = match reader.receive(2 * WAIT) {
                Received::Packet(packet) => *packet,
                other => panic!("{} came, then {other:?}", got.len()),
            };
            let Packet::Publish(publish) = packet else {
                continue;
            };
            let packet_id = publish.packet_id.unwrap();
            let payload = String::from_utf8(publish.payload.to_vec()).unwrap();
            *got.entry(payload.clone()).or_default() += 1;
            if first.is_none() {
                first = Some((packet_id, payload));
                continue;
            }
            let answer = Ack::new(packet_id, ReasonCode::Success);
            reader.send_packet(&Packet::PubAck(answer)).unwrap();
        }
    }
    // This message was sent once more, and each of the others once.
    let (_, first) = first.unwrap();
    got.retain(|_, times| *times > 1);
    assert_eq!(got, BTreeMap::from([(first, 2)]));
}

/// A client that has sent the first `bytes` of a PUBLISH of 1,000,000 bytes.
fn unfinished(broker: &Broker, number: usize, bytes: usize) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
    let connect = b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04";
    let connect = [&connect[..], format!("{number:04}").as_bytes()].concat();
    socket.write_all(&connect).unwrap();
    let publish = [&b"\x30\xC0\x84\x3D"[..], &b"x".repeat(bytes)].concat();
    let _closed_meanwhile = socket.write_all(&publish);
    socket
}

/// Clients that hold 35 MB, in packets that are too small to be refused. A node stops growing at
/// its limit, and without them it may fall below that again.
fn ballast(broker: &Broker) -> Vec<TcpStream> {
    Vec::from_iter((1000..1140).map(|number| unfinished(broker, number, 250_000)))
}

/// P28: each may let 64 MiB wait, and there may be thousands.
#[test]
fn readers_that_read_nothing_share_what_memory_there_is() {
    let broker = Broker::start("[limits]\nmax_memory = \"64MB\"\n");
    let mut publisher = Client::tcp(broker.mqtt, Version::V5);
    publisher.login(Login::new("publisher"));
    let payload = "x".repeat(200_000);
    let mut readers = Vec::new();
    let mut waiting = |id: &str| {
        let mut reader = Client::tcp(broker.mqtt, Version::V5);
        reader.login(Login::new(id));
        reader.subscribe(&[id], QoS::AtMostOnce);
        readers.push(reader);
        for _ in 0..400 {
            publisher.send(id, &payload).unwrap();
        }
        let row = slow_row(&broker, id, |row| row["dropped"].as_u64() > Some(0));
        row["waiting_bytes"].as_u64().unwrap()
    };
    let first = waiting("first");
    assert!(first > 20 << 20, "{first}");
    let _ballast = ballast(&broker);
    let deadline = Instant::now() + WAIT;
    while !broker.metrics().contains("\nmeridian_memory_short 1\n") {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(100));
    }
    let second = waiting("second");
    assert!(second < 8 << 20, "{second}");
}

/// P28: each may send a packet of 1 MB, and there may be thousands.
#[test]
fn large_packets_are_not_waited_for_where_memory_is_short() {
    let broker = Broker::start("[limits]\nmax_memory = \"64MB\"\n");
    let _waiting = Vec::from_iter((0..100).map(|number| unfinished(&broker, number, 900_000)));
    let _ballast = ballast(&broker);
    let deadline = Instant::now() + WAIT;
    while !broker.metrics().contains("\nmeridian_memory_short 1\n") {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut late = unfinished(&broker, 100, 900_000);
    late.set_read_timeout(Some(WAIT)).unwrap();
    let ended = late
        .read_to_end(&mut Vec::new())
        .map_err(|error| error.kind());
    let is_open = matches!(ended, Err(ErrorKind::WouldBlock | ErrorKind::TimedOut));
    assert!(!is_open, "the broker waits for the rest");
    let mut small = Client::tcp(broker.mqtt, Version::V5);
    small.login(Login::new("small"));
    assert!(!small.publish("t", "x", QoS::AtLeastOnce).is_error());
}
