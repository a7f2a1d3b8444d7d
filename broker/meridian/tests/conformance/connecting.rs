//! CONNECT and CONNACK (§3.1, §3.2).

use meridian_mqtt::packet::Version;

use crate::conformance::player::{broker, conversations};
use crate::support::client::{Client, Login};

conversations! {
    /// Proves [MQTT-3.1.3-5] [MQTT-3.1.3-5 v3.1.1].
    identifiers_of_one_to_twenty_three_letters_and_digits_are_accepted: BOTH, "
        a > 10 L 'MQTT' V 02 003c P '0123456789abcdefghijklm'
        a < 20 L 00 00 *
        b > 10 L 'MQTT' V 02 003c P 'nopqrstuvwxyzABCDEFGHIJ'
        b < 20 L 00 00 *
        c > 10 L 'MQTT' V 02 003c P 'KLMNOPQRSTUVWXYZ'
        c < 20 L 00 00 *
        d > 10 L 'MQTT' V 02 003c P 'Z'
        d < 20 L 00 00 *
        a pings
        b pings
        c pings
        d pings";

    /// Proves [MQTT-3.1.3-6 v3.1.1].
    clients_without_an_identifier_are_each_their_own: V311, "
        a > 10 L 'MQTT' 04 02 003c ''
        a < 20 02 00 00
        b > 10 L 'MQTT' 04 02 003c ''
        b < 20 02 00 00
        a subscribes '@/t' 1
        b publishes '@/t' 1 \"m\"
        a < 32 L '@/t' #x \"m\"
        b pings";

    /// Proves [MQTT-3.1.3-8 v3.1.1] [MQTT-3.1.3-9 v3.1.1] [MQTT-3.2.2-4 v3.1.1]
    /// [MQTT-3.2.2-5 v3.1.1].
    an_empty_identifier_without_a_clean_session_is_refused: V311, "
        a > 10 L 'MQTT' 04 00 003c ''
        a < 20 02 00 02
        a closed";

    /// Proves [MQTT-3.1.2-1 v3.1.1] [MQTT-3.1.2-2 v3.1.1].
    another_protocol_or_level_is_told_in_3_1_1s_words: V311, "
        a > 10 L 'MQTT' 03 02 003c '@a'
        a < 20 02 00 01
        a closed
        b > 10 L 'MQIsdp' 04 02 003c '@b'
        b < 20 02 00 01
        b closed
        c > 10 L 'HTTP' 04 02 003c '@c'
        c < 20 02 00 01
        c closed";

    /// Trackers of 2010 use this version. Their identifiers may be longer than the 23 characters of
    /// MQTT 3.1, and a repeated SUBSCRIBE or PUBREL has the DUP flag.
    a_client_of_mqtt_3_1_is_served_like_one_of_3_1_1: V311, "
        a > 10 L 'MQIsdp' 03 02 012c '@GV300-860599001234567'
        a < 20 02 00 00
        a > 82 L 0001 '@/t' 02
        a < 90 03 0001 02
        a > 8a L 0002 '@/t' 02
        a < 90 03 0002 02
        b hello
        b publishes '@/t' 2 \"m\"
        a < 34 L '@/t' #x \"m\"
        a > 50 02 #x
        a < 62 02 #x
        a > 70 02 #x
        a > 34 L '@/u' 0003 \"m\"
        a < 50 02 0003
        a > 6a 02 0003
        a < 70 02 0003
        a > aa L 0004 '@/t'
        a < b0 02 0004
        a pings
        a > e0 00
        a closed";

    /// The first byte of its CONNACK is reserved.
    a_client_of_mqtt_3_1_is_not_told_that_its_session_continues: V311, "
        a > 10 L 'MQIsdp' 03 00 003c '@a'
        a < 20 02 00 00
        a > 82 L 0001 '@/t' 01
        a < 90 03 0001 01
        a drops
        b hello
        b publishes '@/t' 1 \"m\"
        a > 10 L 'MQIsdp' 03 00 003c '@a'
        a < 20 02 00 00
        a < 32 L '@/t' #x \"m\"
        a > 40 02 #x
        a pings";

    /// No answer would fit, so the client gets a CONNACK with the reason, or nothing if even that
    /// does not fit.
    a_client_that_takes_no_packet_as_large_as_connack_is_not_let_in: V5, "
        a > 10 L 'MQTT' 05 02 003c {27 0000000c} '@a'
        a < 20 03 00 95 00
        a closed
        b > 10 L 'MQTT' 05 02 003c {27 00000004} '@b'
        b closed";

    /// Proves [MQTT-3.1.2-1] [MQTT-3.1.2-2].
    another_protocol_or_level_is_told_in_5_0s_words: V5, "
        a > 10 L 'MQTT' 06 02 003c 00 '@a'
        a < 20 03 00 84 00
        a closed
        b > 10 L 'HTTP' 05 02 003c 00 '@b'
        b < 20 03 00 84 00
        b closed";

    /// Proves [MQTT-3.1.4-1] [MQTT-3.1.2-3] [MQTT-3.1.4-1 v3.1.1] [MQTT-3.1.2-3 v3.1.1].
    a_connect_that_is_not_well_formed_ends_the_connection: BOTH, "
        a > 10 L 'MQTT' V 03 003c P '@a'
        5: a < 20 03 00 81 00
        a closed
        b > 10 L 'MQTT' V 02 003c P '@b' 00
        5: b < 20 03 00 81 00
        b closed
        c > 10 L 'MQTT' V 82 003c P '@c'
        5: c < 20 03 00 81 00
        c closed";

    /// Proves [MQTT-3.1.0-1] [MQTT-3.1.0-1 v3.1.1].
    a_first_packet_other_than_connect_closes_the_connection: BOTH, "
        a > c0 00
        a closed
        b > 30 L '@/t' P \"m\"
        b closed";

    /// Proves [MQTT-3.1.0-2] [MQTT-3.1.0-2 v3.1.1].
    a_second_connect_ends_the_connection: BOTH, "
        a hello
        a > 10 L 'MQTT' V 02 003c P '@a'
        5: a < e0 01 82
        a closed";

    /// Proves [MQTT-3.1.4-3] [MQTT-3.1.3-2] [MQTT-3.1.4-2 v3.1.1] [MQTT-3.1.3-2 v3.1.1].
    a_connect_with_a_client_id_in_use_ends_the_older_connection: BOTH, "
        a hello
        a pings
        b > 10 L 'MQTT' V 02 003c P '@a'
        b < 20 L 00 00 *
        5: a < e0 01 8e
        a closed
        b pings";

    /// Proves [MQTT-3.1.2-22] [MQTT-3.1.2-24 v3.1.1].
    silence_of_one_and_a_half_keep_alives_is_the_end: BOTH, "
        a > 10 L 'MQTT' V 02 0003 P '@a'
        a < 20 L 00 00 *
        wait 2700
        a pings
        wait 2700
        a pings
        5: a < e0 01 8d
        a closed";

    /// Proves [MQTT-3.12.4-1] [MQTT-3.12.4-1 v3.1.1].
    a_ping_is_answered: BOTH, "
        a hello
        a > c0 00
        a < d0 00
        a quiet";

    /// Proves [MQTT-4.12.0-1] [MQTT-4.12.0-4].
    an_authentication_method_is_refused: V5, "
        a > 10 L 'MQTT' 05 02 003c {15 'SCRAM-SHA-1' 16 'x'} '@a'
        a < 20 03 00 8c 00
        a closed";
}

fn lasting(id: &str) -> Login<'_> {
    Login {
        clean: false,
        expiry_s: 300,
        ..Login::new(id)
    }
}

/// Proves [MQTT-3.1.3-6] [MQTT-3.1.3-7] [MQTT-3.2.2-16].
#[test]
fn an_assigned_identifier_is_in_connack_and_resumes_the_session() {
    let broker = broker();
    let mut assigned = Vec::new();
    for _ in 0..3 {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let connack = client.login(lasting(""));
        assert!(!connack.session_present);
        let id = connack.properties.assigned_client_id.expect("it is told");
        assert!(!id.is_empty() && !assigned.contains(&id), "{id}");
        assigned.push(id);
    }
    for id in assigned {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        assert!(client.login(lasting(&id)).session_present);
    }
}
