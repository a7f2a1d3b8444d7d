//! All intended differences from the two other codecs, each with its frame and the statement that
//! decides it. Each entry is a test that fails as soon as the difference is gone.

use meridian_mqtt::packet::Version;
use meridian_mqtt::packet::Version::{V5, V311};

use super::other_codecs::{by_mqttbytes, by_rmqtt};
use crate::frame::Reader::{Client, Fresh, Server};
use crate::frame::{Reader, bytes, decode};

type Disagreement = (Reader, &'static str, &'static str);

/// Illegal frames that rmqtt-codec 0.3.1 accepts. They cover all rules by which this codec refuses
/// a frame that rmqtt-codec accepts.
pub(super) const RMQTT_ACCEPTS: &[Disagreement] = &[
    (
        Server(V5),
        "f0 01 00",
        "a reason of AUTH needs a property length [§3.15.2.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 22 003c 00 'c'",
        "will retain without a will [MQTT-3.1.2-13]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 03 02 003c 'c'",
        "the name of MQTT 3.1.1 with the level of 3.1 [MQTT-3.1.2-2]",
    ),
    (Server(V311), "38 L 'a'", "dup with qos 0 [MQTT-3.3.1-2]"),
    (Server(V5), "c0 80 00", "a padded length [MQTT-1.5.5-1]"),
    (
        Server(V5),
        "10 L 'MQTT' 05 02 003c 00 'c'",
        "there is no second connect [MQTT-3.1.0-2]",
    ),
    (
        Server(V5),
        "20 03 00 00 00",
        "a client sends no connack [table 2.1]",
    ),
    (
        Server(V311),
        "90 03 0001 00",
        "a client sends no suback [table 2.1]",
    ),
    (
        Server(V311),
        "b0 02 0001",
        "a client sends no unsuback [table 2.1]",
    ),
    (
        Server(V5),
        "d0 00",
        "a client sends no pingresp [table 2.1]",
    ),
    (
        Fresh,
        "40 02 00 01",
        "a client does not open with connack [table 2.1]",
    ),
    (
        Client(V5),
        "82 L 0001 00 'a' 00",
        "a server sends no subscribe [table 2.1]",
    ),
    (
        Client(V311),
        "e0 00",
        "a v311 server sends no disconnect [table 2.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 0a 003c 00 'c'",
        "will qos without a will [MQTT-3.1.2-11]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 04 42 003c 'c' 'p'",
        "a password without a user name [MQTT-3.1.2-22 v3.1.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 00 0002 6100",
        "a client identifier with u0000 [MQTT-1.5.4-2]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 06 003c 00 'c' 00 'w/#' 'p'",
        "a wildcard in the will topic [MQTT-4.7.1-1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 06 003c 00 'c' 00 '' 'p'",
        "an empty will topic [MQTT-4.7.3-1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 00 'c' 00",
        "bytes behind connect [§2.1.4]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 04 16 'd' 'c'",
        "authentication data without a method [§3.1.2.11.10]",
    ),
    (
        Client(V5),
        "20 03 01 87 00",
        "session present on a refusal [MQTT-3.2.2-6]",
    ),
    (
        Client(V311),
        "20 02 00 06",
        "a reserved return code v311 [table 3.1]",
    ),
    (
        Client(V5),
        "20 05 00 00 02 24 02",
        "a maximum qos of two [§3.2.2.3.4]",
    ),
    (
        Server(V5),
        "30 L '' 00 70",
        "an empty topic without an alias [§3.3.2.1]",
    ),
    (
        Server(V5),
        "30 L 'a/#' 00",
        "a wildcard in a topic [MQTT-3.3.2-2]",
    ),
    (
        Server(V311),
        "30 L 0003 610062",
        "u0000 in a topic [MQTT-1.5.4-2]",
    ),
    (
        Server(V5),
        "30 L 'a' 8000",
        "a padded property length [MQTT-1.5.5-1]",
    ),
    (
        Server(V5),
        "30 L 'a' 02 0b 01",
        "a subscription identifier from a client [MQTT-3.3.4-6]",
    ),
    (
        Server(V5),
        "30 L 'a' 06 08 'r/+'",
        "a wildcard in the response topic [MQTT-3.3.2-14]",
    ),
    (
        Server(V311),
        "82 L 0001 'a' 04",
        "reserved option bits [MQTT-3.8.3-4 v3.1.1]",
    ),
    (
        Server(V5),
        "82 L 0001 00 '$share/g/a' 04",
        "no local on a shared subscription [MQTT-3.8.3-4]",
    ),
    (
        Server(V5),
        "82 L 0001 00 0003 610062 00",
        "u0000 in a filter [MQTT-1.5.4-2]",
    ),
    (
        Client(V311),
        "90 02 0001",
        "a suback without a code [MQTT-3.8.4-5]",
    ),
    (Server(V5), "c0 01 00", "a pingreq with a body [§3.12]"),
    (
        Server(V311),
        "e0 01 00",
        "a disconnect v311 with a body [§3.14]",
    ),
    (
        Server(V5),
        "e0 01 8b",
        "a disconnect reason of servers [MQTT-3.14.2-1]",
    ),
    (
        Client(V5),
        "e0 07 00 05 11 00000000",
        "a session expiry from the server [MQTT-3.14.2-2]",
    ),
    (
        Server(V5),
        "e0 L 00 04 1c 's'",
        "a server reference from a client [§3.14.2.2.5]",
    ),
    (
        Server(V5),
        "f0 02 18 00",
        "an auth without a method [§3.15.2.2.2]",
    ),
];

/// Illegal frames that mqttbytes 0.6.0 accepts.
const MQTTBYTES_ACCEPTS: &[Disagreement] = &[
    (
        Fresh,
        "11 L 'MQTT' 04 02 003c 'c'",
        "flags of connect are zero [MQTT-2.1.3-1]",
    ),
    (
        Server(V5),
        "41 02 0001",
        "flags of puback are zero [MQTT-2.1.3-1]",
    ),
    (
        Server(V5),
        "60 02 0001",
        "flags of pubrel are two [MQTT-3.6.1-1]",
    ),
    (
        Server(V5),
        "80 L 0001 00 'a' 00",
        "flags of subscribe are two [MQTT-3.8.1-1]",
    ),
    (
        Server(V311),
        "a0 L 0001 'a'",
        "flags of unsubscribe are two [MQTT-3.10.1-1]",
    ),
    (
        Server(V311),
        "c1 00",
        "flags of pingreq are zero [MQTT-2.1.3-1]",
    ),
    (Server(V311), "38 L 'a'", "dup with qos 0 [MQTT-3.3.1-2]"),
    (Server(V5), "c0 80 00", "a padded length [MQTT-1.5.5-1]"),
    (
        Fresh,
        "10 8e 00 'MQTT' 05 02 003c 00 'c'",
        "a padded length of a v5 connect [MQTT-1.5.5-1]",
    ),
    (
        Server(V5),
        "10 L 'MQTT' 05 02 003c 00 'c'",
        "there is no second connect [MQTT-3.1.0-2]",
    ),
    (
        Server(V5),
        "20 03 00 00 00",
        "a client sends no connack [table 2.1]",
    ),
    (
        Server(V311),
        "90 03 0001 00",
        "a client sends no suback [table 2.1]",
    ),
    (
        Server(V311),
        "b0 02 0001",
        "a client sends no unsuback [table 2.1]",
    ),
    (
        Server(V5),
        "d0 00",
        "a client sends no pingresp [table 2.1]",
    ),
    (
        Fresh,
        "40 02 00 01",
        "a client does not open with connack [table 2.1]",
    ),
    (
        Client(V5),
        "82 L 0001 00 'a' 00",
        "a server sends no subscribe [table 2.1]",
    ),
    (
        Client(V311),
        "e0 00",
        "a v311 server sends no disconnect [table 2.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 03 003c 00 'c'",
        "the reserved connect flag is zero [MQTT-3.1.2-3]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 04 42 003c 'c' 'p'",
        "a password without a user name [MQTT-3.1.2-22 v3.1.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 04 00 003c ''",
        "an empty client identifier keeps no session [MQTT-3.1.3-8 v3.1.1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 00 0002 6100",
        "a client identifier with u0000 [MQTT-1.5.4-2]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 06 003c 00 'c' 00 'w/#' 'p'",
        "a wildcard in the will topic [MQTT-4.7.1-1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 06 003c 00 'c' 00 '' 'p'",
        "an empty will topic [MQTT-4.7.3-1]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 00 'c' 00",
        "bytes behind connect [§2.1.4]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 03 21 0000 'c'",
        "a receive maximum of zero [§3.1.2.11.3]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 05 27 00000000 'c'",
        "a maximum packet size of zero [§3.1.2.11.4]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 02 17 02 'c'",
        "request problem information above one [§3.1.2.11.7]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 02 19 02 'c'",
        "request response information above one [§3.1.2.11.6]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 0a 11 00000001 11 00000001 'c'",
        "session expiry twice [§3.1.2.11.2]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 05 02 003c 04 16 'd' 'c'",
        "authentication data without a method [§3.1.2.11.10]",
    ),
    (
        Client(V311),
        "20 02 02 00",
        "reserved acknowledge flags [MQTT-3.2.2-1]",
    ),
    (
        Client(V5),
        "20 03 01 87 00",
        "session present on a refusal [MQTT-3.2.2-6]",
    ),
    (
        Client(V5),
        "20 05 00 00 02 24 02",
        "a maximum qos of two [§3.2.2.3.4]",
    ),
    (
        Server(V5),
        "30 L '' 00 70",
        "an empty topic without an alias [§3.3.2.1]",
    ),
    (
        Server(V311),
        "30 L '' 70",
        "an empty topic [MQTT-4.7.3-1 v3.1.1]",
    ),
    (
        Server(V5),
        "30 L 'a/#' 00",
        "a wildcard in a topic [MQTT-3.3.2-2]",
    ),
    (
        Server(V311),
        "30 L 0003 610062",
        "u0000 in a topic [MQTT-1.5.4-2]",
    ),
    (
        Server(V5),
        "30 L 'a' 02 03 'abc'",
        "a property past the property length [§2.2.2.1]",
    ),
    (
        Server(V5),
        "30 L 'a' 8000",
        "a padded property length [MQTT-1.5.5-1]",
    ),
    (
        Server(V5),
        "30 L 'a' 02 01 02",
        "a payload format above one [§3.3.2.3.2]",
    ),
    (
        Server(V5),
        "30 L 'a' 03 23 0000",
        "a topic alias of zero [MQTT-3.3.2-8]",
    ),
    (
        Server(V5),
        "30 L 'a' 06 23 0001 23 0001",
        "a topic alias twice [§3.3.2.3.4]",
    ),
    (
        Server(V5),
        "30 L 'a' 02 0b 01",
        "a subscription identifier from a client [MQTT-3.3.4-6]",
    ),
    (
        Client(V5),
        "30 L 'a' 02 0b 00",
        "a subscription identifier of zero [§3.3.2.3.8]",
    ),
    (
        Server(V5),
        "30 L 'a' 06 08 'r/+'",
        "a wildcard in the response topic [MQTT-3.3.2-14]",
    ),
    (
        Server(V5),
        "40 02 0000",
        "a puback of packet zero [MQTT-2.2.1-3]",
    ),
    (
        Server(V311),
        "40 03 0001 00",
        "a puback v311 with a reason [§3.4.2]",
    ),
    (
        Server(V5),
        "40 L 0001 00 08 1f 'a' 1f 'b'",
        "a reason string twice [§3.4.2.2.2]",
    ),
    (
        Server(V5),
        "82 L 0001 00",
        "a subscribe without a filter [MQTT-3.8.3-2]",
    ),
    (
        Server(V5),
        "82 L 0000 00 'a' 00",
        "a subscribe of packet zero [MQTT-2.2.1-3]",
    ),
    (
        Server(V5),
        "82 L 0001 00 'a' 40",
        "reserved option bits [MQTT-3.8.3-5]",
    ),
    (
        Server(V311),
        "82 L 0001 'a' 04",
        "reserved option bits [MQTT-3.8.3-4 v3.1.1]",
    ),
    (
        Server(V5),
        "82 L 0001 00 '$share/g/a' 04",
        "no local on a shared subscription [MQTT-3.8.3-4]",
    ),
    (
        Server(V5),
        "82 L 0001 02 0b 00 'a' 00",
        "subscription identifier zero [§3.8.2.1.2]",
    ),
    (
        Server(V5),
        "82 L 0001 04 0b 01 0b 02 'a' 00",
        "subscription identifier twice [§3.8.2.1.2]",
    ),
    (
        Server(V5),
        "82 L 0001 00 0003 610062 00",
        "u0000 in a filter [MQTT-1.5.4-2]",
    ),
    (
        Server(V311),
        "a2 02 0001",
        "an unsubscribe without a filter [MQTT-3.10.3-2]",
    ),
    (Server(V5), "c0 01 00", "a pingreq with a body [§3.12]"),
    (
        Server(V311),
        "e0 01 00",
        "a disconnect v311 with a body [§3.14]",
    ),
    (
        Client(V5),
        "e0 07 00 05 11 00000000",
        "a session expiry from the server [MQTT-3.14.2-2]",
    ),
    (
        Server(V5),
        "e0 L 00 04 1c 's'",
        "a server reference from a client [§3.14.2.2.5]",
    ),
];

/// Legal frames that rmqtt-codec 0.3.1 refuses.
const RMQTT_REFUSES: &[Disagreement] = &[
    (
        Server(V5),
        "30 L 'a' {02 00000000} 70",
        "a message expiry of 0 is no error [§3.3.2.3.3]",
    ),
    (
        Fresh,
        "10 L 'MQTT' 84 02 003c 'c'",
        "other brokers mark their bridges in the protocol level",
    ),
    (
        Fresh,
        "10 L 'MQTT' 85 02 003c 00 'c'",
        "bridges of 5.0 may be marked, too",
    ),
];

/// Legal frames that mqttbytes 0.6.0 refuses, or waits for more of.
const MQTTBYTES_REFUSES: &[Disagreement] = &[
    (
        Server(V5),
        "e0 00",
        "a DISCONNECT of 5.0 may be empty [§3.14.2.1]",
    ),
    (
        Server(V5),
        "e0 01 04",
        "a DISCONNECT may leave its property length out [§3.14.2.2.1]",
    ),
    (Server(V5), "f0 L 18 {15 'm'}", "AUTH exists [§3.15]"),
    (
        Fresh,
        "10 L 'MQTT' 04 c2 003c 'c' 'u' 0002 fffe",
        "a password is binary data [MQTT-3.1.3-5 v3.1.1]",
    ),
];

fn peer_version(reader: Reader, frame: &[u8]) -> Version {
    match reader {
        Server(version) | Client(version) => version,
        Fresh if frame.get(8) == Some(&5) => V5,
        Fresh => V311,
    }
}

/// Whether another codec accepts the frame.
fn accepts(by: fn(Version, &[u8]) -> Option<Vec<u8>>, reader: Reader, frame: &[u8]) -> bool {
    by(peer_version(reader, frame), frame).is_some()
}

#[test]
fn each_listed_disagreement_with_rmqtt_still_exists() {
    check_disagreements(RMQTT_ACCEPTS, RMQTT_REFUSES, by_rmqtt);
}

#[test]
fn each_listed_disagreement_with_mqttbytes_still_exists() {
    check_disagreements(MQTTBYTES_ACCEPTS, MQTTBYTES_REFUSES, by_mqttbytes);
}

fn check_disagreements(
    accepted: &[Disagreement],
    refused: &[Disagreement],
    by: fn(Version, &[u8]) -> Option<Vec<u8>>,
) {
    for (reader, text, statement) in accepted {
        let frame = bytes(text);
        assert!(
            decode(*reader, &frame).is_err(),
            "we refuse {text}: {statement}"
        );
        assert!(
            accepts(by, *reader, &frame),
            "the other side has learnt: {text}: {statement}"
        );
    }
    for (reader, text, statement) in refused {
        let frame = bytes(text);
        assert!(
            matches!(decode(*reader, &frame), Ok(Some(_))),
            "we read {text}: {statement}"
        );
        assert!(
            !accepts(by, *reader, &frame),
            "the other side has learnt: {text}: {statement}"
        );
    }
}
