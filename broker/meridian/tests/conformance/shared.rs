//! Shared subscriptions (5.0 §4.8.2). The server chooses the member that gets a message, so each
//! test first finds out which one it was.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{self, QoS};
use meridian_mqtt::reason::ReasonCode;

use crate::conformance::player::{BOTH, LIMITS, Stage, Version, broker, unique};
use crate::support::client::{Client, Login, Received, WAIT, publication};
use crate::support::{Broker, Cluster};

/// The member that has received a message, and its packet identifier.
fn receiving_member(stage: &mut Stage<'_>, members: &[char], first_byte: u8) -> (char, [u8; 2]) {
    let deadline = Instant::now() + WAIT;
    let mut got: Vec<(char, Vec<u8>)> = Vec::new();
    while got.is_empty() && Instant::now() < deadline {
        got.extend((members.iter()).filter_map(|id| Some((*id, stage.next_soon(*id)?))));
    }
    let [(member, packet)] = &got[..] else {
        panic!("one member gets it: {got:02x?}")
    };
    assert_eq!(packet[0], first_byte, "{packet:02x?}");
    let topic_bytes = usize::from(packet[3]);
    (*member, [packet[4 + topic_bytes], packet[5 + topic_bytes]])
}

/// Messages that a client gets before it acknowledges one: its Receive Maximum.
const SENT: usize = 1000;

const GROUP_OF_TWO: &str = "a HOW
    b HOW
    a subscribes '$share/g/@/t' 2
    b subscribes '$share/g/@/t' 2
    d hello";

/// Proves [MQTT-4.8.2-3].
#[test]
fn a_group_member_gets_messages_at_no_more_than_its_granted_qos() {
    let broker = broker();
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("granted"));
    stage.plays(
        "a hello
        a subscribes '$share/g/@/t' 1
        b hello
        b publishes '@/t' 2 \"two\"
        a < 32 L '@/t' #x 00 \"two\"
        b publishes '@/t' 0 \"zero\"
        a < 30 L '@/t' 00 \"zero\"",
    );
}

/// Other brokers have this syntax for a group without a name.
#[test]
fn a_queue_is_a_shared_subscription() {
    let broker = broker();
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("queue"));
    stage.plays(
        &GROUP_OF_TWO
            .replace("HOW", "hello")
            .replace("$share/g/", "$queue/"),
    );
    let mut got = Vec::new();
    for _ in 0..8 {
        stage.plays("d publishes '@/t' 1 \"m\"");
        let (member, id) = receiving_member(&mut stage, &['a', 'b'], 0x32);
        stage.send(member, &format!("40 02 {:02x}{:02x}", id[0], id[1]));
        got.push(member);
    }
    assert!(got.contains(&'a') && got.contains(&'b'), "{got:?}");
}

#[test]
fn a_queue_with_one_level_gets_its_messages() {
    let broker = broker();
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("level"));
    let group = GROUP_OF_TWO.replace("HOW", "stays");
    stage.plays(&group.replace("$share/g/@/t", "$queue/@"));
    stage.plays("d publishes '@' 1 \"m\"");
    receiving_member(&mut stage, &['a', 'b'], 0x32);
}

/// Proves [MQTT-4.8.2-6].
#[test]
fn a_message_that_its_group_member_refuses_goes_to_no_other_member() {
    for (how, qos, first_byte, refusal) in [
        ("hello", 1, 0x32, "40 03"),
        ("hello", 2, 0x34, "50 03"),
        ("stays", 1, 0x32, "40 03"),
        ("stays", 2, 0x34, "50 03"),
    ] {
        let broker = broker();
        let ports = [broker.mqtt];
        let mut stage = Stage::new(&ports, Version::V5, unique("refused"));
        stage.plays(&GROUP_OF_TWO.replace("HOW", how));
        stage.plays(&format!("d publishes '@/t' {qos} \"m\""));
        let (member, id) = receiving_member(&mut stage, &['a', 'b'], first_byte);
        stage.send(member, &format!("{refusal} {:02x}{:02x} 97", id[0], id[1]));
        stage.plays(&format!("{member} pings\n{member} drops"));
        let other = if member == 'a' { 'b' } else { 'a' };
        stage.is_quiet(other);
    }
}

/// Proves [MQTT-4.8.2-4] [MQTT-4.8.2-5].
#[test]
fn a_qos_2_message_that_was_sent_to_a_group_member_goes_to_no_other_member() {
    for comes_back in [true, false] {
        let broker = broker();
        let ports = [broker.mqtt];
        let mut stage = Stage::new(&ports, Version::V5, unique("begun"));
        stage.plays(&GROUP_OF_TWO.replace("HOW", "stays"));
        stage.plays("d publishes '@/t' 2 \"m\"");
        let (member, id) = receiving_member(&mut stage, &['a', 'b'], 0x34);
        let other = if member == 'a' { 'b' } else { 'a' };
        stage.plays(&format!("{member} drops"));
        stage.is_quiet(other);
        if comes_back {
            stage.plays(&format!("{member} returns"));
            let again = format!("3c L '@/t' {:02x}{:02x} 00 \"m\"", id[0], id[1]);
            stage.plays(&format!("{member} < {again}"));
        } else {
            stage.plays(&format!("{member} hello\n{member} quiet"));
        }
        stage.is_quiet(other);
    }
}

/// One PUBLISH as it came: QoS, packet identifier, payload.
fn read_publish(packet: &[u8], version: Version) -> (u8, String, String) {
    assert_eq!(packet[0] >> 4, 3, "a PUBLISH: {packet:02x?}");
    let qos = (packet[0] >> 1) & 3;
    let topic_bytes = usize::from(packet[3]);
    let mut at = 4 + topic_bytes;
    let mut id = String::new();
    if qos > 0 {
        id = format!("{:02x}{:02x}", packet[at], packet[at + 1]);
        at += 2;
    }
    at += usize::from(version == Version::V5);
    (qos, id, String::from_utf8_lossy(&packet[at..]).into_owned())
}

/// Receives `count` messages and completes their flows; returns their payloads in order.
fn take(stage: &mut Stage<'_>, member: char, version: Version, count: usize) -> Vec<String> {
    let (mut payloads, mut unreleased) = (Vec::new(), 0);
    while payloads.len() < count || unreleased > 0 {
        let packet = stage.next(member);
        // The next message may arrive before the PUBREL of the previous one.
        if let [0x62, 2, high, low] = packet[..] {
            stage.send(member, &format!("70 02 {high:02x}{low:02x}"));
            unreleased -= 1;
            continue;
        }
        let (qos, id, payload) = read_publish(&packet, version);
        match qos {
            0 => {}
            1 => stage.send(member, &format!("40 02 {id}")),
            _ => {
                stage.send(member, &format!("50 02 {id}"));
                unreleased += 1;
            }
        }
        payloads.push(payload);
    }
    payloads
}

/// Two members that take one message at a time in 5.0, and six messages for them; the first member
/// is lost with all its messages. Returns the messages that the other one gets from then on.
fn after_a_member_is_lost(ports: &[u16], version: Version, qos: u8) -> Vec<String> {
    let mut stage = Stage::new(ports, version, unique("lost"));
    for member in ['a', 'b'] {
        stage.plays_as(
            member,
            &format!(
                "> 10 L 'MQTT' V 02 003c {{21 0001}} '@{member}'\n< 20 L 00 00 *\nsubscribes '$share/g/@/t' {qos}"
            ),
        );
    }
    stage.plays("c hello\nwait 500");
    for number in 0..6 {
        stage.plays(&format!("c publishes '@/t' {qos} \"{number}\""));
    }
    // The member has received its message, and does not answer. Meanwhile all nodes learn of all
    // messages and members.
    stage.next('a');
    stage.plays("wait 500");
    stage.plays("a drops");
    let mut got = Vec::new();
    // The message of QoS 2 that was on its way goes to no other member.
    let expected = if qos == 1 { 6 } else { 5 };
    let wait = |count| {
        if count < expected {
            WAIT
        } else {
            Duration::from_secs(3)
        }
    };
    while let Some(packet) = stage.next_within('b', wait(got.len())) {
        let (qos, id, payload) = read_publish(&packet, version);
        got.push(payload);
        if qos == 1 {
            stage.send('b', &format!("40 02 {id}"));
        } else {
            stage.plays_as('b', &format!("> 50 02 {id}\n< 62 02 {id}\n> 70 02 {id}"));
        }
    }
    got
}

#[test]
fn unacknowledged_qos_1_messages_of_a_lost_group_member_go_to_another_member() {
    let broker = broker();
    for version in BOTH {
        let mut got = after_a_member_is_lost(&[broker.mqtt], *version, 1);
        got.sort();
        assert_eq!(got, ["0", "1", "2", "3", "4", "5"], "{version:?}");
    }
}

fn connect(port: u16, login: Login<'_>) -> Client {
    let mut client = Client::tcp(port, packet::Version::V5);
    client.login(login);
    client
}

/// A session that outlives its connection.
fn persistent(id: &str) -> Login<'_> {
    Login {
        clean: false,
        expiry_s: 600,
        ..Login::new(id)
    }
}

/// Publishes the numbers below `count` to the topic `t`, many at once.
fn publish_numbers(port: u16, count: usize) {
    const AT_ONCE: usize = 500;
    let mut publisher = connect(port, Login::new("publisher"));
    for first in (0..count).step_by(AT_ONCE) {
        let numbers = first..count.min(first + AT_ONCE);
        let packets = numbers.zip(1..).map(|(number, id)| {
            let payload = number.to_string();
            publication("t", &payload, QoS::AtLeastOnce, id)
        });
        let packets: Vec<packet::Packet> = packets.collect();
        publisher.send_packets(&packets).unwrap();
        let answers = publisher.answers(packets.len());
        assert!(answers.iter().all(|answer| !answer.is_error()));
    }
}

/// Lets a persistent member join the group `$share/g/t`, and leaves it offline.
fn join_and_go(port: u16, id: &str) {
    let mut member = connect(port, persistent(id));
    member.subscribe(&["$share/g/t"], QoS::AtLeastOnce);
    let disconnect = packet::Disconnect::new(ReasonCode::Success);
    member
        .send_packet(&packet::Packet::Disconnect(disconnect))
        .unwrap();
    assert!(member.wait_for_disconnect(WAIT).is_some());
}

/// They are more than can wait for a shard.
#[test]
fn all_messages_of_a_lost_group_member_with_a_long_backlog_go_to_another_member() {
    const COUNT: usize = 15_000;
    let broker = Broker::start("");
    let mut lost = connect(broker.mqtt, Login::new("lost"));
    lost.subscribe(&["$share/g/t"], QoS::AtLeastOnce);
    publish_numbers(broker.mqtt, COUNT);
    // A message that no member was chosen for yet would be lost with the only member.
    broker.until("all messages at the member", || {
        broker.get("clients/lost")["waiting_messages"] == COUNT - SENT
    });
    let mut other = connect(broker.mqtt, Login::new("other"));
    other.subscribe(&["$share/g/t"], QoS::AtLeastOnce);
    drop(lost);
    let got = other.messages_until(COUNT).into_iter();
    let mut numbers: Vec<usize> = got.map(|(_, payload)| payload.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..COUNT), "each once");
}

#[test]
fn an_offline_member_gets_what_a_connected_one_has_not_acknowledged_when_the_broker_stops() {
    const COUNT: usize = 6000;
    let mut broker = Broker::start("[limits]\nmax_queued = 20000\n");
    join_and_go(broker.mqtt, "stays");
    let mut connected = connect(broker.mqtt, Login::new("connected"));
    connected.subscribe(&["$share/g/t"], QoS::AtLeastOnce);
    publish_numbers(broker.mqtt, COUNT);
    broker.until("all messages at the connected member", || {
        broker.get("clients/connected")["waiting_messages"] == COUNT - SENT
    });
    broker.terminate();
    assert!(broker.wait_until_stopped().success());
    broker.restart();
    broker.wait_until_ready();
    let mut stays = connect(broker.mqtt, persistent("stays"));
    let got = stays.messages_until(COUNT).into_iter();
    let mut numbers: Vec<usize> = got.map(|(_, payload)| payload.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(0..COUNT), "each once");
}

/// The broker is killed while the messages go from the queue of one member to another one.
#[test]
fn no_message_of_a_group_member_that_unsubscribes_is_lost_in_a_crash() {
    const COUNT: usize = 5000;
    let mut broker = Broker::start("[limits]\nmax_queued = 20000\n");
    join_and_go(broker.mqtt, "stays");
    let login = Login {
        receive_maximum: 1,
        ..persistent("leaves")
    };
    let mut leaves = connect(broker.mqtt, login);
    leaves.subscribe(&["$share/g/t"], QoS::AtLeastOnce);
    publish_numbers(broker.mqtt, COUNT);
    broker.until("all messages in the queue", || {
        broker.get("clients/leaves")["queued_messages"] == COUNT
    });
    assert!(matches!(leaves.receive(WAIT), Received::Packet(_)));
    leaves.unsubscribe("$share/g/t");
    // The log has a part of the commands by now.
    std::thread::sleep(Duration::from_millis(20));
    broker.kill_and_restart();
    // Messages that were still in the queue come to the member that has it.
    let mut members = ["stays", "leaves"].map(|id| connect(broker.mqtt, persistent(id)));
    let mut numbers = BTreeSet::new();
    let deadline = Instant::now() + 2 * WAIT;
    while numbers.len() < COUNT && Instant::now() < deadline {
        for member in &mut members {
            let got = member.messages(Duration::from_millis(300)).into_iter();
            numbers.extend(got.map(|(_, payload)| payload));
        }
    }
    assert_eq!(numbers.len(), COUNT, "none is lost");
}

/// Messages that waited for the lost member go to another one; a message that was sent to it may
/// have arrived.
///
/// Proves [MQTT-4.8.2-5].
#[test]
fn of_the_qos_2_messages_of_a_lost_member_only_unsent_ones_go_to_another_member() {
    let broker = broker();
    let mut got = after_a_member_is_lost(&[broker.mqtt], Version::V5, 2);
    got.sort();
    got.dedup();
    assert_eq!(got.len(), 5, "all but the one that was on its way: {got:?}");
}

#[test]
fn group_members_on_other_nodes_get_the_messages_of_a_lost_member() {
    let cluster = Cluster::start(3, LIMITS);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
    for version in BOTH {
        for shift in 0..3 {
            let mut ports = ports.clone();
            ports.rotate_left(shift);
            let mut got = after_a_member_is_lost(&ports, *version, 1);
            got.sort();
            assert_eq!(got, ["0", "1", "2", "3", "4", "5"], "{version:?}");
        }
    }
    let mut got = after_a_member_is_lost(&ports, Version::V5, 2);
    got.sort();
    got.dedup();
    assert_eq!(got.len(), 5, "all but the one that was on its way: {got:?}");
}

/// Member `a` takes one message at a time, answers none, and leaves the subscription after ten
/// messages. Ten more follow. Returns the messages that `b` gets.
fn after_a_member_unsubscribes(ports: &[u16], how: &str, qos: u8) -> Vec<String> {
    let mut stage = Stage::new(ports, Version::V5, unique("left"));
    for member in ['a', 'b'] {
        stage.plays_as(
            member,
            &format!(
                "> 10 L 'MQTT' 05 {how} '@{member}'\n< 20 L 00 00 *\nsubscribes '$share/g/@/t' {qos}"
            ),
        );
    }
    stage.plays("c hello\nwait 500");
    for number in 0..10 {
        stage.plays(&format!("c publishes '@/t' {qos} \"{number}\""));
    }
    let (_, id, has_a) = read_publish(&stage.next('a'), Version::V5);
    stage.plays(
        "a > a2 L 0009 00 '$share/g/@/t'
        a < b0 L 0009 00 00",
    );
    for number in 10..20 {
        stage.plays(&format!("c publishes '@/t' {qos} \"{number}\""));
    }
    let mut got = take(&mut stage, 'b', Version::V5, 19);
    stage.is_quiet('b');
    // The member can take another message now.
    if qos == 1 {
        stage.plays(&format!("a > 40 02 {id}"));
    } else {
        stage.plays(&format!("a > 50 02 {id}\na < 62 02 {id}\na > 70 02 {id}"));
    }
    stage.is_quiet('a');
    got.push(has_a);
    got
}

fn a_member_that_unsubscribes_gets_nothing_more(ports: &[u16]) {
    for how in ["02 003c {21 0001}", "00 003c {11 0000012c 21 0001}"] {
        for qos in [1, 2] {
            let mut got = after_a_member_unsubscribes(ports, how, qos);
            got.sort_by_key(|number| number.parse::<u32>().unwrap());
            let all: Vec<String> = (0..20).map(|number| number.to_string()).collect();
            assert_eq!(got, all, "{how}, QoS {qos}");
        }
    }
}

#[test]
fn unsent_messages_of_a_group_member_that_unsubscribes_go_to_the_other_members() {
    a_member_that_unsubscribes_gets_nothing_more(&[broker().mqtt]);
}

#[test]
fn a_member_that_unsubscribes_on_a_node_without_leaders_gets_no_more_messages() {
    let cluster = Cluster::start(3, LIMITS);
    let leads = cluster.leads(0);
    let leads: Vec<(&str, usize)> = leads.keys().map(|shard| (&**shard, 0)).collect();
    cluster.lead(&leads);
    let ports = [2, 0, 1].map(|at: usize| cluster.nodes[at].mqtt);
    a_member_that_unsubscribes_gets_nothing_more(&ports);
    // Also with messages that are in no log.
    let mut stage = Stage::new(&ports, Version::V5, unique("left"));
    stage.plays(
        "a hello
        b hello
        c hello
        a subscribes '$share/g/@/t' 0
        b subscribes '$share/g/@/t' 0
        wait 500
        a > a2 L 0009 00 '$share/g/@/t'
        a < b0 L 0009 00 00",
    );
    for number in 0..10 {
        stage.plays(&format!("c publishes '@/t' 0 \"{number}\""));
    }
    assert_eq!(take(&mut stage, 'b', Version::V5, 10).len(), 10);
    stage.is_quiet('a');
}

#[test]
fn an_offline_persistent_member_gets_the_messages_of_a_lost_member_into_its_queue() {
    let broker = broker();
    let ports = [broker.mqtt];
    for version in BOTH {
        let mut stage = Stage::new(&ports, *version, unique("away"));
        stage.plays(
            "b stays
            b subscribes '$share/g/@/t' 1
            b > e0 00
            b closed
            a hello
            a subscribes '$share/g/@/t' 1
            c hello
            c publishes '@/t' 1 \"m\"",
        );
        stage.next('a');
        stage.plays("a drops\nwait 500\nb returns");
        assert_eq!(take(&mut stage, 'b', *version, 1), ["m"]);
    }
}

/// A persistent member has messages in its queue, and its session ends: it expires while the member
/// is offline, or ends by a clean start.
fn after_a_session_ends(ports: &[u16], end: &str) {
    for (version, qos) in [(Version::V5, 1), (Version::V5, 2), (Version::V311, 1)] {
        let mut stage = Stage::new(ports, version, unique("ended"));
        stage.plays(&format!(
            "a stays
            a subscribes '$share/g/@/t' {qos}
            a > e0 00
            a closed
            c hello
            wait 300"
        ));
        for number in 0..3 {
            stage.plays(&format!("c publishes '@/t' {qos} \"{number}\""));
        }
        stage.plays(&format!(
            "b hello
            b subscribes '$share/g/@/t' {qos}
            wait 300"
        ));
        stage.plays(end);
        let mut got = take(&mut stage, 'b', version, 3);
        got.sort();
        assert_eq!(got, ["0", "1", "2"], "{version:?} {qos}");
    }
}

#[test]
fn queued_messages_of_a_group_member_go_to_another_member_when_its_session_ends() {
    let broker = broker();
    after_a_session_ends(&[broker.mqtt], "a hello");
    let cluster = Cluster::start(3, LIMITS);
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
    after_a_session_ends(&ports, "a hello");
}

#[test]
fn messages_of_a_group_without_members_are_counted_as_dropped() {
    let broker = Broker::start("");
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("alone"));
    stage.plays(
        "a hello
        a subscribes '$share/g/@/t' 1
        c hello
        c publishes '@/t' 1 \"m\"",
    );
    stage.next('a');
    stage.plays("a drops");
    let counted = "meridian_messages_dropped_total{reason=\"no_member\"} 1";
    let deadline = Instant::now() + Duration::from_secs(20);
    while !broker.metrics().contains(counted) {
        assert!(Instant::now() < deadline, "{}", broker.metrics());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// The messages of each member, by device.
fn shares(ports: &[u16], devices: usize, rounds: usize) -> Vec<Vec<String>> {
    let mut stage = Stage::new(ports, Version::V5, unique("shares"));
    stage.plays("d hello");
    for member in ['a', 'b', 'c'] {
        stage.plays_as(member, "hello\nsubscribes '$share/g/gps/@/#' 1");
    }
    for round in 0..rounds {
        for device in 0..devices {
            stage.plays(&format!(
                "d publishes 'gps/@/truck-{device}/x' 1 \"{device}.{round}\""
            ));
        }
    }
    let mut got = vec![Vec::new(); 3];
    let deadline = Instant::now() + WAIT;
    while got.iter().flatten().count() < devices * rounds && Instant::now() < deadline {
        for (member, share) in ['a', 'b', 'c'].into_iter().zip(&mut got) {
            while let Some(packet) = stage.next_soon(member) {
                let (_, id, payload) = read_publish(&packet, Version::V5);
                stage.send(member, &format!("40 02 {id}"));
                share.push(payload);
            }
        }
    }
    got
}

#[test]
fn members_share_evenly_though_topics_alternate_or_each_keeps_its_devices() {
    let fair = Broker::start("");
    // There are as many devices as members: a plain round robin would always give a device to the
    // same member.
    let got = shares(&[fair.mqtt], 3, 20);
    assert_eq!(got.iter().map(Vec::len).sum::<usize>(), 60);
    for share in &got {
        assert!((14..=26).contains(&share.len()), "{got:?}");
        for device in ["0.", "1.", "2."] {
            let of_device = share
                .iter()
                .filter(|payload| payload.starts_with(device))
                .count();
            assert!((3..=11).contains(&of_device), "{device} {got:?}");
        }
    }
    let sticky = Broker::start("[subscriptions]\nshared = \"sticky\"\n");
    let got = shares(&[sticky.mqtt], 12, 4);
    assert_eq!(got.iter().map(Vec::len).sum::<usize>(), 48);
    for device in 0..12 {
        let has = |share: &&Vec<String>| {
            share
                .iter()
                .any(|payload| payload.starts_with(&format!("{device}.")))
        };
        assert_eq!(got.iter().filter(has).count(), 1, "{device}: {got:?}");
    }
    assert!(
        got.iter().filter(|share| !share.is_empty()).count() >= 2,
        "{got:?}"
    );
}
