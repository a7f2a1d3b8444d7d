//! Messages to the client: quotas, identifiers, repeated sending, expiry.

use super::*;

#[test]
fn packets_are_taken_between_deliveries_up_to_the_next_other_action() {
    let mut peer = Peer::v5();
    for _ in 0..2 {
        peer.session
            .deliver(delivery(QoS::AtMostOnce, 0), peer.now)
            .unwrap();
        assert!(matches!(
            peer.session.poll_packet(),
            Some(Packet::Publish(_))
        ));
        assert_eq!(peer.session.poll_packet(), None);
    }
    peer.session
        .disconnect(ReasonCode::AdministrativeAction, None);
    assert!(matches!(
        peer.session.poll_packet(),
        Some(Packet::Disconnect(_))
    ));
    assert_eq!(peer.session.poll_packet(), None);
    assert!(matches!(
        peer.session.poll_output(),
        Some(Output::Close { .. })
    ));
}

#[test]
fn a_session_accepts_a_limited_number_of_waiting_messages() {
    let mut peer = Peer::v5();
    let taken = (1..=9).filter(|handle| {
        peer.session
            .deliver(delivery(QoS::AtLeastOnce, *handle), peer.now)
            .is_ok()
    });
    assert_eq!(taken.count(), 5, "two under way and three waiting");
}

/// Proves [MQTT-4.3.3-4].
#[test]
fn pubrel_waits_until_the_receipt_is_committed_mqtt_4_3_3_4() {
    let mut peer = Peer::v5();
    for handle in [5, 6] {
        peer.deliver(delivery(QoS::ExactlyOnce, handle));
    }
    peer.drain();
    assert_eq!(answers(&peer.receive(pubrec(1))), ["received 5 as 1"]);
    assert!(peer.receive(pubrec(1)).is_empty(), "asked for once");
    assert_eq!(answers(&peer.receive(pubrec(2))), ["received 6 as 2"]);
    let early = pubcomp(2);
    assert!(peer.receive(early).is_empty(), "nothing was released");
    peer.session.receipt_committed(id(2));
    assert_eq!(answers(&peer.drain()), ["pubrel 2 Success"]);
    peer.session.receipt_committed(id(2));
    assert!(peer.drain().is_empty(), "told twice is told once");
    peer.session.receipt_committed(id(1));
    assert_eq!(answers(&peer.drain()), ["pubrel 1 Success"]);
    assert_eq!(
        answers(&peer.receive(pubrec(1))),
        ["pubrel 1 Success"],
        "a repeated PUBREC asks for PUBREL again"
    );
    peer.session
        .disconnect(ReasonCode::ServerShuttingDown, None);
    peer.drain();
    peer.session.receipt_committed(id(1));
    assert!(peer.drain().is_empty(), "nothing follows the end");
}

/// Proves [MQTT-3.3.4-9].
#[test]
fn messages_after_pubrec_delay_no_others_within_the_receive_maximum_mqtt_3_3_4_9() {
    for (receive_maximum, expected) in [(None, 8), (NonZeroU16::new(3), 3)] {
        let mut hello = connect(Version::V5);
        hello.properties.receive_maximum = receive_maximum;
        let mut peer = Peer::connected(hello, Vec::new());
        let mut unanswered = VecDeque::new();
        let (mut sent, mut handle) = (0, 0);
        loop {
            handle += 1;
            // A message that finds no room is not sent either.
            let _full = peer
                .session
                .deliver(delivery(QoS::ExactlyOnce, handle), peer.now);
            let ids: Vec<u16> = peer.drain().iter().filter_map(sent_id).collect();
            sent += ids.len();
            unanswered.extend(ids);
            assert!(
                unanswered.len() <= 2,
                "no more than may be without an answer"
            );
            let Some(number) = unanswered.pop_front() else {
                break;
            };
            peer.session.receive(pubrec(number), peer.now);
        }
        assert_eq!(sent, expected);
    }
}

fn sent_id(output: &Output) -> Option<u16> {
    match output {
        Output::Send(Packet::Publish(publish)) => publish.packet_id.map(PacketId::get),
        _ => None,
    }
}

#[test]
fn a_pubrec_for_a_message_that_waits_to_be_resent_is_ignored_mqtt_4_3_3_10() {
    let resume = (11..=13).map(|number| Resume::Publish(queued(QoS::ExactlyOnce, number)));
    let mut peer = Peer::connected(connect(Version::V5), resume.collect());
    peer.drain();
    let late = pubrec(13);
    assert!(
        peer.receive(late).is_empty(),
        "the window is full, and 13 is yet to be sent again"
    );
}

#[test]
fn qos_2_to_the_client_ends_with_pubcomp() {
    let mut peer = Peer::v5();
    peer.deliver(delivery(QoS::ExactlyOnce, 5));
    peer.drain();
    assert_eq!(answers(&peer.receive(pubrec(1))), ["received 5 as 1"]);
    peer.session.receipt_committed(id(1));
    assert_eq!(answers(&peer.drain()), ["pubrel 1 Success"]);
    assert_eq!(answers(&peer.receive(pubrec(1))), ["pubrel 1 Success"]);
    assert_eq!(answers(&peer.receive(pubcomp(1))), ["acknowledged 5"]);
    assert_eq!(
        answers(&peer.receive(pubrec(8))),
        ["pubrel 8 PacketIdentifierNotFound"]
    );
}

/// Proves [MQTT-4.4.0-1] [MQTT-4.6.0-1] [MQTT-3.3.1-1].
#[test]
fn unacknowledged_packets_are_resent_in_order_on_a_new_connection_mqtt_4_4_0_1() {
    let resume = vec![Resume::Publish(queued(QoS::AtLeastOnce, 11)), released(12)];
    let mut hello = connect(Version::V5);
    hello.properties.receive_maximum = NonZeroU16::new(2);
    let mut peer = Peer::connected(hello, resume);
    assert_eq!(
        answers(&peer.drain()),
        ["publish 11 dup=true", "pubrel 12 Success"]
    );
    peer.deliver(queued(QoS::AtLeastOnce, 13));
    assert_eq!(
        answers(&peer.receive(puback(11))),
        ["acknowledged 11", "publish 13 dup=false"]
    );
}

#[test]
fn the_remaining_expiry_is_rounded_up_and_never_exceeds_the_original() {
    for (waited_ms, expected) in [(0, 2), (10, 2), (1000, 1), (1999, 1)] {
        let mut peer = Peer::v5();
        let mut short = delivery(QoS::AtMostOnce, 0);
        short.expires = Some(peer.now + Duration::from_secs(2));
        peer.now += Duration::from_millis(waited_ms);
        peer.deliver(short);
        let outputs = peer.drain();
        let Some(Output::Send(Packet::Publish(sent))) = outputs.first() else {
            panic!("{outputs:?}")
        };
        let properties = sent.properties.0.as_ref().unwrap();
        assert_eq!(
            properties.message_expiry_s,
            Some(expected),
            "{waited_ms} ms"
        );
    }
}

/// Proves [MQTT-3.3.2-5] [MQTT-3.3.2-6].
#[test]
fn an_expired_message_is_not_sent_and_others_have_their_remaining_expiry_mqtt_3_3_2_6() {
    let mut peer = Peer::v5();
    let mut late = delivery(QoS::AtLeastOnce, 1);
    late.properties = PublishProperties(Some(Box::default()));
    late.expires = Some(peer.now + Duration::from_secs(10));
    peer.now += Duration::from_secs(4);
    peer.deliver(late.clone());
    let outputs = peer.drain();
    let Some(Output::Send(Packet::Publish(sent))) = outputs.first() else {
        panic!("{outputs:?}")
    };
    assert_eq!(
        sent.properties.0.as_ref().unwrap().message_expiry_s,
        Some(6)
    );
    peer.now += Duration::from_secs(6);
    assert_eq!(peer.session.deliver(late, peer.now), Err(Dropped::Expired));
}

/// Proves [MQTT-2.2.1-4].
#[test]
fn a_queued_message_waits_until_its_packet_identifier_is_free_mqtt_2_2_1_4() {
    let mut peer = Peer::v5();
    peer.deliver(delivery(QoS::AtLeastOnce, 0));
    let mut queued = delivery(QoS::AtLeastOnce, 7);
    queued.packet_id = Some(id(1));
    peer.deliver(queued);
    assert_eq!(answers(&peer.drain()), ["publish 1 dup=false"]);
    assert_eq!(
        answers(&peer.receive(puback(1))),
        ["acknowledged 0", "publish 1 dup=false"]
    );
    peer.deliver(delivery(QoS::AtLeastOnce, 0));
    assert_eq!(answers(&peer.drain()), ["publish 2 dup=false"]);
}

/// Identifiers of a queue repeat after 65,535 messages. The client answers all messages except the
/// first.
#[test]
fn an_unanswered_message_is_given_up_before_its_identifier_is_used_again() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let mut peer = Peer::v5();
        let mut other_outputs = Vec::new();
        for handle in 1..=66_000 {
            let number = u16::try_from((handle - 1) % 65_535 + 1).unwrap();
            let mut queued = delivery(qos, handle);
            queued.packet_id = Some(id(number));
            peer.deliver(queued);
            let sent = answers(&peer.drain());
            assert_eq!(sent, [format!("publish {number} dup=false")]);
            if handle == 1 {
                continue;
            }
            let mut outputs = if qos == QoS::AtLeastOnce {
                peer.receive(puback(number))
            } else {
                peer.receive(pubrec(number));
                peer.session.receipt_committed(id(number));
                peer.drain();
                peer.receive(pubcomp(number))
            };
            // The client does not answer the PUBREL of the first message either.
            if answers(&outputs).contains(&"received 1 as 1".to_owned()) {
                peer.session.receipt_committed(id(1));
                outputs.extend(peer.drain());
            }
            let is_other = |text: &String| *text != format!("acknowledged {handle}");
            other_outputs.extend(answers(&outputs).into_iter().filter(is_other));
        }
        let expected: &[&str] = match qos {
            QoS::ExactlyOnce => &["received 1 as 1", "pubrel 1 Success", "acknowledged 1"],
            _ => &["Overtaken { handle: 1 }"],
        };
        assert_eq!(other_outputs, expected);
    }
}

/// Proves [MQTT-3.1.2-25].
#[test]
fn a_resent_message_too_large_for_the_new_connection_is_dropped_mqtt_3_1_2_25() {
    let mut connect = connect(Version::V5);
    connect.properties.maximum_packet_size = Some(64);
    connect.properties.receive_maximum = NonZeroU16::new(1);
    let mut large = queued(QoS::ExactlyOnce, 5);
    large.payload = Bytes::from(vec![0; 64]);
    let small = queued(QoS::ExactlyOnce, 6);
    let resume = vec![Resume::Publish(large), Resume::Publish(small)];
    let mut peer = Peer::connected(connect, resume);
    assert_eq!(
        answers(&peer.drain()),
        ["dropped TooLarge", "acknowledged 5", "publish 6 dup=true"],
        "it takes nothing of the quota either"
    );
}

/// Proves [MQTT-3.3.2-5] [MQTT-4.3.3-7].
#[test]
fn a_waiting_message_that_expires_is_dropped_but_a_resent_one_is_not_mqtt_3_3_2_5() {
    let mut peer = Peer::v5();
    for handle in 1..=4 {
        let mut message = delivery(QoS::AtLeastOnce, handle);
        message.expires = (handle == 3).then(|| peer.now + Duration::from_secs(5));
        peer.deliver(message);
    }
    peer.drain();
    peer.now += Duration::from_secs(6);
    assert_eq!(
        answers(&peer.receive(puback(1))),
        [
            "acknowledged 1",
            "dropped Expired",
            "acknowledged 3",
            "publish 3 dup=false"
        ]
    );
    let mut seen = queued(QoS::AtLeastOnce, 9);
    seen.expires = Some(Instant::now());
    let mut peer = Peer::connected(connect(Version::V5), vec![Resume::Publish(seen)]);
    assert_eq!(answers(&peer.drain()), ["publish 9 dup=true"]);
}

#[test]
fn the_bytes_that_wait_are_bounded_unless_a_queue_keeps_them() {
    let mut limits = SessionLimits::clone(&limits());
    limits.outbox_messages_max = usize::MAX;
    let now = Instant::now();
    let mut session = Session::new(Arc::new(limits), now);
    session.receive(Packet::Connect(Box::new(connect(Version::V5))), now);
    session.accept(accepted(), now);
    let payload = Bytes::from(vec![0; 1 << 20]);
    let mut deliver = |handle| {
        let mut message = delivery(QoS::AtLeastOnce, handle);
        message.payload = payload.clone();
        session.deliver(message, now)
    };
    let taken = (0..100).filter(|_| deliver(0).is_ok()).count();
    assert_eq!(taken, 2 + 63, "two under way, less than 64 MiB waiting");
    assert_eq!(deliver(0), Err(Dropped::Full));
    assert_eq!(deliver(1), Ok(()));
}

/// Waiting messages may be withdrawn. A QoS 2 flow that the client may know of is ended, and not
/// forgotten.
#[test]
fn withdrawn_messages_are_not_sent_and_their_open_qos_2_flows_are_completed() {
    let secret = |qos, number| Delivery {
        topic: TopicName::from_static("secret"),
        ..queued(qos, number)
    };
    let mut alone = connect(Version::V5);
    alone.properties.receive_maximum = NonZeroU16::new(1);
    let resume = vec![
        Resume::Publish(secret(QoS::AtLeastOnce, 11)),
        Resume::Publish(secret(QoS::ExactlyOnce, 12)),
        Resume::Publish(secret(QoS::AtLeastOnce, 13)),
    ];
    let mut peer = Peer::connected(alone, resume);
    assert_eq!(peer.drain().len(), 1, "the first is on its way already");
    peer.deliver(delivery(QoS::AtLeastOnce, 14));
    assert_eq!(
        peer.session
            .withdraw(|delivery| delivery.topic.as_str() != "secret"),
        2
    );
    assert!(matches!(
        peer.drain()[..],
        [Output::Acknowledged { handle: 13 }]
    ));
    let outputs = peer.receive(puback(11));
    assert!(matches!(
        &outputs[..],
        [Output::Acknowledged { handle: 11 }, Output::Send(Packet::PubRel(release))] if release.packet_id == id(12)
    ));
    let outputs = peer.receive(pubcomp(12));
    assert!(matches!(
        &outputs[..],
        [Output::Acknowledged { handle: 12 }, Output::Send(Packet::Publish(open))] if open.topic.as_ref().unwrap().as_str() == "t"
    ));
}

/// Rules and users may change at the same moment: the client is disconnected, and its session is
/// then checked once more.
#[test]
fn after_the_end_nothing_is_withdrawn() {
    let mut alone = connect(Version::V5);
    alone.properties.receive_maximum = NonZeroU16::new(1);
    let mut peer = Peer::connected(alone, Vec::new());
    for handle in [1, 2] {
        let delivery = delivery(QoS::AtLeastOnce, handle);
        peer.deliver(delivery);
    }
    peer.session.disconnect(ReasonCode::NotAuthorized, None);
    assert_eq!(peer.session.withdraw(|_| false), 0);
    assert!(matches!(peer.drain().last(), Some(Output::Close { .. })));
}
