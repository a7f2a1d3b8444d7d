//! The beginning and the end of a connection, its keep alive and its will.

use super::*;
use crate::codec::Decoder;
use crate::packet::{Auth, ConnAck, ConnAckProperties};

#[test]
fn a_connect_that_does_not_come_is_not_waited_for() {
    let mut peer = Peer::silent();
    peer.session
        .handle_timeout(peer.now + Duration::from_secs(9));
    assert!(peer.drain().is_empty());
    let timeout = peer.session.poll_timeout().unwrap();
    peer.session.handle_timeout(timeout);
    assert!(matches!(peer.drain().first(), Some(Output::Close { .. })));
}

/// A large packet may take longer than the keep alive.
#[test]
fn a_part_of_a_packet_restarts_the_keep_alive_but_not_the_time_for_connect() {
    let mut peer = Peer::v5();
    peer.now += Duration::from_secs(80);
    peer.session.listened(peer.now);
    assert_eq!(
        peer.session.poll_timeout(),
        Some(peer.now + Duration::from_secs(90))
    );
    let mut silent = Peer::silent();
    let timeout = silent.session.poll_timeout();
    silent.session.listened(silent.now + Duration::from_secs(5));
    assert_eq!(silent.session.poll_timeout(), timeout);
}

/// Proves [MQTT-3.14.4-3].
#[test]
fn only_a_normal_disconnection_takes_the_will_back_mqtt_3_14_4_3() {
    for (reason, end) in [
        (ReasonCode::Success, "close Discard"),
        (ReasonCode::DisconnectWithWill, "close Publish"),
        (ReasonCode::UnspecifiedError, "close Publish"),
        (ReasonCode::AdministrativeAction, "close Publish"),
    ] {
        assert_eq!(answers(&Peer::v5().receive(leave(reason, None))), [end]);
    }
}

#[test]
fn disconnect_may_change_the_session_expiry_but_not_from_zero() {
    assert_eq!(
        answers(&Peer::v5().receive(leave(ReasonCode::Success, Some(5)))),
        ["disconnect ProtocolError", "close Publish"],
    );
    let mut connect = connect(Version::V5);
    connect.properties.session_expiry_s = Some(60);
    for (asked, granted) in [(None, 60), (Some(0), 0), (Some(9), 9), (Some(9999), 3600)] {
        let mut peer = Peer::connected(connect.clone(), Vec::new());
        let outputs = peer.receive(leave(ReasonCode::Success, asked));
        assert!(
            matches!(&outputs[..], [Output::Close { session_expiry_s, .. }]
            if *session_expiry_s == granted),
            "{asked:?}: {outputs:?}"
        );
    }
}

/// Programs with libmosquitto end after any DISCONNECT, and connect again after a lost connection.
#[test]
fn a_client_that_is_to_come_back_gets_no_disconnect_packet() {
    let end = |reason, reference| {
        let mut peer = Peer::v5();
        peer.session.disconnect(reason, reference);
        assert_eq!(peer.session.ended_by(), Some(EndedBy::Server(reason)));
        answers(&peer.drain())
    };
    for reason in [
        ReasonCode::ServerShuttingDown,
        ReasonCode::ServerBusy,
        ReasonCode::ServerUnavailable,
    ] {
        assert_eq!(end(reason, None), ["close Publish"], "{reason}");
    }
    let other = Some(Text::from_static("other:1883"));
    for (reason, reference) in [
        (ReasonCode::UseAnotherServer, other.clone()),
        (ReasonCode::ServerShuttingDown, other),
        (ReasonCode::SessionTakenOver, None),
        (ReasonCode::AdministrativeAction, None),
        (ReasonCode::NotAuthorized, None),
    ] {
        let told = format!("disconnect {reason:?}");
        assert_eq!(end(reason, reference), [told.as_str(), "close Publish"]);
    }
}

/// A server that cannot continue a session during CONNECT must not end that session.
#[test]
fn a_connect_that_the_server_refuses_does_not_end_the_session() {
    let mut lasting = connect(Version::V5);
    lasting.properties.session_expiry_s = Some(60);
    let mut old = connect(Version::V311);
    old.clean_start = false;
    let mut clean = connect(Version::V311);
    clean.clean_start = true;
    for (connect, expiry_s) in [(lasting, 60), (old, 3600), (clean, 0)] {
        let mut peer = Peer::connecting(connect);
        assert!(matches!(peer.drain()[..], [Output::Connect(_)]));
        peer.session.disconnect(ReasonCode::ServerUnavailable, None);
        let outputs = peer.drain();
        assert!(
            matches!(outputs.last(), Some(Output::Close { will: WillAction::Discard, session_expiry_s })
            if *session_expiry_s == expiry_s),
            "{outputs:?}"
        );
    }
}

#[test]
fn v311_gets_no_disconnect_and_no_properties() {
    let mut peer = Peer::new(Version::V311);
    let mut message = delivery(QoS::AtMostOnce, 0);
    message.subscription_ids = vec![1];
    message.properties = PublishProperties(Some(Box::default()));
    peer.deliver(message);
    assert!(
        matches!(&peer.drain()[..], [Output::Send(Packet::Publish(publish))]
        if publish.properties.0.is_none() && publish.subscription_ids.is_empty())
    );
    peer.session.disconnect(ReasonCode::SessionTakenOver, None);
    assert_eq!(answers(&peer.drain()), ["close Publish"]);
}

#[test]
fn packets_before_connack_wait_and_are_dropped_if_connect_is_refused_mqtt_3_1_4_6() {
    let early = |answer: fn(&mut Session, Instant)| {
        let mut peer = Peer::connecting(connect(Version::V5));
        peer.session.receive(publish(QoS::AtLeastOnce, 1), peer.now);
        peer.session.receive(Packet::PingReq, peer.now);
        answer(&mut peer.session, peer.now);
        answers(&peer.drain())
    };
    assert_eq!(
        early(|session, now| session.accept(accepted(), now)),
        ["do connect", "connack Success", "do publish 1", "pingresp"]
    );
    assert_eq!(
        early(|session, _| session.refuse(ReasonCode::NotAuthorized, None)),
        ["do connect", "connack NotAuthorized", "close Discard"]
    );
    assert_eq!(
        early(|session, _| session.disconnect(ReasonCode::ServerShuttingDown, None)),
        ["do connect", "connack ServerUnavailable", "close Discard"]
    );
    assert_eq!(
        early(|session, now| (0..64).for_each(|_| session.receive(Packet::PingReq, now))),
        ["do connect", "connack QuotaExceeded", "close Discard"]
    );
}

/// Proves [MQTT-4.13.1-1] [MQTT-4.8.0-1 v3.1.1] [MQTT-2.2.2-2 v3.1.1] [MQTT-3.14.1-1].
#[test]
fn a_malformed_packet_is_answered_with_a_reason_code_where_the_version_has_one_mqtt_4_13_1_1() {
    let refused = |version: Option<Version>, bytes: &[u8]| {
        let mut decoder = match version {
            Some(version) => {
                let mut decoder = Decoder::server(1024);
                let mut wire = bytes::BytesMut::new();
                let hello = Packet::Connect(Box::new(connect(version)));
                crate::codec::encode(&hello, version, 1024, &mut wire).unwrap();
                decoder.decode(&mut wire).unwrap();
                decoder
            }
            None => Decoder::server(1024),
        };
        decoder.decode(&mut bytes.into()).unwrap_err()
    };
    // A PUBLISH of QoS 3.
    for (version, end) in [
        (
            Version::V5,
            vec!["disconnect MalformedPacket", "close Publish"],
        ),
        (Version::V311, vec!["close Publish"]),
    ] {
        let mut peer = Peer::new(version);
        peer.session
            .malformed(&refused(Some(version), b"\x36\x05\x00\x01t\x00\x01"));
        assert_eq!(answers(&peer.drain()), end);
    }
    // CONNECT of protocol level 6, and of none.
    for (bytes, end) in [
        (
            &b"\x10\x0a\x00\x04MQTT\x06\x02\x00\x00"[..],
            vec!["connack UnsupportedProtocolVersion", "close Discard"],
        ),
        (b"GET / HTTP/1.1\r\n", vec!["close Discard"]),
    ] {
        let mut peer = Peer::silent();
        peer.session.malformed(&refused(None, bytes));
        assert_eq!(answers(&peer.drain()), end);
    }
}

/// Otherwise the client would wait for the answer for ever. Proves [MQTT-3.1.2-24].
#[test]
fn a_client_that_accepts_no_packet_as_large_as_its_answer_is_disconnected() {
    let suback = Packet::SubAck(SubAck {
        packet_id: id(1),
        reason_string: None,
        user: Vec::new(),
        reasons: vec![ReasonCode::Success; 100],
    });
    let mut peer = Peer::v5();
    peer.session.unsendable(&suback);
    assert_eq!(
        answers(&peer.drain()),
        ["disconnect PacketTooLarge", "close Publish"]
    );
    let connack = Packet::ConnAck(Box::new(ConnAck {
        session_present: false,
        reason: ReasonCode::Success,
        properties: ConnAckProperties::default(),
    }));
    let mut peer = Peer::v5();
    // Packets that the client has already sent are not processed.
    peer.session.receive(publish(QoS::AtLeastOnce, 1), peer.now);
    peer.session.unsendable(&connack);
    assert_eq!(
        answers(&peer.drain()),
        ["connack PacketTooLarge", "close Discard"]
    );
}

/// Proves [MQTT-4.12.0-1] [MQTT-4.12.0-7].
#[test]
fn auth_without_a_method_is_a_protocol_error_and_a_method_is_refused_mqtt_4_12_0_1() {
    let auth = Packet::Auth(Auth {
        reason: ReasonCode::ReAuthenticate,
        authentication_method: Some(Text::from_static("SCRAM-SHA-1")),
        authentication_data: None,
        reason_string: None,
        user: Vec::new(),
    });
    assert_eq!(
        answers(&Peer::v5().receive(auth)),
        ["disconnect ProtocolError", "close Publish"]
    );
    let mut connect = connect(Version::V5);
    connect.properties.authentication_method = Some(Text::from_static("SCRAM-SHA-1"));
    assert_eq!(
        answers(&Peer::connecting(connect).drain()),
        ["connack BadAuthenticationMethod", "close Discard"]
    );
}

/// Proves [MQTT-3.2.2-22] [MQTT-3.1.2-22] [MQTT-3.1.2-24 v3.1.1].
#[test]
fn the_server_limits_the_keep_alive_of_5_0_and_returns_the_limit() {
    // (version, asked, told in CONNACK, seconds of silence that are allowed)
    for (version, requested, returned, silence_max_s) in [
        (Version::V5, 60, None, Some(90)),
        (Version::V5, 0, None, None),
        (Version::V5, 1000, Some(300), Some(450)),
        (Version::V311, 0, None, None),
        (Version::V311, 1000, None, Some(1500)),
    ] {
        let mut connect = connect(version);
        connect.keep_alive_s = requested;
        let mut peer = Peer::connecting(connect);
        peer.drain();
        assert_eq!(
            peer.session.poll_timeout(),
            None,
            "the decision is not its silence"
        );
        peer.now += Duration::from_secs(20);
        peer.session.accept(accepted(), peer.now);
        let Some(Output::Send(Packet::ConnAck(connack))) = peer.session.poll_output() else {
            panic!("no CONNACK")
        };
        assert_eq!(connack.properties.server_keep_alive_s, returned);
        let timeout =
            silence_max_s.map(|silence_max_s| peer.now + Duration::from_secs(silence_max_s));
        assert_eq!(
            peer.session.poll_timeout(),
            timeout,
            "{version:?} {requested}"
        );
    }
}

#[test]
fn connack_of_5_0_has_the_values_that_differ_from_the_request() {
    let mut connect = connect(Version::V5);
    connect.properties.session_expiry_s = Some(u32::MAX);
    let mut peer = Peer::connecting(connect);
    peer.drain();
    let accepted = Accepted {
        session_present: true,
        client_id: Text::from_static("auto-1"),
        assigned: true,
        session_expiry_s: 3600,
        ..accepted()
    };
    peer.session.accept(accepted, peer.now);
    let Some(Output::Send(Packet::ConnAck(connack))) = peer.session.poll_output() else {
        panic!("no CONNACK")
    };
    assert!(connack.session_present);
    let properties = connack.properties;
    assert_eq!(properties.session_expiry_s, Some(3600));
    let assigned = properties.assigned_client_id;
    assert_eq!(
        assigned,
        Some(Text::from_static("auto-1")),
        "[MQTT-3.2.2-16]"
    );
    assert_eq!(properties.receive_maximum, NonZeroU16::new(2));
    assert_eq!(properties.maximum_packet_size, Some(65_536));
    assert_eq!(properties.topic_alias_maximum, Some(4));
}
