//! Session state, which outlives a connection (§3.1.2.4, §4.1, §4.4).

use crate::conformance::player::conversations;

conversations! {
    /// Proves [MQTT-3.1.2-4] [MQTT-3.1.4-4] [MQTT-3.2.2-2] [MQTT-3.2.2-3] [MQTT-3.1.2-6]
    /// [MQTT-3.1.2-6 v3.1.1] [MQTT-3.1.4-3 v3.1.1] [MQTT-3.2.2-1 v3.1.1] [MQTT-3.2.2-3 v3.1.1].
    a_clean_start_throws_the_session_away: BOTH, "
        a stays
        a subscribes '@/t' 1
        a drops
        b hello
        b publishes '@/t' 1 \"kept\"
        a hello
        a quiet
        a > e0 00
        a closed
        a stays
        b publishes '@/t' 1 \"nobody's\"
        a quiet";

    /// Proves [MQTT-3.1.2-5] [MQTT-3.1.2-23] [MQTT-3.2.2-3] [MQTT-3.1.3-2] [MQTT-4.5.0-1]
    /// [MQTT-3.1.2-4 v3.1.1] [MQTT-3.1.2-5 v3.1.1] [MQTT-3.2.2-2 v3.1.1] [MQTT-3.1.3-2 v3.1.1]
    /// [MQTT-4.1.0-1 v3.1.1] [MQTT-4.5.0-1 v3.1.1].
    a_persistent_session_queues_messages_while_its_client_is_offline: BOTH, "
        a stays
        a subscribes '@/t' 2
        a > e0 00
        a closed
        b hello
        b publishes '@/t' 1 \"one\"
        b publishes '@/t' 2 \"two\"
        b publishes '@/other' 1 \"three\"
        a returns
        a < 32 L '@/t' #x P \"one\"
        a < 34 L '@/t' #y P \"two\"
        a quiet
        a > 40 02 #x
        a > 50 02 #y
        a < 62 02 #y
        a > 70 02 #y
        a > e0 00
        a closed
        a returns
        a quiet
        b publishes '@/t' 1 \"live\"
        a < 32 L '@/t' #z P \"live\"";

    /// Proves [MQTT-4.4.0-1] [MQTT-3.3.1-1] [MQTT-4.6.0-1] [MQTT-4.3.2-3] [MQTT-4.3.3-3]
    /// [MQTT-4.3.3-5] [MQTT-4.3.3-6] [MQTT-4.4.0-1 v3.1.1] [MQTT-3.3.1-1 v3.1.1]
    /// [MQTT-4.6.0-1 v3.1.1] [MQTT-4.3.2-1 v3.1.1] [MQTT-4.3.3-1 v3.1.1] [MQTT-2.3.1-4 v3.1.1].
    unacknowledged_messages_are_resent_on_the_next_connection: BOTH, "
        a stays
        a subscribes '@/t' 2
        b hello
        b publishes '@/t' 1 \"one\"
        b publishes '@/t' 2 \"two\"
        b publishes '@/t' 2 \"three\"
        a < 32 L '@/t' #x P \"one\"
        a < 34 L '@/t' #y P \"two\"
        a < 34 L '@/t' #z P \"three\"
        a > 50 02 #z
        a < 62 02 #z
        a quiet
        a drops
        a returns
        a < 3a L '@/t' #x P \"one\"
        a < 3c L '@/t' #y P \"two\"
        a < 62 02 #z
        a > 40 02 #x
        a > 50 02 #y
        a < 62 02 #y
        a > 70 02 #z
        a pings
        a drops
        a returns
        a < 62 02 #y
        a > 70 02 #y
        a > e0 00
        a closed
        a returns
        a quiet";

    /// Proves [MQTT-4.4.0-2].
    a_message_that_the_client_refused_is_not_resent: V5, "
        a stays
        a subscribes '@/t' 2
        b hello
        b publishes '@/t' 1 \"one\"
        b publishes '@/t' 2 \"two\"
        a < 32 L '@/t' #x P \"one\"
        a < 34 L '@/t' #y P \"two\"
        a > 40 03 #x 97
        a > 50 03 #y 80
        a pings
        a > e0 00
        a closed
        a returns
        a quiet";

    /// Proves [MQTT-4.6.0-4] [MQTT-4.6.0-4 v3.1.1].
    pubrels_come_in_the_order_of_the_pubrecs: BOTH, "
        a stays
        a subscribes '@/t' 2
        b hello
        b publishes '@/t' 2 \"one\"
        b publishes '@/t' 2 \"two\"
        a < 34 L '@/t' #x P \"one\"
        a < 34 L '@/t' #y P \"two\"
        a > 50 02 #y
        a > 50 02 #x
        a < 62 02 #y
        a < 62 02 #x";

    /// Proves [MQTT-4.3.3-10] [MQTT-4.3.3-11] [MQTT-4.3.3-12] [MQTT-4.3.3-2 v3.1.1].
    a_qos_2_publication_is_one_over_connections_until_it_is_released: BOTH, "
        b hello
        b subscribes '@/t' 2
        a stays
        a > 34 L '@/t' 0007 P \"once\"
        a < 50 L 0007 *
        b < 34 L '@/t' #x P \"once\"
        a drops
        a returns
        a > 3c L '@/t' 0007 P \"once\"
        a < 50 L 0007 *
        a > 62 02 0007
        a < 70 02 0007
        b quiet
        a > 34 L '@/t' 0007 P \"new\"
        a < 50 L 0007 *
        b < 34 L '@/t' #y P \"new\"";

    /// Proves [MQTT-3.7.2-1].
    a_pubrel_for_an_unknown_packet_identifier_is_answered_with_0x92: V5, "
        a hello
        a > 62 02 0909
        a < 70 03 0909 92
        b stays
        b > 62 02 0909
        b < 70 03 0909 92";

    /// Proves [MQTT-4.1.0-1] [MQTT-4.1.0-2].
    a_session_lasts_with_its_connection_and_ends_with_its_time: V5, "
        a > 10 L 'MQTT' 05 00 003c {11 00000001} '@a'
        a < 20 L 00 00 *
        a subscribes '@/t' 1
        b hello
        wait 2500
        b publishes '@/t' 1 \"still here\"
        a < 32 L '@/t' #x 00 \"still here\"
        a > 40 02 #x
        a pings
        a drops
        wait 3500
        b publishes '@/t' 1 \"nobody's\"
        a stays
        a quiet";

    /// Proves [MQTT-4.1.0-2 v3.1.1] [MQTT-3.1.2-6 v3.1.1].
    a_clean_session_lasts_as_long_as_its_connection: V311, "
        a hello
        a subscribes '@/t' 1
        b hello
        wait 1500
        b publishes '@/t' 1 \"here\"
        a < 32 L '@/t' #x \"here\"
        a drops
        b publishes '@/t' 1 \"nobody's\"
        a stays
        a quiet";

    /// DISCONNECT may end the session at once.
    a_session_ends_with_a_disconnect_that_says_so: V5, "
        a stays
        a subscribes '@/t' 1
        a > e0 07 00 05 11 00000000
        a closed
        a stays";

    /// The server processes the packets of the old connection before the new CONNECT, though the
    /// client does not wait for it to close.
    a_client_that_ended_its_session_and_reconnects_gets_a_new_session: V5, "
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays
        a > e0 07 00 05 11 00000000
        a drops
        a stays";
}
