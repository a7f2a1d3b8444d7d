//! PUBLISH on its way from one client to another (§3.3, §4.3).

use crate::conformance::player::{LIMITS, Stage, Version, conversations, unique};
use crate::support::Broker;

/// The current node of the session must know which messages were never sent. Proves [MQTT-3.3.2-5].
#[test]
fn after_a_restart_expired_messages_are_not_sent_and_unsent_messages_have_no_dup() {
    let mut broker = Broker::start(LIMITS);
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("expired"));
    stage.plays(
        "a stays
         a subscribes '@/t' 1
         a drops
         b hello
         b > 32 L '@/t' 0001 {02 00000001} \"short\"
         b < 40 L 0001 *
         b publishes '@/t' 1 \"long\"
         wait 1500",
    );
    broker.kill_and_restart();
    stage.plays(
        "a returns
         a < 32 L '@/t' #x P \"long\"
         a quiet",
    );
}

/// The next connection takes one message at a time, and the earlier one took several.
#[test]
fn after_a_restart_all_open_flows_go_on_however_few_messages_the_client_takes_at_once() {
    let mut broker = Broker::start(LIMITS);
    let ports = [broker.mqtt];
    let mut stage = Stage::new(&ports, Version::V5, unique("fewer"));
    stage.plays(
        "a > 10 L 'MQTT' V 00 003c {11 0000012c 21 0008} '@a'
         a < 20 L 00 00 *
         a subscribes '@/t' 2
         b hello
         b publishes '@/t' 1 \"one\"
         b publishes '@/t' 1 \"two\"
         b publishes '@/t' 2 \"three\"
         a < 32 L '@/t' #x P \"one\"
         a < 32 L '@/t' #y P \"two\"
         a < 34 L '@/t' #z P \"three\"
         a > 50 02 #z
         a < 62 02 #z",
    );
    broker.kill_and_restart();
    stage.plays(
        "a drops
         a > 10 L 'MQTT' V 00 003c {11 0000012c 21 0001} '@a'
         a < 20 L 01 00 *
         a < 3a L '@/t' #x P \"one\"
         a > 40 02 #x
         a < 3a L '@/t' #y P \"two\"
         a > 40 02 #y
         a < 62 02 #z
         a > 70 02 #z
         a quiet",
    );
}

conversations! {
    /// Proves [MQTT-2.2.1-2] [MQTT-3.3.1-2] [MQTT-3.3.1-3] [MQTT-3.3.2-3] [MQTT-4.3.1-1]
    /// [MQTT-4.3.2-2] [MQTT-4.3.3-2] [MQTT-2.3.1-5 v3.1.1] [MQTT-3.3.1-2 v3.1.1]
    /// [MQTT-3.3.1-3 v3.1.1] [MQTT-3.3.2-3 v3.1.1] [MQTT-4.3.1-1 v3.1.1].
    a_subscriber_gets_no_dup_whatever_the_publisher_sent: BOTH, "
        a hello
        a subscribes '@/+/t' 2
        b hello
        b > 30 L '@/x/t' P \"zero\"
        a < 30 L '@/x/t' P \"zero\"
        b > 3a L '@/x/t' 0001 P \"one\"
        b < 40 L 0001 *
        a < 32 L '@/x/t' #x P \"one\"
        b > 3c L '@/x/t' 0002 P \"two\"
        b < 50 L 0002 *
        a < 34 L '@/x/t' #y P \"two\"";

    /// Proves [MQTT-2.2.1-5] [MQTT-3.3.4-1] [MQTT-4.3.2-4] [MQTT-4.3.2-5] [MQTT-4.3.3-8]
    /// [MQTT-3.3.4-1 v3.1.1] [MQTT-2.3.1-6 v3.1.1] [MQTT-4.3.2-2 v3.1.1].
    after_puback_the_same_identifier_is_a_new_message: BOTH, "
        b hello
        b subscribes '@/t' 1
        a hello
        a > 32 L '@/t' 0102 P \"one\"
        a < 40 L 0102 *
        a > 3a L '@/t' 0102 P \"two\"
        a < 40 L 0102 *
        b < 32 L '@/t' #x P \"one\"
        b < 32 L '@/t' #y P \"two\"";

    /// Proves [MQTT-3.3.4-7] [MQTT-4.13.2-1].
    more_than_the_servers_receive_maximum_is_told_0x93: V5, "
        a hello
        a > 34 L '@/t' 0001 00
        a > 34 L '@/t' 0002 00
        a > 34 L '@/t' 0003 00
        a > 34 L '@/t' 0004 00
        a > 34 L '@/t' 0005 00
        a > 34 L '@/t' 0006 00
        a > 34 L '@/t' 0007 00
        a > 34 L '@/t' 0008 00
        a < 50 L 0001 *
        a < 50 L 0002 *
        a < 50 L 0003 *
        a < 50 L 0004 *
        a < 50 L 0005 *
        a < 50 L 0006 *
        a < 50 L 0007 *
        a < 50 L 0008 *
        a > 34 L '@/t' 0009 00
        a < e0 01 93
        a closed";

    /// Proves [MQTT-3.3.4-9] [MQTT-4.9.0-1] [MQTT-4.9.0-2] [MQTT-4.9.0-3] [MQTT-3.3.4-10].
    a_client_gets_no_more_at_once_than_it_takes: V5, "
        a > 10 L 'MQTT' 05 02 003c {21 0002} '@a'
        a < 20 L 00 00 *
        a subscribes '@/t' 2
        b hello
        b publishes '@/t' 1 \"one\"
        b publishes '@/t' 2 \"two\"
        b publishes '@/t' 1 \"three\"
        b publishes '@/t' 2 \"four\"
        a < 32 L '@/t' #p 00 \"one\"
        a < 34 L '@/t' #q 00 \"two\"
        a quiet
        a pings
        b publishes '@/t' 0 \"zero\"
        a < 30 L '@/t' 00 \"zero\"
        a > 50 03 #q 97
        a < 32 L '@/t' #r 00 \"three\"
        a quiet
        a > 40 02 #p
        a < 34 L '@/t' #s 00 \"four\"
        a quiet
        a > 50 02 #s
        a < 62 02 #s
        a > 70 02 #s
        a > 40 02 #r
        a quiet";

    /// A message that is too large does not use up the quota: the small ones after it arrive.
    ///
    /// Proves [MQTT-3.1.2-24] [MQTT-3.1.2-25].
    a_message_that_is_too_large_for_the_client_is_not_sent: V5, "
        a > 10 L 'MQTT' 05 00 003c {11 0000012c 21 0001 27 00000080} '@a'
        a < 20 L 00 00 *
        a subscribes '@/t' 1
        b hello
        b publishes '@/t' 1 \"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789\"
        b publishes '@/t' 1 \"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789\"
        b publishes '@/t' 1 \"small\"
        a < 32 L '@/t' #x 00 \"small\"
        a > 40 02 #x
        a > e0 00
        a closed
        b publishes '@/t' 1 \"0123456789012345678901234567890123456789012345678901234567890123456789012345678901234567890123456789\"
        b publishes '@/t' 1 \"small too\"
        a > 10 L 'MQTT' 05 00 003c {11 0000012c 21 0001 27 00000080} '@a'
        a < 20 L 01 00 *
        a < 32 L '@/t' #y 00 \"small too\"";

    /// Live, from the queue of a session, and retained.
    ///
    /// Proves [MQTT-3.3.2-4] [MQTT-3.3.2-15] [MQTT-3.3.2-16] [MQTT-3.3.2-17] [MQTT-3.3.2-18]
    /// [MQTT-3.3.2-20].
    the_properties_of_a_message_arrive_as_they_were_sent: V5, "
        a stays
        a subscribes '@/t' 1
        a > e0 00
        a closed
        c hello
        c subscribes '@/t' 1
        b hello
        b > 33 L '@/t' 0001 {01 01 03 'text/x' 08 'answers/here' 09 0002 00ff 26 'b' '1' 26 'a' '' 26 'b' '0'} \"m\"
        b < 40 L 0001 *
        c < 32 L '@/t' #x {01 01 03 'text/x' 08 'answers/here' 09 0002 00ff 26 'b' '1' 26 'a' '' 26 'b' '0'} \"m\"
        a returns
        a < 32 L '@/t' #y {01 01 03 'text/x' 08 'answers/here' 09 0002 00ff 26 'b' '1' 26 'a' '' 26 'b' '0'} \"m\"
        d hello
        d subscribes '@/t' 1
        d < 33 L '@/t' #z {01 01 03 'text/x' 08 'answers/here' 09 0002 00ff 26 'b' '1' 26 'a' '' 26 'b' '0'} \"m\"";

    /// Proves [MQTT-3.3.2-5] [MQTT-3.3.2-6].
    a_message_has_its_time_and_what_is_left_of_it_is_told: V5, "
        a stays
        a subscribes '@/t' 1
        a > e0 00
        a closed
        b hello
        b > 33 L '@/t' 0001 {02 00000001} \"short\"
        b < 40 L 0001 *
        b > 32 L '@/t' 0002 {02 00000100} \"long\"
        b < 40 L 0002 *
        wait 2200
        a returns
        a < 32 L '@/t' #x {02 000000 ?} \"long\"
        a quiet
        c hello
        c subscribes '@/t' 1
        c quiet";

    /// Proves [MQTT-4.3.3-13].
    a_qos_2_flow_goes_on_although_its_message_has_expired: V5, "
        a hello
        a > 34 L '@/t' 0001 {02 00000001} \"short\"
        a < 50 L 0001 *
        wait 1500
        a > 34 L '@/t' 0001 {02 00000001} \"short\"
        a < 50 L 0001 *
        a > 62 02 0001
        a < 70 02 0001";

    /// Proves [MQTT-3.3.2-7] [MQTT-3.3.2-8] [MQTT-3.3.2-9] [MQTT-3.3.2-12].
    a_topic_alias_stands_for_its_topic_on_its_connection: V5, "
        b hello
        b subscribes '@/t' 0
        a hello
        a > 30 L '@/t' {23 0001} \"named\"
        a > 30 L '' {23 0001} \"aliased\"
        b < 30 L '@/t' 00 \"named\"
        b < 30 L '@/t' 00 \"aliased\"
        a drops
        a hello
        a > 30 L '' {23 0001} \"forgotten\"
        a < e0 01 82
        a closed
        a hello
        a > 30 L '@/t' {23 ffff} \"too many\"
        a < e0 01 94
        a closed
        b quiet";

    /// Proves [MQTT-3.3.2-2] [MQTT-4.13.1-1] [MQTT-3.3.2-2 v3.1.1] [MQTT-4.8.0-1 v3.1.1].
    a_wildcard_in_a_topic_ends_the_connection: BOTH, "
        a hello
        a > 30 L '@/#' P \"m\"
        5: a < e0 01 90
        a closed";

    /// Proves [MQTT-4.5.0-1] [MQTT-4.5.0-1 v3.1.1] [MQTT-4.7.3-4] [MQTT-4.7.3-4 v3.1.1].
    each_client_with_a_matching_filter_gets_a_copy: BOTH, "
        a hello
        a subscribes '@/+/é' 1
        b hello
        b subscribes '@/#' 1
        c hello
        c subscribes '@/X/é' 1
        d hello
        d publishes '@/x/é' 1 \"m\"
        a < 32 L '@/x/é' #x P \"m\"
        b < 32 L '@/x/é' #y P \"m\"
        c quiet";
}
