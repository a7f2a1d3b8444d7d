//! S1–S12, S45, S46: packets that no correct client sends, byte by byte, and the required answers.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login};

/// More time than the broker needs for any of these cases.
const WAIT: Duration = Duration::from_secs(20);

fn text(text: &[u8]) -> Vec<u8> {
    let length = u16::try_from(text.len()).unwrap().to_be_bytes();
    [&length[..], text].concat()
}

/// A whole packet.
fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    let mut rest = body.len();
    while rest > 127 {
        packet.push(u8::try_from(rest % 128).unwrap() | 0x80);
        rest /= 128;
    }
    packet.push(u8::try_from(rest).unwrap());
    [packet, body.to_vec()].concat()
}

/// CONNECT of 5.0; `rest` follows its properties.
fn connect(flags: u8, properties: &[u8], rest: &[u8]) -> Vec<u8> {
    let mut length = packet(0, properties);
    length.remove(0);
    let head = [&text(b"MQTT")[..], &[5, flags, 0, 60]].concat();
    packet(
        0x10,
        &[head, length, text(b"hostile"), rest.to_vec()].concat(),
    )
}

fn publish(qos: u8, topic: &[u8]) -> Vec<u8> {
    let id: &[u8] = if qos > 0 { &[0, 7] } else { &[] };
    packet(0x30 | qos << 1, &[&text(topic), id, &[0], b"x"].concat())
}

fn subscribe(filter: &[u8], options: &[u8]) -> Vec<u8> {
    packet(0x82, &[&[0, 9, 0][..], &text(filter), options].concat())
}

/// The broker's answer to `bytes`: the first byte of each packet and its body, until the broker
/// closes or, after an answer, is silent.
struct Answer {
    packets: Vec<(u8, Vec<u8>)>,
    closed: bool,
}

fn exchange(broker: &Broker, bytes: &[u8]) -> Answer {
    let mut socket = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    // The broker may close the connection before it has read everything.
    let _closed_meanwhile = socket.write_all(bytes);
    let _closed_meanwhile = socket.write_all(&[0xC0, 0]);
    let mut answer = Answer {
        packets: Vec::new(),
        closed: false,
    };
    let mut input = Vec::new();
    loop {
        let mut buffer = [0; 4096];
        match socket.read(&mut buffer) {
            Ok(read @ 1..) => input.extend_from_slice(&buffer[..read]),
            Ok(0) | Err(_) => {
                answer.closed = true;
                return answer;
            }
        }
        while input.len() >= 2 && input.len() >= 2 + usize::from(input[1]) {
            assert!(input[1] < 128, "no answer is that long");
            let length = 2 + usize::from(input[1]);
            let rest = input.split_off(length);
            let whole = std::mem::replace(&mut input, rest);
            // PINGRESP: the broker has accepted everything before it.
            if whole[0] == 0xD0 {
                return answer;
            }
            answer.packets.push((whole[0], whole[2..].to_vec()));
        }
    }
}

/// The reason code of the packet with this first byte, which must be the last one before the end.
fn last_reason(answer: &Answer, first: u8, what: &str) -> u8 {
    assert!(answer.closed, "{what}: the connection is closed");
    let (last, body) = answer
        .packets
        .last()
        .unwrap_or_else(|| panic!("{what}: a reason"));
    assert_eq!(*last, first, "{what}: {:02x?}", answer.packets);
    if first == 0x20 { body[1] } else { body[0] }
}

/// CONNECT of 5.0 with a will.
fn with_will(properties: &[u8], topic: &[u8]) -> Vec<u8> {
    let mut length = packet(0, properties);
    length.remove(0);
    let will = [length, text(topic), text(b"x")].concat();
    connect(0x06, &[], &will)
}

/// Before a CONNECT, the client gets no answer [MQTT-3.1.0-1].
fn first_packets_are_not_answered(broker: &Broker) {
    for (what, bytes) in [
        ("S1: CONNACK first", vec![0x40, 2, 0, 1]),
        ("S1: PUBLISH first", vec![0x30, 0xFF, 0xFF, 0xFF, 0x7F]),
        (
            "S3: a length of five bytes",
            vec![0x10, 0x80, 0x80, 0x80, 0x80, 1],
        ),
        (
            "S2: 256 MB of 3.1.1",
            [&[0x10, 0xFF, 0xFF, 0xFF, 0x7F][..], &text(b"MQTT"), &[4]].concat(),
        ),
    ] {
        let answer = exchange(broker, &bytes);
        assert!(
            answer.closed && answer.packets.is_empty(),
            "{what}: {:02x?}",
            answer.packets
        );
    }
}

/// The CONNACK has the reason.
fn connects_are_refused(broker: &Broker) {
    let pairs = [&[0x26][..], &text(b"k"), &text(b"v")].concat();
    for (what, reasons, bytes) in [
        (
            "S2: 256 MB",
            &[0x95][..],
            [&[0x10, 0xFF, 0xFF, 0xFF, 0x7F][..], &text(b"MQTT"), &[5]].concat(),
        ),
        (
            "S7: a will with Receive Maximum, 3,000 times",
            &[0x81, 0x82],
            with_will(&[0x21, 0, 1].repeat(3000), b"w"),
        ),
        (
            "S9: 30,000 user properties",
            &[0x95],
            connect(2, &pairs.repeat(30_000), &[]),
        ),
        (
            "S11: a will at a filter",
            &[0x81, 0x82, 0x90],
            with_will(&[], b"a/#"),
        ),
    ] {
        let reason = last_reason(&exchange(broker, &bytes), 0x20, what);
        assert!(reasons.contains(&reason), "{what}: {reason:#04x}");
    }
}

/// The DISCONNECT has the reason.
fn packets_end_the_connection(broker: &Broker) {
    let slashes = vec![b'/'; 65_535];
    let alias = |alias: u16| {
        let property = [&[3, 0x23][..], &alias.to_be_bytes()].concat();
        packet(0x30, &[text(b"a"), property, b"x".to_vec()].concat())
    };
    for (what, reasons, bytes) in [
        (
            "S2: 256 MB",
            &[0x95][..],
            vec![0x30, 0xFF, 0xFF, 0xFF, 0x7F],
        ),
        (
            "S3: a length of five bytes",
            &[0x81],
            vec![0x30, 0x80, 0x80, 0x80, 0x80, 1],
        ),
        (
            "S3: properties of five bytes' length",
            &[0x81],
            packet(
                0x30,
                &[&text(b"a")[..], &[0x80, 0x80, 0x80, 0x80, 1]].concat(),
            ),
        ),
        (
            "S5: a filter without options",
            &[0x81],
            subscribe(b"a", &[]),
        ),
        (
            "S5: no filter at all",
            &[0x81, 0x82],
            packet(0x82, &[0, 9, 0]),
        ),
        (
            "S5: QoS 1 without an identifier",
            &[0x81],
            packet(0x32, &text(b"a")),
        ),
        ("S6: CONNACK", &[0x81, 0x82], vec![0x20, 3, 0, 0, 0]),
        ("S6: SUBACK", &[0x81, 0x82], vec![0x90, 4, 0, 1, 0, 0]),
        ("S6: PINGRESP", &[0x81, 0x82], vec![0xD0, 0]),
        ("S10: 65,535 levels", &[0x90], publish(0, &slashes)),
        ("S11: no topic", &[0x81, 0x82], publish(0, b"")),
        (
            "S11: a filter as topic",
            &[0x81, 0x82, 0x90],
            publish(0, b"a/#"),
        ),
        (
            "S11: NUL in a topic",
            &[0x81, 0x82, 0x90],
            publish(0, b"a\0b"),
        ),
        (
            "S45: no local on a shared subscription",
            &[0x82],
            subscribe(b"$share/g/a", &[4]),
        ),
        ("S46: alias 0", &[0x94], alias(0)),
        ("S46: alias 65,535", &[0x94], alias(65_535)),
    ] {
        let answer = exchange(broker, &[connect(2, &[], &[]), bytes].concat());
        assert_eq!(answer.packets[0].0, 0x20, "{what}: CONNACK");
        let reason = last_reason(&answer, 0xE0, what);
        assert!(reasons.contains(&reason), "{what}: {reason:#04x}");
    }
}

/// The SUBACK has the reason.
fn filters_are_refused(broker: &Broker) {
    for (what, reason, bytes) in [
        (
            "S10: 32,767 wildcards",
            0x8F,
            subscribe(&b"+/".repeat(32_767), &[0]),
        ),
        ("S45: no share name", 0x8F, subscribe(b"$share//a", &[0])),
        (
            "S45: a wildcard as share name",
            0x8F,
            subscribe(b"$share/+/a", &[0]),
        ),
    ] {
        let answer = exchange(broker, &[connect(2, &[], &[]), bytes].concat());
        let (first, suback) = answer.packets.last().unwrap();
        assert_eq!((*first, suback.last()), (0x90, Some(&reason)), "{what}");
    }
}

/// S12: clients cannot publish to the server's own topics, and nothing is retained there.
fn own_topics_of_the_server_are_refused(broker: &Broker) {
    for topic in [&b"$SYS/broker/version"[..], b"$boom"] {
        let answer = exchange(broker, &[connect(2, &[], &[]), publish(1, topic)].concat());
        let (first, puback) = answer.packets.last().unwrap();
        assert_eq!((*first, puback.get(2)), (0x40, Some(&0x87)), "{topic:?}");
    }
    let reason = last_reason(
        &exchange(broker, &with_will(&[], b"$CONTROL/x")),
        0x20,
        "S12: a will",
    );
    assert_eq!(reason, 0x87);
}

#[test]
fn s1_to_s12_invalid_packets_are_refused_with_a_reason_and_affect_no_other_client() {
    let broker = Broker::start("");
    let mut neighbour = Client::tcp(broker.mqtt, Version::V5);
    neighbour.login(Login::new("neighbour"));
    neighbour.subscribe(&["#"], QoS::AtMostOnce);
    first_packets_are_not_answered(&broker);
    connects_are_refused(&broker);
    packets_end_the_connection(&broker);
    filters_are_refused(&broker);
    own_topics_of_the_server_are_refused(&broker);
    assert_eq!(
        neighbour.messages(Duration::from_millis(500)),
        [],
        "nothing of it was a message"
    );
    neighbour.send("served", "still").unwrap();
    let served = ("served".to_owned(), "still".to_owned());
    assert_eq!(neighbour.messages_until(1), [served]);
}

/// The broker only reads the part of a packet that has arrived; the rest completes it.
#[test]
fn s4_a_packet_in_many_pieces_is_waited_for() {
    let broker = Broker::start("");
    let mut socket = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
    socket.set_read_timeout(Some(WAIT)).unwrap();
    socket.set_nodelay(true).unwrap();
    socket.write_all(&connect(2, &[], &[])).unwrap();
    let body = [&text(b"a")[..], &[0, 7, 0], &[b'x'; 200]].concat();
    for piece in packet(0x32, &body).chunks(3) {
        socket.write_all(piece).unwrap();
        std::thread::sleep(Duration::from_millis(1));
    }
    let mut answer = Vec::new();
    // PUBACK, after any CONNACK.
    while !answer.ends_with(&[0x40, 2, 0, 7]) && !answer.ends_with(&[0x40, 3, 0, 7, 0x10]) {
        let mut buffer = [0; 256];
        let read = socket.read(&mut buffer).unwrap();
        assert!(read > 0, "closed after {answer:02x?}");
        answer.extend_from_slice(&buffer[..read]);
    }
}

/// An invalid position is acknowledged, its error is published, and it moves nothing.
#[test]
fn s29_s30_numbers_and_nesting_that_are_no_position_move_nothing() {
    let broker = Broker::start("");
    let mut watcher = Client::tcp(broker.mqtt, Version::V5);
    watcher.login(Login::new("watcher"));
    watcher.subscribe(&["geo/x/d/rejected"], QoS::AtLeastOnce);
    let mut device = Client::tcp(broker.mqtt, Version::V5);
    device.login(Login::new("d"));
    let mut publish = |payload: &str| {
        let reason = device.publish("gps/x/d/position", payload, QoS::AtLeastOnce);
        assert!(
            matches!(
                reason,
                ReasonCode::Success | ReasonCode::NoMatchingSubscribers
            ),
            "{payload:.60}: {reason:?}"
        );
    };
    publish(r#"{"ts":1700000000000,"lat":60.5,"lon":24.5}"#);
    let fix = |ts: &str, lat: &str, lon: &str| format!(r#"{{"ts":{ts},"lat":{lat},"lon":{lon}}}"#);
    let now = "1700000001000";
    let digits = "9".repeat(10_000);
    let deep = format!("{}{}", "[".repeat(10_000), "]".repeat(10_000));
    let hostile = [
        fix(now, "NaN", "24"),
        fix(now, "1e999", "24"),
        fix(now, "\"52.5\"", "24"),
        fix(now, "91", "24"),
        fix(now, "60", "181"),
        fix(now, &digits, "24"),
        fix(now, "60", &deep),
        fix(&digits, "60", "24"),
        fix("253402300799000", "60", "24"),
        deep.clone(),
        format!(
            r#"{{"ts":{now},"lat":60,"lon":24,"attrs":{}}}"#,
            r#"{"a":"#.repeat(10_000)
        ),
        "{".to_owned(),
        String::from("\0"),
    ];
    for payload in &hostile {
        publish(payload);
    }
    let reports = watcher.messages_until(hostile.len());
    assert_eq!(reports.len(), hostile.len());
    let position = broker.get("positions/d");
    assert_eq!(
        (&position["lat"], &position["lon"]),
        (&60.5.into(), &24.5.into()),
        "{position}"
    );
    assert!(!broker.log().contains("panicked"), "{}", broker.log());
}
