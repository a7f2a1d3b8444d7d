//! Subscribers that acknowledge many messages without pause.

use meridian_mqtt::packet::{Ack, Disconnect, Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login, Received, WAIT, publication};

/// Many times the subscriber's window, and no multiple of its half.
const MESSAGES: u16 = 501;

fn subscriber(broker: &Broker, is_persistent: bool) -> Client {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    client.login(Login {
        clean: false,
        expiry_s: if is_persistent { 600 } else { 0 },
        ..Login::new("subscriber")
    });
    client
}

/// Publishes the numbers from 1 to `count`, and waits for the answers.
fn publish(broker: &Broker, count: u16) {
    let mut client = Client::tcp(broker.mqtt, Version::V311);
    client.login(Login::new("publisher"));
    let numbered = |number: u16| publication("t", &number.to_string(), QoS::AtLeastOnce, number);
    let packets: Vec<Packet> = (1..=count).map(numbered).collect();
    client.send_packets(&packets).unwrap();
    client.answers(count.into());
}

#[test]
fn a_subscriber_that_acknowledges_without_pause_gets_all_messages_and_an_answer_to_its_ping() {
    for (filter, is_persistent) in [("t", false), ("t", true), ("$share/group/t", false)] {
        let broker = Broker::start("");
        let mut client = subscriber(&broker, is_persistent);
        client.subscribe(&[filter], QoS::AtLeastOnce);
        publish(&broker, MESSAGES);
        let got = client.messages_until(MESSAGES.into()).into_iter();
        let numbers: Vec<u16> = got.map(|(_, payload)| payload.parse().unwrap()).collect();
        assert_eq!(numbers, Vec::from_iter(1..=MESSAGES), "{filter}");
        client.send_packet(&Packet::PingReq).unwrap();
        let answer = Received::Packet(Box::new(Packet::PingResp));
        assert_eq!(client.receive(WAIT), answer, "{filter}");
    }
}

#[test]
fn acknowledgements_that_come_in_one_read_with_the_disconnect_leave_the_queue() {
    let broker = Broker::start("");
    let mut client = subscriber(&broker, true);
    client.subscribe(&["t"], QoS::AtLeastOnce);
    publish(&broker, 4);
    let mut answers = Vec::new();
    for number in 1..=4 {
        let Received::Packet(packet) = client.receive(WAIT) else {
            panic!("message {number} did not come");
        };
        let Packet::Publish(message) = *packet else {
            panic!("{packet:?} is no message");
        };
        if number < 4 {
            let ack = Ack::new(message.packet_id.unwrap(), ReasonCode::Success);
            answers.push(Packet::PubAck(ack));
        }
    }
    answers.push(Packet::Disconnect(Disconnect::new(ReasonCode::Success)));
    client.send_packets(&answers).unwrap();
    assert!(client.wait_for_disconnect(WAIT).is_some());
    let again = subscriber(&broker, true).messages_until(1);
    assert_eq!(again, [("t".to_owned(), "4".to_owned())]);
}
