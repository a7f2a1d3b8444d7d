//! Retained messages (§3.3.1.3, §3.8.3.1).

use meridian_mqtt::packet::{self, QoS};

use crate::conformance::player::conversations;
use crate::support::Broker;
use crate::support::client::{Client, Login, Received, WAIT};

/// A client on a weak link takes few messages at once, and does not subscribe again. Its connection
/// is lost, or its next one comes first.
#[test]
fn the_next_connection_of_a_session_gets_the_retained_messages_that_the_last_one_was_not_sent() {
    const COUNT: usize = 400;
    let broker = Broker::start("");
    let connect = |id: &str| {
        let mut client = Client::tcp(broker.mqtt, packet::Version::V5);
        client.login(Login {
            clean: false,
            expiry_s: 600,
            receive_maximum: 10,
            ..Login::new(id)
        });
        client
    };
    let mut publisher = connect("publisher");
    let mut all: Vec<String> = (0..COUNT).map(|number| format!("kept/{number}")).collect();
    for topic in &all {
        publisher.send_retained(topic, "x", QoS::AtLeastOnce);
    }
    let answers = publisher.answers(COUNT);
    assert!(answers.iter().all(|answer| !answer.is_error()));
    all.sort();
    for (id, is_taken_over) in [("lost", false), ("taken-over", true)] {
        let mut first = connect(id);
        first.subscribe(&["kept/#"], QoS::AtLeastOnce);
        assert!(matches!(first.receive(WAIT), Received::Packet(_)));
        let still_open = is_taken_over.then_some(first);
        let mut next = connect(id);
        let got = next.messages_until(COUNT).into_iter();
        let mut topics: Vec<String> = got.map(|(topic, _)| topic).collect();
        topics.sort();
        assert_eq!(topics, all, "{id}: each once");
        drop(still_open);
    }
}

conversations! {
    /// Proves [MQTT-3.3.1-5] [MQTT-3.3.1-6] [MQTT-3.3.1-7] [MQTT-3.3.1-8] [MQTT-3.3.1-9]
    /// [MQTT-3.3.1-12] [MQTT-3.3.1-5 v3.1.1] [MQTT-3.3.1-6 v3.1.1] [MQTT-3.3.1-7 v3.1.1]
    /// [MQTT-3.3.1-8 v3.1.1] [MQTT-3.3.1-9 v3.1.1] [MQTT-3.3.1-10 v3.1.1] [MQTT-3.3.1-11 v3.1.1]
    /// [MQTT-3.3.1-12 v3.1.1].
    a_topic_retains_its_last_message_until_an_empty_one: BOTH, "
        a hello
        a > 33 L '@/r' 0001 P \"first\"
        a < 40 L 0001 *
        a > 31 L '@/r' P \"second\"
        a > 32 L '@/r' 0002 P \"passing\"
        a < 40 L 0002 *
        b hello
        b subscribes '@/+' 2
        b < 31 L '@/r' P \"second\"
        a > 35 L '@/r' 0003 P \"third\"
        a < 50 L 0003 *
        a > 62 02 0003
        a < 70 02 0003
        b < 34 L '@/r' #x P \"third\"
        c hello
        c subscribes '@/r' 2
        c < 35 L '@/r' #y P \"third\"
        a > 33 L '@/r' 0004 P
        a < 40 L 0004 *
        b < 32 L '@/r' #z P
        d hello
        d subscribes '@/r' 2
        d quiet";

    /// Proves [MQTT-3.3.1-9] [MQTT-3.3.1-10] [MQTT-3.3.1-11] [MQTT-3.8.4-4].
    retain_handling_says_when_retained_messages_are_sent: V5, "
        a hello
        a > 33 L '@/r' 0001 00 \"kept\"
        a < 40 L 0001 *
        b hello
        b > 82 L 0001 00 '@/r' 11
        b < 90 L 0001 00 01
        b < 33 L '@/r' #x 00 \"kept\"
        b > 82 L 0002 00 '@/r' 11
        b < 90 L 0002 00 01
        b quiet
        b > 82 L 0003 00 '@/r' 21
        b < 90 L 0003 00 01
        b quiet
        b > 82 L 0004 00 '@/r' 01
        b < 90 L 0004 00 01
        b < 33 L '@/r' #y 00 \"kept\"
        c hello
        c > 82 L 0005 00 '@/r' 21
        c < 90 L 0005 00 01
        c quiet";

    /// Proves [MQTT-3.3.1-12] [MQTT-3.3.1-13].
    retain_as_published_says_whether_the_flag_is_forwarded: V5, "
        a hello
        b hello
        b > 82 L 0001 00 '@/f' 09
        b < 90 L 0001 00 01
        c hello
        c subscribes '@/f' 1
        a > 33 L '@/f' 0001 00 \"flag\"
        a < 40 L 0001 *
        a > 32 L '@/f' 0002 00 \"none\"
        a < 40 L 0002 *
        b < 33 L '@/f' #x 00 \"flag\"
        b < 32 L '@/f' #y 00 \"none\"
        c < 32 L '@/f' #p 00 \"flag\"
        c < 32 L '@/f' #q 00 \"none\"";

    /// Proves [MQTT-3.1.2-7 v3.1.1].
    a_retained_message_outlives_the_session_that_published_it: BOTH, "
        a hello
        a > 33 L '@/r' 0001 P \"kept\"
        a < 40 L 0001 *
        a > e0 00
        a closed
        a hello
        a > e0 00
        a closed
        b hello
        b subscribes '@/r' 1
        b < 33 L '@/r' #x P \"kept\"";
}
