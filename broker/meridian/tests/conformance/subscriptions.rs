//! SUBSCRIBE and UNSUBSCRIBE (§3.8 to §3.11).

use std::collections::BTreeSet;

use crate::conformance::player::{BOTH, Stage, Version, broker, conversations, unique};

conversations! {
    /// Proves [MQTT-4.7.3-1] [MQTT-4.7.3-1 v3.1.1].
    an_empty_filter_ends_the_connection: BOTH, "
        a hello
        a > 82 L 0001 P '@/a' 00 '' 00
        5: a < e0 01 81
        a closed
        b hello
        b > a2 L 0001 P ''
        5: b < e0 01 81
        b closed";

    /// Proves [MQTT-3.8.4-1] [MQTT-3.8.4-2] [MQTT-3.8.4-5] [MQTT-3.8.4-6] [MQTT-3.8.4-7]
    /// [MQTT-3.8.4-8] [MQTT-3.9.3-1] [MQTT-3.8.4-1 v3.1.1] [MQTT-3.8.4-2 v3.1.1]
    /// [MQTT-3.8.4-4 v3.1.1] [MQTT-3.8.4-5 v3.1.1] [MQTT-3.8.4-6 v3.1.1] [MQTT-3.9.3-1 v3.1.1]
    /// [MQTT-2.2.1-6] [MQTT-2.3.1-7 v3.1.1].
    each_filter_is_answered_in_its_place_and_served_at_its_qos: BOTH, "
        a hello
        a > 82 L 0107 P '@/a' 00 '@/#/x' 02 '@/b' 01 '@/c' 02
        5: a < 90 L 0107 00 00 8f 01 02
        4: a < 90 L 0107 00 80 01 02
        b hello
        b publishes '@/a' 2 \"a2\"
        a < 30 L '@/a' P \"a2\"
        b publishes '@/b' 2 \"b2\"
        a < 32 L '@/b' #x P \"b2\"
        b publishes '@/c' 2 \"c2\"
        a < 34 L '@/c' #y P \"c2\"
        b publishes '@/c' 1 \"c1\"
        a < 32 L '@/c' #z P \"c1\"
        b publishes '@/c' 0 \"c0\"
        a < 30 L '@/c' P \"c0\"";

    /// Proves [MQTT-3.8.4-3] [MQTT-3.8.4-4] [MQTT-3.8.4-3 v3.1.1].
    a_filter_that_is_subscribed_to_again_replaces_its_subscription: BOTH, "
        b hello
        b > 33 L '@/t' 0001 P \"kept\"
        b < 40 L 0001 *
        a hello
        a subscribes '@/t' 0
        a < 31 L '@/t' P \"kept\"
        a > 82 L 0002 P '@/t' 01
        a < 90 L 0002 P 01
        a < 33 L '@/t' #x P \"kept\"
        b publishes '@/t' 2 \"m\"
        a < 32 L '@/t' #y P \"m\"
        a quiet";

    /// Proves [MQTT-3.3.4-2] [MQTT-3.3.5-1 v3.1.1].
    overlapping_subscriptions_bring_one_copy_at_the_highest_qos: BOTH, "
        a hello
        a > 82 L 0001 P '@/#' 00 '@/+' 02 '@/x' 01
        a < 90 L 0001 P 00 02 01
        b hello
        b publishes '@/x' 2 \"m\"
        a < 34 L '@/x' #x P \"m\"
        a quiet";

    /// A message that goes through the session's queue is not delivered directly as well.
    overlapping_subscriptions_of_a_session_that_stays_bring_one_copy: V5, "
        a stays
        a > 82 L 0001 {0b 01} '@/#' 00
        a < 90 L 0001 00 00
        a > 82 L 0002 {0b 02} '@/x' 01
        a < 90 L 0002 00 01
        b hello
        b publishes '@/x' 2 \"m\"
        a < 32 L '@/x' #x *
        a quiet
        b publishes '@/y' 2 \"n\"
        a < 30 L '@/y' {0b 01} \"n\"
        a quiet";

    /// Proves [MQTT-3.3.4-3] [MQTT-3.3.4-4].
    a_message_bears_the_identifier_of_its_subscription: V5, "
        a hello
        a > 82 L 0001 {0b c801} '@/x' 01
        a < 90 L 0001 00 01
        a > 82 L 0002 00 '@/y' 01
        a < 90 L 0002 00 01
        b hello
        b publishes '@/x' 1 \"m\"
        a < 32 L '@/x' #x {0b c801} \"m\"
        b publishes '@/y' 1 \"m\"
        a < 32 L '@/y' #y 00 \"m\"
        a > 82 L 0003 {0b 07} '@/x' 01
        a < 90 L 0003 00 01
        b publishes '@/x' 1 \"n\"
        a < 32 L '@/x' #z {0b 07} \"n\"";

    /// Proves [MQTT-3.8.3-3].
    with_no_local_a_client_does_not_get_what_it_published: V5, "
        a hello
        a > 82 L 0001 00 '@/t' 05
        a < 90 L 0001 00 01
        a > 32 L '@/t' 0001 00 \"mine\"
        a < 40 L 0001 *
        b hello
        b publishes '@/t' 1 \"yours\"
        a < 32 L '@/t' #x 00 \"yours\"
        a quiet";

    /// Proves [MQTT-3.10.4-1] [MQTT-3.10.4-2] [MQTT-3.10.4-4] [MQTT-3.10.4-5] [MQTT-3.10.4-6]
    /// [MQTT-3.11.3-1] [MQTT-3.10.4-1 v3.1.1] [MQTT-3.10.4-2 v3.1.1] [MQTT-3.10.4-4 v3.1.1]
    /// [MQTT-3.10.4-5 v3.1.1] [MQTT-3.10.4-6 v3.1.1] [MQTT-2.2.1-6] [MQTT-2.3.1-7 v3.1.1].
    only_the_very_same_filter_is_unsubscribed: BOTH, "
        a hello
        a > 82 L 0001 P '@/t' 01 '@/u' 01 '@/+/+' 01
        a < 90 L 0001 P 01 01 01
        a > a2 L 0109 P '@/T' '@/t' '@/#' '@/+/+' '@/t/'
        5: a < b0 L 0109 00 11 00 11 00 11
        4: a < b0 02 0109
        b hello
        b publishes '@/t' 1 \"gone\"
        b publishes '@/x/y' 1 \"gone\"
        b publishes '@/u' 1 \"stays\"
        a < 32 L '@/u' #x P \"stays\"
        a quiet
        a > a2 L 010a P '@/t'
        5: a < b0 L 010a 00 11
        4: a < b0 02 010a";

    /// Proves [MQTT-3.10.4-3] [MQTT-3.10.4-3 v3.1.1].
    deliveries_that_began_before_unsubscribe_are_completed: BOTH, "
        a stays
        a subscribes '@/t' 2
        b hello
        b publishes '@/t' 2 \"two\"
        b publishes '@/t' 1 \"one\"
        a < 34 L '@/t' #x P \"two\"
        a < 32 L '@/t' #y P \"one\"
        a > a2 L 0002 P '@/t'
        a < b0 L 0002 *
        a > 50 02 #x
        a < 62 02 #x
        a drops
        a returns
        a < 62 02 #x
        a < 3a L '@/t' #y P \"one\"
        a > 70 02 #x
        a > 40 02 #y
        b publishes '@/t' 2 \"no more\"
        a quiet";

    /// Proves [MQTT-4.8.2-1] [MQTT-4.8.2-2].
    a_share_without_a_name_or_a_filter_is_refused: V5, "
        a hello
        a > 82 L 0001 00 '$share//@' 00 '$share/g' 00 '$share/g/' 00 '$share/+/@' 00 '$share/g#/@' 00 '$share/g/@' 00
        a < 90 L 0001 00 8f 8f 8f 8f 8f 00";
}

/// Proves [MQTT-3.8.4-4] [MQTT-3.8.4-3 v3.1.1].
#[test]
fn no_message_is_lost_while_a_subscription_is_replaced_again_and_again() {
    let broker = broker();
    for version in BOTH {
        let ports = [broker.mqtt];
        let mut stage = Stage::new(&ports, *version, unique("replaced"));
        stage.plays("a hello\na subscribes '@/t' 1\nb hello");
        let mut got = BTreeSet::new();
        let topic_bytes = stage.bytes("'@/t'").len();
        let properties = usize::from(*version == Version::V5);
        for number in 0..100 {
            stage.send('b', &format!("32 L '@/t' 0001 P \"{number:03}\""));
            stage.send('a', "82 L 0002 P '@/t' 01");
            stage.plays("b < 40 L 0001 *");
            // SUBACK and the message, in any order.
            for _ in 0..2 {
                let came = stage.next('a');
                if came[0] == 0x32 {
                    let payload = &came[2 + topic_bytes + 2 + properties..];
                    assert!(got.insert(payload.to_vec()), "twice: {payload:?}");
                    let id = 2 + topic_bytes;
                    stage.send('a', &format!("40 02 {:02x}{:02x}", came[id], came[id + 1]));
                } else {
                    assert_eq!(came[0], 0x90);
                }
            }
        }
        assert_eq!(got.len(), 100);
        stage.is_quiet('a');
    }
}
