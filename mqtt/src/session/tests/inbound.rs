//! Publications and requests of the client, and the order of the answers.

use super::*;

#[test]
fn a_refusal_is_pending_until_earlier_publications_are_answered() {
    let mut peer = Peer::v5();
    peer.receive(publish(QoS::AtLeastOnce, 1));
    peer.receive(publish(QoS::AtLeastOnce, 2));
    assert!(!peer.session.is_refusing());
    peer.session.unavailable(id(2));
    assert!(peer.session.is_refusing(), "the first one is not answered");
    peer.session.published(id(1), Ok(Matched::Some));
    assert!(!peer.session.is_refusing());
}

/// Proves [MQTT-3.3.5-2 v3.1.1].
#[test]
fn a_message_that_cannot_be_stored_is_refused_in_5_0_and_closes_a_3_1_1_connection() {
    for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
        let refused = |version| {
            let mut peer = Peer::new(version);
            peer.receive(publish(qos, 1));
            peer.session.unavailable(id(1));
            let mut outputs = peer.drain();
            outputs.extend(peer.receive(publish(qos, 2)));
            answers(&outputs)
        };
        let refusal = refused(Version::V5);
        assert!(refusal[0].ends_with(" 1 QuotaExceeded"), "{refusal:?}");
        assert_eq!(
            refused(Version::V311),
            ["close Publish"],
            "nothing overtakes it"
        );
    }
}

/// Proves [MQTT-3.3.4-7].
#[test]
fn more_than_the_servers_receive_maximum_is_refused_mqtt_3_3_4_7() {
    let mut peer = Peer::v5();
    peer.receive(publish(QoS::AtLeastOnce, 1));
    peer.receive(publish(QoS::ExactlyOnce, 2));
    assert_eq!(
        answers(&peer.receive(publish(QoS::AtLeastOnce, 3))),
        ["disconnect ReceiveMaximumExceeded", "close Publish"]
    );
}

/// Proves [MQTT-4.3.3-10].
#[test]
fn a_repeated_qos_2_publication_is_not_published_again_mqtt_4_3_3_10() {
    let mut peer = Peer::v5();
    assert_eq!(
        answers(&peer.receive(publish(QoS::ExactlyOnce, 7))),
        ["do publish 7"]
    );
    assert!(
        peer.receive(publish(QoS::ExactlyOnce, 7)).is_empty(),
        "its PUBREC is to come"
    );
    peer.session.published(id(7), Ok(Matched::Some));
    assert_eq!(answers(&peer.drain()), ["pubrec 7 Success"]);
    assert_eq!(
        answers(&peer.receive(publish(QoS::ExactlyOnce, 7))),
        ["pubrec 7 Success"]
    );
    assert_eq!(answers(&peer.receive(pubrel(7))), ["do release 7"]);
    peer.session.released(id(7));
    assert_eq!(answers(&peer.drain()), ["pubcomp 7 Success"]);
    assert_eq!(
        answers(&peer.receive(publish(QoS::ExactlyOnce, 7))),
        ["do publish 7"],
        "the identifier is free"
    );
}

/// Proves [MQTT-4.3.3-9].
#[test]
fn a_refused_qos_2_publication_frees_its_identifier_and_its_quota() {
    let mut peer = Peer::v5();
    for number in 1..=5 {
        peer.receive(publish(QoS::ExactlyOnce, number));
        peer.session
            .published(id(number), Err(ReasonCode::NotAuthorized));
        assert_eq!(
            answers(&peer.drain()),
            [format!("pubrec {number} NotAuthorized")]
        );
    }
}

#[test]
fn a_subscribe_that_is_answered_frees_its_identifier() {
    let mut peer = Peer::v5();
    for _ in 0..2 {
        assert_eq!(answers(&peer.receive(subscribe(3))), ["do subscribe 3"]);
        peer.session.subscribed(id(3), vec![ReasonCode::Success]);
        assert_eq!(answers(&peer.drain()), ["suback 3 [Success]"]);
        assert_eq!(answers(&peer.receive(unsubscribe(3))), ["do unsubscribe 3"]);
        peer.session.unsubscribed(id(3), vec![ReasonCode::Success]);
        assert_eq!(answers(&peer.drain()), ["unsuback 3 [Success]"]);
    }
    peer.session.subscribed(id(3), vec![ReasonCode::Success]);
    assert!(peer.drain().is_empty(), "no request is open");
}

/// Proves [MQTT-2.2.1-3] [MQTT-2.3.1-2 v3.1.1].
#[test]
fn a_subscribe_whose_identifier_is_taken_is_refused_mqtt_2_2_1_3() {
    let mut peer = Peer::v5();
    peer.receive(subscribe(3));
    let refused = "[PacketIdentifierInUse]";
    assert_eq!(
        answers(&peer.receive(subscribe(3))),
        [format!("suback 3 {refused}")]
    );
    peer.receive(publish(QoS::ExactlyOnce, 4));
    assert_eq!(
        answers(&peer.receive(unsubscribe(4))),
        [format!("unsuback 4 {refused}")]
    );
    let mut peer = Peer::new(Version::V311);
    peer.receive(subscribe(3));
    assert_eq!(answers(&peer.receive(unsubscribe(3))), ["close Publish"]);
}

/// Proves [MQTT-2.2.1-3] [MQTT-2.3.1-2 v3.1.1].
#[test]
fn a_publication_whose_identifier_is_taken_is_refused_in_its_turn_mqtt_2_2_1_3() {
    let mut peer = Peer::v5();
    peer.receive(subscribe(3));
    assert_eq!(
        answers(&peer.receive(publish(QoS::AtLeastOnce, 3))),
        ["puback 3 PacketIdentifierInUse"]
    );
    peer.receive(publish(QoS::AtLeastOnce, 4));
    assert!(peer.receive(publish(QoS::ExactlyOnce, 4)).is_empty());
    peer.session.published(id(4), Ok(Matched::Some));
    assert_eq!(
        answers(&peer.drain()),
        ["puback 4 Success", "pubrec 4 PacketIdentifierInUse"]
    );
    let mut peer = Peer::new(Version::V311);
    peer.receive(publish(QoS::AtLeastOnce, 4));
    let outputs = peer.receive(publish(QoS::ExactlyOnce, 4));
    assert_eq!(answers(&outputs), ["close Publish"]);
}

#[test]
fn a_pubrel_before_its_pubrec_is_a_protocol_error_mqtt_4_3_3_4() {
    let mut peer = Peer::v5();
    peer.receive(publish(QoS::ExactlyOnce, 1));
    assert_eq!(
        answers(&peer.receive(pubrel(1))),
        ["disconnect ProtocolError", "close Publish"]
    );
    peer.session.published(id(1), Ok(Matched::Some));
    assert!(peer.drain().is_empty(), "nothing follows the end");
}

#[test]
fn pubrecs_go_in_the_order_of_the_publications_mqtt_4_6_0_3() {
    let mut peer = Peer::v5();
    peer.receive(publish(QoS::ExactlyOnce, 1));
    peer.receive(publish(QoS::ExactlyOnce, 2));
    peer.session.published(id(2), Ok(Matched::Some));
    let again = peer.receive(publish(QoS::ExactlyOnce, 2));
    assert!(again.is_empty(), "not even for a repetition: {again:?}");
    peer.session.published(id(1), Ok(Matched::Some));
    assert_eq!(
        answers(&peer.drain()),
        ["pubrec 1 Success", "pubrec 2 Success"]
    );
}

#[test]
fn pubrels_of_an_earlier_connection_take_nothing_of_the_new_quota_mqtt_3_3_4_9() {
    let mut peer = Peer::v5();
    for number in 11..=14 {
        let outputs = peer.receive(pubrel(number));
        assert_eq!(answers(&outputs), [format!("do release {number}")]);
    }
    peer.receive(publish(QoS::AtLeastOnce, 1));
    assert_eq!(
        answers(&peer.receive(publish(QoS::ExactlyOnce, 2))),
        ["do publish 2"]
    );
    assert!(
        peer.receive(pubrel(12)).is_empty(),
        "its PUBCOMP is to come"
    );
    peer.session.released(id(12));
    peer.session.not_found(id(13));
    peer.session.released(id(99));
    assert_eq!(
        answers(&peer.drain()),
        ["pubcomp 12 Success", "pubcomp 13 PacketIdentifierNotFound"]
    );
}

/// Proves [MQTT-3.3.5-2 v3.1.1].
#[test]
fn v311_acknowledges_what_it_refuses_mqtt_3_3_5_2_v311() {
    let mut peer = Peer::new(Version::V311);
    peer.receive(publish(QoS::AtLeastOnce, 1));
    peer.receive(publish(QoS::ExactlyOnce, 2));
    peer.session
        .published(id(1), Err(ReasonCode::NotAuthorized));
    peer.session.published(id(2), Ok(Matched::None));
    assert_eq!(
        answers(&peer.drain()),
        ["puback 1 Success", "pubrec 2 Success"],
        "the only word there is"
    );
}
