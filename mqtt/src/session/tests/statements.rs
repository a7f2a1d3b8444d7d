//! Statements that hold in both versions: each test runs for 5.0 and for 3.1.1.

use super::*;
use crate::codec::{CodecError, Decoder, PACKET_BYTES_MAX, encode};

const BOTH: [Version; 2] = [Version::V5, Version::V311];

/// Reason code that the version can express: 3.1.1 always reports success.
fn reported_reason(version: Version, reason: ReasonCode) -> ReasonCode {
    match version {
        Version::V5 => reason,
        Version::V311 => ReasonCode::Success,
    }
}

/// Decodes `packet` as a client does. An error means that the server must not send it.
fn read_by_a_client(packet: &Packet, version: Version) -> Result<Option<Packet>, CodecError> {
    let mut bytes = bytes::BytesMut::new();
    encode(packet, version, PACKET_BYTES_MAX, &mut bytes).expect("it has words for it");
    Decoder::client(version, PACKET_BYTES_MAX).decode(&mut bytes)
}

fn sent(outputs: &[Output]) -> impl Iterator<Item = &Packet> {
    outputs.iter().filter_map(|output| match output {
        Output::Send(packet) => Some(packet),
        _ => None,
    })
}

/// Proves [MQTT-4.3.2-4] [MQTT-4.3.3-8] [MQTT-4.3.2-5] [MQTT-4.3.2-2 v3.1.1].
#[test]
fn an_acknowledgement_waits_until_the_message_is_stored_and_frees_the_identifier() {
    for version in BOTH {
        let mut peer = Peer::new(version);
        assert_eq!(
            answers(&peer.receive(publish(QoS::AtLeastOnce, 1))),
            ["do publish 1"]
        );
        assert_eq!(
            answers(&peer.receive(publish(QoS::ExactlyOnce, 2))),
            ["do publish 2"]
        );
        assert_eq!(
            answers(&peer.receive(Packet::PingReq)),
            ["pingresp"],
            "nothing is owned yet"
        );
        peer.session.published(id(1), Ok(Matched::Some));
        assert_eq!(answers(&peer.drain()), ["puback 1 Success"]);
        peer.session.published(id(2), Ok(Matched::Some));
        assert_eq!(answers(&peer.drain()), ["pubrec 2 Success"]);
        let Packet::Publish(mut again) = publish(QoS::AtLeastOnce, 1) else {
            unreachable!()
        };
        again.dup = true;
        let outputs = peer.receive(Packet::Publish(again));
        assert_eq!(
            answers(&outputs),
            ["do publish 1"],
            "DUP or not, it is a new one"
        );
    }
}

/// Proves [MQTT-2.2.1-4] [MQTT-3.3.1-2] [MQTT-4.3.1-1] [MQTT-4.3.2-1] [MQTT-4.3.2-2] [MQTT-4.3.3-1]
/// [MQTT-4.3.3-2] [MQTT-2.3.1-4 v3.1.1] [MQTT-3.3.1-2 v3.1.1] [MQTT-4.3.1-1 v3.1.1]
/// [MQTT-4.3.2-1 v3.1.1] [MQTT-4.3.3-1 v3.1.1].
#[test]
fn a_new_message_has_a_free_identifier_and_no_dup_however_many_there_were() {
    for version in BOTH {
        let mut peer = Peer::new(version);
        // This message is never acknowledged, so it keeps its identifier.
        peer.deliver(delivery(QoS::AtLeastOnce, 1));
        assert_eq!(answers(&peer.drain()), ["publish 1 dup=false"]);
        peer.deliver(delivery(QoS::AtMostOnce, 0));
        assert_eq!(answers(&peer.drain()), ["publish 0 dup=false"]);
        for round in 2..140_000_u32 {
            let qos = if round % 2 == 0 {
                QoS::AtLeastOnce
            } else {
                QoS::ExactlyOnce
            };
            peer.deliver(delivery(qos, 0));
            let outputs = peer.drain();
            let Some(Packet::Publish(new)) = sent(&outputs).next() else {
                panic!("{outputs:?}")
            };
            let number = new.packet_id.expect("it has one").get();
            assert!(number > 1 && !new.dup, "round {round}: {number}");
            if qos == QoS::AtLeastOnce {
                peer.receive(puback(number));
            } else {
                let pubrel = peer.receive(pubrec(number));
                assert_eq!(answers(&pubrel), [format!("pubrel {number} Success")]);
                peer.receive(pubcomp(number));
            }
        }
    }
}

/// Proves [MQTT-4.3.3-7] [MQTT-4.3.3-13].
#[test]
fn a_qos_2_flow_that_has_begun_does_not_expire() {
    let mut peer = Peer::new(Version::V5);
    let mut message = delivery(QoS::ExactlyOnce, 0);
    message.expires = Some(peer.now + Duration::from_secs(1));
    peer.deliver(message);
    assert_eq!(answers(&peer.drain()), ["publish 1 dup=false"]);
    peer.now += Duration::from_secs(5);
    assert_eq!(answers(&peer.receive(pubrec(1))), ["pubrel 1 Success"]);
    assert_eq!(answers(&peer.receive(pubcomp(1))), ["acknowledged 0"]);
}

/// Proves [MQTT-3.3.4-10] [MQTT-4.9.0-2] [MQTT-4.9.0-3].
#[test]
fn a_send_quota_that_is_used_up_holds_up_nothing_else() {
    for version in BOTH {
        let mut peer = Peer::new(version);
        for _ in 0..3 {
            peer.deliver(delivery(QoS::AtLeastOnce, 0));
        }
        assert_eq!(peer.drain().len(), 2, "the window");
        assert_eq!(answers(&peer.receive(Packet::PingReq)), ["pingresp"]);
        assert_eq!(answers(&peer.receive(subscribe(1))), ["do subscribe 1"]);
        peer.session.subscribed(id(1), vec![ReasonCode::Success]);
        assert_eq!(answers(&peer.drain()), ["suback 1 [Success]"]);
        assert_eq!(
            answers(&peer.receive(publish(QoS::AtLeastOnce, 2))),
            ["do publish 2"]
        );
        peer.session.published(id(2), Ok(Matched::Some));
        assert_eq!(answers(&peer.drain()), ["puback 2 Success"]);
        peer.deliver(delivery(QoS::AtMostOnce, 0));
        assert_eq!(answers(&peer.drain()), ["publish 0 dup=false"]);
    }
}

/// Proves [MQTT-4.9.0-1] [MQTT-3.3.4-9].
#[test]
fn the_send_quota_begins_at_what_the_client_takes_or_the_server_allows() {
    // (asked, flows that are begun)
    for (asked, expected) in [(Some(1), 1), (Some(2), 2), (Some(3), 2), (None, 2)] {
        let mut hello = connect(Version::V5);
        hello.properties.receive_maximum = asked.and_then(NonZeroU16::new);
        let mut peer = Peer::connected(hello, Vec::new());
        for _ in 0..4 {
            peer.deliver(delivery(QoS::ExactlyOnce, 0));
        }
        assert_eq!(peer.drain().len(), expected, "{asked:?}");
    }
}

/// Proves [MQTT-4.12.0-6].
#[test]
fn connack_has_no_method_where_none_was_named() {
    let mut peer = Peer::connecting(connect(Version::V5));
    peer.drain();
    peer.session.accept(accepted(), peer.now);
    let outputs = peer.drain();
    let [Output::Send(Packet::ConnAck(connack))] = &outputs[..] else {
        panic!("{outputs:?}")
    };
    assert_eq!(connack.properties.authentication_method, None);
}

/// Returns all kinds of acknowledgements, for requests that failed.
fn acknowledgements_of_failures(peer: &mut Peer, reason: ReasonCode) -> Vec<Output> {
    let session = &mut peer.session;
    session.receive(publish(QoS::AtLeastOnce, 1), peer.now);
    session.published(id(1), Err(reason));
    session.receive(publish(QoS::ExactlyOnce, 2), peer.now);
    session.published(id(2), Err(reason));
    session.receive(pubrel(3), peer.now);
    session.not_found(id(3));
    session.receive(pubrec(4), peer.now);
    session.receive(subscribe(5), peer.now);
    session.subscribed(id(5), vec![reason]);
    session.receive(unsubscribe(6), peer.now);
    session.unsubscribed(id(6), vec![reason]);
    peer.drain()
}

/// Proves [MQTT-3.1.2-29].
#[test]
fn a_client_that_wants_no_problem_information_gets_none() {
    let mut hello = connect(Version::V5);
    hello.properties.request_problem_information = Some(false);
    let mut peer = Peer::connected(hello, Vec::new());
    let outputs = acknowledgements_of_failures(&mut peer, ReasonCode::NotAuthorized);
    let explained = |packet: &Packet| match packet {
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            ack.reason_string.is_some() || !ack.user.is_empty()
        }
        Packet::SubAck(ack) => ack.reason_string.is_some() || !ack.user.is_empty(),
        Packet::UnsubAck(ack) => ack.reason_string.is_some() || !ack.user.is_empty(),
        other => panic!("{other:?}"),
    };
    let packets: Vec<_> = sent(&outputs).collect();
    assert_eq!(packets.len(), 6, "{packets:?}");
    assert!(!packets.into_iter().any(explained));
}

/// Proves [MQTT-3.2.0-1] [MQTT-3.2.0-2] [MQTT-3.14.0-1] [MQTT-3.1.4-5] [MQTT-3.2.0-1 v3.1.1]
/// [MQTT-3.1.4-4 v3.1.1].
#[test]
fn connack_comes_first_and_once_whatever_the_client_sends_before_it() {
    for version in BOTH {
        let mut peer = Peer::connecting(connect(version));
        for packet in [Packet::PingReq, publish(QoS::AtLeastOnce, 1), subscribe(2)] {
            peer.session.receive(packet, peer.now);
        }
        peer.session
            .handle_timeout(peer.now + Duration::from_secs(1000));
        assert_eq!(answers(&peer.drain()), ["do connect"]);
        let resumed = Accepted {
            session_present: true,
            resume: vec![released(9)],
            ..accepted()
        };
        peer.session.accept(resumed, peer.now);
        peer.session.accept(accepted(), peer.now);
        peer.session.refuse(ReasonCode::NotAuthorized, None);
        let outputs = peer.receive(Packet::Connect(Box::new(connect(version))));
        let (first, rest) = outputs.split_first().unwrap();
        assert_eq!(answers(std::slice::from_ref(first)), ["connack Success"]);
        assert!(!sent(rest).any(|packet| matches!(packet, Packet::ConnAck(_))));
    }
}

/// Proves [MQTT-3.2.2-6] [MQTT-3.2.2-7] [MQTT-3.2.2-8] [MQTT-3.1.4-2] [MQTT-4.13.2-1]
/// [MQTT-4.12.0-4] [MQTT-3.2.2-4 v3.1.1] [MQTT-3.2.2-5 v3.1.1] [MQTT-3.2.2-6 v3.1.1].
#[test]
fn a_refused_connection_gets_a_valid_connack_or_nothing_and_is_closed() {
    for version in BOTH {
        for reason in ReasonCode::ALL.iter().filter(|reason| reason.is_error()) {
            let mut peer = Peer::connecting(connect(version));
            peer.drain();
            peer.session.refuse(*reason, None);
            let outputs = peer.receive(Packet::PingReq);
            let (end, packets) = outputs.split_last().unwrap();
            assert!(matches!(end, Output::Close { .. }), "{reason}: {outputs:?}");
            match packets {
                [Output::Send(packet)] => {
                    let read = read_by_a_client(packet, version);
                    let Ok(Some(Packet::ConnAck(read))) = read else {
                        panic!("{reason}: {read:?}")
                    };
                    assert!(read.reason.is_error() && !read.session_present);
                }
                [] => assert_eq!(version, Version::V311, "5.0 has words for all"),
                more => panic!("{reason}: {more:?}"),
            }
        }
    }
}

/// Proves [MQTT-3.4.2-1] [MQTT-3.5.2-1] [MQTT-3.6.2-1] [MQTT-3.7.2-1] [MQTT-3.9.3-2]
/// [MQTT-3.11.3-2] [MQTT-3.14.2-1] [MQTT-3.14.2-2].
#[test]
fn each_packet_carries_only_reason_codes_that_mqtt_allows_for_it() {
    let errors = || ReasonCode::ALL.iter().filter(|reason| reason.is_error());
    for reason in errors() {
        let mut peer = Peer::new(Version::V5);
        let mut outputs = acknowledgements_of_failures(&mut peer, *reason);
        // Without another server, a passing fault closes the connection without a packet.
        let other = Text::from_static("other:1883");
        peer.session.disconnect(*reason, Some(other));
        outputs.extend(peer.drain());
        let packets: Vec<_> = sent(&outputs).collect();
        assert_eq!(packets.len(), 7, "{packets:?}");
        for packet in packets {
            let read = read_by_a_client(packet, Version::V5);
            assert!(
                matches!(read, Ok(Some(_))),
                "{reason}: {packet:?}: {read:?}"
            );
            if let Packet::Disconnect(disconnect) = packet {
                assert_eq!(disconnect.session_expiry_s, None);
            }
        }
    }
}

/// Proves [MQTT-3.14.4-1] [MQTT-3.14.4-2] [MQTT-4.13.1-1] [MQTT-4.8.0-1 v3.1.1]
/// [MQTT-2.2.2-2 v3.1.1] [MQTT-3.1.0-2] [MQTT-3.1.0-2 v3.1.1].
#[test]
fn a_violation_ends_the_connection_and_nothing_follows() {
    for version in BOTH {
        let wrong: [fn(&mut Peer, Version); 4] = [
            |peer, version| {
                let again = Packet::Connect(Box::new(connect(version)));
                peer.session.receive(again, peer.now);
            },
            |peer, version| {
                let flags = CodecError {
                    reason: ReasonCode::MalformedPacket,
                    rule: "reserved flags",
                    version: Some(version),
                };
                peer.session.malformed(&flags);
            },
            |peer, _| {
                peer.session.receive(publish(QoS::ExactlyOnce, 1), peer.now);
                peer.session.receive(pubrel(1), peer.now);
            },
            |peer, _| peer.session.receive(Packet::PingResp, peer.now),
        ];
        for wrong in wrong {
            let mut peer = Peer::new(version);
            peer.deliver(delivery(QoS::ExactlyOnce, 7));
            peer.drain();
            wrong(&mut peer, version);
            let end: Vec<_> = answers(&peer.drain());
            let last = end.last().map(String::as_str);
            assert_eq!(last, Some("close Publish"), "{end:?}");
            let disconnects = end.iter().filter(|output| output.starts_with("disconnect"));
            assert_eq!(
                disconnects.count(),
                usize::from(version == Version::V5),
                "{end:?}"
            );
            peer.session.published(id(1), Ok(Matched::Some));
            peer.session.receipt_committed(id(1));
            peer.session.subscribed(id(1), vec![ReasonCode::Success]);
            peer.session
                .disconnect(ReasonCode::ServerShuttingDown, None);
            assert!(
                peer.session
                    .deliver(delivery(QoS::AtMostOnce, 0), peer.now)
                    .is_err()
            );
            assert!(peer.receive(Packet::PingReq).is_empty());
            assert!(peer.drain().is_empty());
        }
    }
}

/// Proves [MQTT-3.3.2-7] [MQTT-3.3.2-9] [MQTT-3.3.2-12].
#[test]
fn every_alias_up_to_the_maximum_is_taken_and_forgotten_with_the_connection() {
    let mut first = Peer::new(Version::V5);
    for alias in 1..=limits().topic_alias_maximum {
        for topic in [Some("a/b"), None] {
            let outputs = first.receive(aliased(topic, alias));
            assert!(
                matches!(&outputs[..], [Output::Publish { publish }] if publish.topic.as_ref().unwrap().as_str() == "a/b")
            );
        }
    }
    let above = first.receive(aliased(Some("a/b"), limits().topic_alias_maximum + 1));
    assert_eq!(
        answers(&above),
        ["disconnect TopicAliasInvalid", "close Publish"]
    );
    let mut second = Peer::new(Version::V5);
    assert_eq!(
        answers(&second.receive(aliased(None, 1))),
        ["disconnect ProtocolError", "close Publish"]
    );
}

/// Proves [MQTT-3.1.2-26] [MQTT-3.1.2-27] [MQTT-3.3.2-11].
#[test]
fn a_client_gets_no_alias_above_what_it_takes() {
    for (asked, most) in [(None, 0), (Some(0), 0), (Some(1), 1), (Some(3), 3)] {
        let mut hello = connect(Version::V5);
        hello.properties.topic_alias_maximum = asked;
        let mut peer = Peer::connected(hello, Vec::new());
        let mut highest = 0;
        for topic in ["long/1", "long/2", "long/3", "long/4", "long/1", "long/4"] {
            let mut message = delivery(QoS::AtMostOnce, 0);
            message.topic = TopicName::from_static(topic);
            peer.deliver(message);
        }
        for packet in sent(&peer.drain()) {
            let Packet::Publish(packet) = packet else {
                panic!("{packet:?}")
            };
            highest = highest.max(packet.topic_alias.map_or(0, NonZeroU16::get));
        }
        assert_eq!(highest, most, "{asked:?}");
    }
}

/// Proves [MQTT-3.1.2-22] [MQTT-3.2.2-22] [MQTT-3.1.2-24 v3.1.1].
#[test]
fn silence_of_one_and_a_half_keep_alives_ends_the_connection_in_both_versions() {
    for version in BOTH {
        let mut peer = Peer::new(version);
        peer.session
            .handle_timeout(peer.now + Duration::from_millis(89_999));
        assert!(peer.drain().is_empty());
        peer.session
            .handle_timeout(peer.now + Duration::from_secs(90));
        let end = answers(&peer.drain());
        assert_eq!(
            end.last().map(String::as_str),
            Some("close Publish"),
            "the will is published"
        );
        assert_eq!(
            end.len() == 2,
            version == Version::V5,
            "0x8D is told where it can be: {end:?}"
        );
    }
}

/// Proves [MQTT-4.6.0-2] [MQTT-4.6.0-3] [MQTT-4.6.0-2 v3.1.1] [MQTT-4.6.0-3 v3.1.1].
#[test]
fn pubacks_and_pubrecs_go_in_the_order_of_their_publications() {
    for version in BOTH {
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut peer = Peer::new(version);
            peer.receive(publish(qos, 5));
            peer.receive(publish(qos, 4));
            peer.session.published(id(4), Ok(Matched::Some));
            assert!(peer.drain().is_empty(), "the first one is still under way");
            peer.session.published(id(5), Ok(Matched::None));
            let packet = if qos == QoS::AtLeastOnce {
                "puback"
            } else {
                "pubrec"
            };
            let none = reported_reason(version, ReasonCode::NoMatchingSubscribers);
            assert_eq!(
                answers(&peer.drain()),
                [
                    format!("{packet} 5 {none:?}"),
                    format!("{packet} 4 Success")
                ]
            );
        }
    }
}

/// Proves [MQTT-3.1.4-6] [MQTT-3.1.4-5 v3.1.1].
#[test]
fn packets_after_a_refused_connect_are_not_processed() {
    for version in BOTH {
        let mut peer = Peer::connecting(connect(version));
        peer.session.receive(publish(QoS::AtLeastOnce, 1), peer.now);
        peer.session.receive(subscribe(2), peer.now);
        peer.session.refuse(ReasonCode::NotAuthorized, None);
        assert_eq!(
            answers(&peer.receive(publish(QoS::AtLeastOnce, 3))),
            ["do connect", "connack NotAuthorized", "close Discard"]
        );
    }
}

/// A QoS 2 message that is in no queue gets its PUBREL at once, and the result of the delivery is
/// reported.
#[test]
fn a_qos_2_message_in_no_queue_gets_its_pubrel_at_once_and_its_result_is_reported() {
    for version in BOTH {
        let mut peer = Peer::new(version);
        let loose = |number| LOOSE_HANDLES + number;
        for number in 1..=4 {
            let qos = if number == 1 {
                QoS::ExactlyOnce
            } else {
                QoS::AtLeastOnce
            };
            peer.deliver(delivery(qos, loose(number)));
        }
        assert_eq!(peer.drain().len(), 2, "the window");
        assert_eq!(
            peer.session.unsent().collect::<Vec<_>>(),
            [loose(3), loose(4)]
        );
        let outputs = answers(&peer.receive(pubrec(1)));
        assert_eq!(outputs, ["pubrel 1 Success", "publish 3 dup=false"]);
        let over = format!("acknowledged {}", loose(1));
        assert_eq!(answers(&peer.receive(pubcomp(1))), [over]);
        peer.session
            .disconnect(ReasonCode::ServerShuttingDown, None);
        assert_eq!(
            peer.session.unsent().collect::<Vec<_>>(),
            [loose(4)],
            "also at the end"
        );
    }
}
