//! The exchanges with clients whose datagrams are lost, doubled and late.

mod relay;

use std::time::{Duration, Instant};

use coap_lite::{CoapOption, MessageClass, MessageType, Packet};

use crate::message::{ECHO, empty, encode, to_number};
use crate::{
    CoapRequest, Exchange, ExchangeEvent, ExchangeOptions, Method, Notification, Response, Status,
};

fn exchange(is_proved: bool, now: Instant) -> Exchange {
    let options = ExchangeOptions {
        payload_bytes_max: 4096,
        is_proved,
        first_id: 500,
        echo: *b"8 random",
    };
    Exchange::new(options, now)
}

/// A confirmable request to `/a/b`.
fn request(method: Method, id: u16, payload: &[u8]) -> Packet {
    let mut packet = empty(MessageType::Confirmable, id);
    packet.header.code = MessageClass::Request(method);
    packet.set_token(id.to_be_bytes().to_vec());
    packet.add_option(CoapOption::UriPath, b"a".to_vec());
    packet.add_option(CoapOption::UriPath, b"b".to_vec());
    packet.payload = payload.to_vec();
    packet
}

fn requested(event: Option<ExchangeEvent>) -> (crate::RequestId, CoapRequest) {
    match event {
        Some(ExchangeEvent::Request(id, request)) => (id, request),
        other => panic!("no request: {other:?}"),
    }
}

/// The only datagram that the exchange sends.
fn sent(exchange: &mut Exchange) -> Packet {
    let output = exchange.take_output();
    let [datagram] = &output[..] else {
        panic!("not one datagram: {output:?}");
    };
    Packet::from_bytes(datagram).expect("valid")
}

fn status(packet: &Packet) -> String {
    packet.header.get_code()
}

#[test]
fn a_quick_answer_is_the_acknowledgement_and_is_repeated_with_the_request() {
    let now = Instant::now();
    let mut exchange = exchange(true, now);
    let datagram = encode(&request(Method::Post, 7, b"x"));
    let (id, request) = requested(exchange.receive(&datagram, now));
    assert_eq!(
        (&request.path[..], &request.payload[..]),
        (&["a".to_owned(), "b".to_owned()][..], &b"x"[..])
    );
    assert_eq!(exchange.receive(&datagram, now), None);
    assert!(exchange.take_output().is_empty(), "it is worked on");
    exchange.respond(id, &Response::new(Status::Changed), now);
    let answer = sent(&mut exchange);
    assert_eq!(answer.header.get_type(), MessageType::Acknowledgement);
    assert_eq!(
        (answer.header.message_id, answer.get_token()),
        (7, &[0, 7][..])
    );
    assert_eq!(exchange.receive(&datagram, now), None);
    assert_eq!(sent(&mut exchange), answer);
    assert_eq!(exchange.due(), None);
}

#[test]
fn a_slow_answer_follows_its_acknowledgement_until_the_client_has_it() {
    let start = Instant::now();
    let mut exchange = exchange(true, start);
    let datagram = encode(&request(Method::Post, 7, b"x"));
    let (id, _) = requested(exchange.receive(&datagram, start));
    let due = exchange.due().expect("it must be acknowledged");
    assert_eq!(due, start + Duration::from_secs(1));
    assert_eq!(exchange.timeout(due), None);
    assert_eq!(sent(&mut exchange), empty(MessageType::Acknowledgement, 7));
    exchange.respond(id, &Response::new(Status::Changed), due);
    let answer = sent(&mut exchange);
    assert_eq!(
        (status(&answer).as_str(), answer.get_token()),
        ("2.04", &[0, 7][..])
    );
    assert_eq!(answer.header.get_type(), MessageType::Confirmable);
    let due = exchange.due().expect("the client has not acknowledged it");
    assert_eq!(exchange.timeout(due), None);
    assert_eq!(sent(&mut exchange), answer);
    let acknowledged = encode(&empty(
        MessageType::Acknowledgement,
        answer.header.message_id,
    ));
    assert_eq!(exchange.receive(&acknowledged, due), None);
    assert_eq!(exchange.due(), None);
}

#[test]
fn a_request_in_blocks_is_passed_on_once_though_its_last_block_comes_again() {
    let now = Instant::now();
    let mut exchange = exchange(true, now);
    let payload: Vec<u8> = (0..150).collect();
    let block = |id: u16, number: u32, exponent: u32| {
        let size = 16 << exponent;
        let parts: Vec<&[u8]> = payload.chunks(size).collect();
        let more = (number as usize) + 1 < parts.len();
        let mut packet = request(Method::Put, id, parts[number as usize]);
        let value = number << 4 | u32::from(more) << 3 | exponent;
        packet.add_option(
            CoapOption::Block1,
            vec![u8::try_from(value).expect("small")],
        );
        encode(&packet)
    };
    for (id, number, expected) in [(1, 0, "2.31"), (2, 1, "2.31"), (3, 1, "2.31")] {
        assert_eq!(exchange.receive(&block(id, number, 2), now), None);
        assert_eq!(status(&sent(&mut exchange)), expected);
    }
    let (id, request) = requested(exchange.receive(&block(4, 2, 2), now));
    assert_eq!(request.payload, payload);
    assert_eq!(exchange.receive(&block(5, 2, 2), now), None);
    exchange.respond(id, &Response::new(Status::Changed), now);
    assert_eq!(
        exchange.take_output().len(),
        2,
        "both messages are answered"
    );
    assert_eq!(exchange.receive(&block(6, 2, 2), now), None);
    assert_eq!(status(&sent(&mut exchange)), "2.04");
    // A block that lacks those before, and one that leads beyond the limit.
    assert_eq!(exchange.receive(&block(7, 0, 2), now), None);
    assert_eq!(status(&sent(&mut exchange)), "2.31");
    assert_eq!(exchange.receive(&block(8, 2, 2), now), None);
    assert_eq!(status(&sent(&mut exchange)), "4.08");
    let mut later_block = super::tests::request(Method::Put, 9, &[0; 1024]);
    later_block.add_option(CoapOption::Block1, vec![4 << 4 | 8 | 6]);
    assert_eq!(exchange.receive(&encode(&later_block), now), None);
    assert_eq!(status(&sent(&mut exchange)), "4.13");
}

fn observe(id: u16, echo: Option<&[u8]>) -> Vec<u8> {
    let mut packet = request(Method::Get, id, b"");
    packet.add_option(CoapOption::Observe, Vec::new());
    if let Some(echo) = echo {
        packet.add_option(ECHO, echo.to_vec());
    }
    encode(&packet)
}

fn notification(payload: &[u8]) -> Notification {
    Notification {
        token: vec![9],
        path: vec!["a".to_owned(), "b".to_owned()],
        number: 70_000,
        content_format: Some(50),
        max_age_s: 300,
        payload: payload.to_vec(),
    }
}

#[test]
fn only_a_client_that_proves_its_address_can_observe() {
    let now = Instant::now();
    let mut exchange = exchange(false, now);
    let datagram = observe(1, None);
    assert_eq!(exchange.receive(&datagram, now), None);
    let answer = sent(&mut exchange);
    assert_eq!(status(&answer), "4.01");
    let echo = answer.get_first_option(ECHO).expect("there is one");
    let (id, request) = requested(exchange.receive(&observe(2, Some(echo)), now));
    assert_eq!(request.observe, Some(true));
    exchange.respond(id, &Response::new(Status::Content).observed(1), now);
    assert_eq!(
        to_number(
            sent(&mut exchange)
                .get_first_option(CoapOption::Observe)
                .expect("one")
        ),
        Some(1)
    );
}

#[test]
fn a_client_has_a_notification_when_it_has_acknowledged_it_or_fetched_the_last_block() {
    let now = Instant::now();
    let mut exchange = exchange(true, now);
    exchange.notify(notification(b"short"), now);
    let first = sent(&mut exchange);
    assert_eq!(
        (first.get_token(), &first.payload[..]),
        (&[9][..], &b"short"[..])
    );
    assert!(exchange.is_notifying());
    let acknowledged = encode(&empty(
        MessageType::Acknowledgement,
        first.header.message_id,
    ));
    assert_eq!(
        exchange.receive(&acknowledged, now),
        Some(ExchangeEvent::Notified)
    );
    assert!(!exchange.is_notifying());
    let long: Vec<u8> = (0..2500)
        .map(|at| u8::try_from(at % 251).expect("small"))
        .collect();
    exchange.notify(notification(&long), now);
    let mut gathered = sent(&mut exchange).payload;
    for (id, number) in [(1, 1_u8), (2, 2)] {
        let mut packet = request(Method::Get, id, b"");
        packet.add_option(CoapOption::Block2, vec![number << 4 | 6]);
        assert!(exchange.is_notifying());
        let event = exchange.receive(&encode(&packet), now);
        assert_eq!(event, (number == 2).then_some(ExchangeEvent::Notified));
        gathered.extend(sent(&mut exchange).payload);
    }
    assert_eq!(gathered, long);
    assert!(!exchange.is_notifying());
}

/// A small device has no room for larger datagrams.
#[test]
fn notifications_come_in_blocks_of_the_size_that_the_client_wants() {
    let now = Instant::now();
    let mut exchange = exchange(true, now);
    let mut observe = request(Method::Get, 1, b"");
    observe.add_option(CoapOption::Observe, Vec::new());
    // 64 bytes.
    observe.add_option(CoapOption::Block2, vec![2]);
    let (id, _) = requested(exchange.receive(&encode(&observe), now));
    exchange.respond(id, &Response::new(Status::Content).observed(1), now);
    assert_eq!(status(&sent(&mut exchange)), "2.05");
    exchange.notify(notification(&[7; 100]), now);
    let first = sent(&mut exchange);
    assert_eq!(first.payload, [7; 64]);
    let block = first.get_first_option(CoapOption::Block2);
    assert_eq!(block, Some(&vec![8 | 2]), "others follow");
}

#[test]
fn a_client_that_does_not_answer_notifications_or_refuses_them_observes_no_more() {
    let mut now = Instant::now();
    let mut exchange = exchange(true, now);
    exchange.notify(notification(b"x"), now);
    let end = loop {
        now = exchange.due().expect("the client is silent");
        if let Some(event) = exchange.timeout(now) {
            break event;
        }
    };
    assert_eq!(end, ExchangeEvent::NotObserved);
    assert_eq!(exchange.take_output().len(), 5);
    exchange.notify(notification(b"x"), now);
    let id = sent(&mut exchange).header.message_id;
    let reset = encode(&empty(MessageType::Reset, id));
    assert_eq!(exchange.receive(&reset, now), Some(ExchangeEvent::Refused));
    // A reset is how a client answers the question whether it is there.
    exchange.probe(now);
    let id = sent(&mut exchange).header.message_id;
    let reset = encode(&empty(MessageType::Reset, id));
    assert_eq!(exchange.receive(&reset, now), None);
    assert_eq!(exchange.due(), None);
}

#[test]
fn an_answer_to_an_address_that_may_be_forged_is_short() {
    let now = Instant::now();
    let mut exchange = exchange(false, now);
    let datagram = encode(&request(Method::Post, 7, b"x"));
    let (id, _) = requested(exchange.receive(&datagram, now));
    let reason = "a long reason that does not fit".repeat(9);
    exchange.respond(id, &Response::new(Status::BadRequest).text(reason), now);
    let answer = sent(&mut exchange);
    assert_eq!(
        (status(&answer).as_str(), &answer.payload[..]),
        ("4.00", &b""[..])
    );
}

#[test]
fn what_cannot_be_understood_is_reset_or_refused() {
    let now = Instant::now();
    let mut exchange = exchange(true, now);
    let ping = encode(&empty(MessageType::Confirmable, 3));
    assert_eq!(exchange.receive(&ping, now), None);
    assert_eq!(sent(&mut exchange), empty(MessageType::Reset, 3));
    // An option that the broker must know, and does not.
    let mut packet = request(Method::Post, 4, b"x");
    packet.add_option(CoapOption::Unknown(2049), vec![1]);
    assert_eq!(exchange.receive(&encode(&packet), now), None);
    assert_eq!(status(&sent(&mut exchange)), "4.02");
    for ignored in ["", "@", "P\0\0\0", "\0\0\0\0"].map(str::as_bytes) {
        assert_eq!(exchange.receive(ignored, now), None);
        assert!(exchange.take_output().is_empty(), "{ignored:?}");
    }
}
