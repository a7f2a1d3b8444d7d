//! The options Max-Age and Accept of devices that observe.

use coap_lite::{CoapOption, Packet};
use meridian_proto::v1::EnrichedPosition;
use prost::Message as _;

use super::device::{Device, get, post};
use super::{JSON, POSITION, PROTOBUF, start, status};
use crate::ingest::fix;

const COMMANDS: &str = "cmd/hel/truck/do";
const CBOR: u8 = 60;

fn option(packet: &Packet, option: CoapOption) -> Option<&[u8]> {
    packet.get_first_option(option).map(Vec::as_slice)
}

/// A new device that observes `topic` as `client_id`, and the answer to it.
fn observing(port: u16, client_id: &str, topic: &str, accept: u8) -> (Device, Packet) {
    let mut request = get(topic);
    request.add_option(
        CoapOption::UriQuery,
        format!("client_id={client_id}").into_bytes(),
    );
    request.add_option(CoapOption::Accept, vec![accept]);
    let mut device = Device::plain(port);
    let answer = device.observe_with(request);
    (device, answer)
}

#[test]
fn answers_and_notifications_hold_as_long_as_a_client_may_be_silent() {
    let (_ingest, port) = start();
    let mut truck = Device::plain(port);
    let answer = truck.observe("notes/truck");
    Device::plain(port).request(post("notes/truck", JSON, b"{}"));
    for packet in [answer, truck.notification()] {
        assert_eq!(
            option(&packet, CoapOption::MaxAge),
            Some(&300_u16.to_be_bytes()[..])
        );
    }
}

#[test]
fn positions_come_in_the_accepted_format_or_not_at_all() {
    let (_ingest, port) = start();
    let topic = "geo/hel/truck/position";
    assert_eq!(status(&observing(port, "c", topic, CBOR).1), "4.06");
    let mut observers = [("j", JSON), ("p", PROTOBUF)].map(|(id, format)| {
        let (device, answer) = observing(port, id, topic, format);
        assert_eq!(
            option(&answer, CoapOption::ContentFormat),
            Some(&[format][..])
        );
        (device, format)
    });
    let mut position = post(POSITION, JSON, fix(10, 60.15).to_string().as_bytes());
    position.add_option(CoapOption::Accept, vec![CBOR]);
    assert_eq!(status(&Device::plain(port).request(position)), "2.04");
    let [json, protobuf] = observers.each_mut().map(|(device, format)| {
        let notification = device.notification();
        assert_eq!(
            option(&notification, CoapOption::ContentFormat),
            Some(&[*format][..])
        );
        notification.payload
    });
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(json["device"], "truck");
    assert_eq!(
        EnrichedPosition::decode(&protobuf[..]).unwrap().device,
        "truck"
    );
}

#[test]
fn a_command_in_another_format_ends_the_observation_and_does_not_block_later_ones() {
    let (ingest, port) = start();
    let (mut truck, answer) = observing(port, "truck", COMMANDS, CBOR);
    assert_eq!(status(&answer), "2.05");
    let mut operator = Device::plain(port);
    for (format, payload) in [(CBOR, b"\x01"), (JSON, b"2"), (CBOR, b"\x03")] {
        let mut command = post(COMMANDS, format, payload);
        command.add_option(CoapOption::UriQuery, b"client_id=operator".to_vec());
        assert_eq!(status(&operator.request(command)), "2.04");
    }
    assert_eq!(truck.notification().payload, [1]);
    assert_eq!(status(&truck.notification()), "4.06");
    let mut again = get(COMMANDS);
    again.add_option(CoapOption::Observe, Vec::new());
    again.add_option(CoapOption::Accept, vec![CBOR]);
    assert_eq!(status(&truck.request(again)), "2.05");
    assert_eq!(truck.notification().payload, [3]);
    let dropped = "meridian_messages_dropped_total{reason=\"not_acceptable\"} 1";
    assert!(ingest.broker.metrics().contains(dropped));
}
