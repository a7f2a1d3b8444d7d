//! Bridges: other brokers that connect as clients. `tests-interop/test_bridge.py` has a real one.

use crate::conformance::player::conversations;

conversations! {
    /// The CONNECT of mosquitto with its defaults, and its report that it is connected.
    a_bridge_connects_and_reports_its_state: V311, "
        b hello
        b subscribes '$SYS/broker/connection/@a/state' 1
        a > 10 L 'MQTT' 84 2c 003c '@a' '$SYS/broker/connection/@a/state' '0'
        a < 20 02 00 00
        a > 33 L '$SYS/broker/connection/@a/state' 0001 \"1\"
        a < 40 02 0001
        b < 32 L '$SYS/broker/connection/@a/state' #x \"1\"
        b > 40 02 #x
        c hello
        c subscribes '$SYS/broker/connection/@a/state' 1
        c < 33 L '$SYS/broker/connection/@a/state' #y \"1\"
        c > 40 02 #y
        a drops
        b < 32 L '$SYS/broker/connection/@a/state' #z \"0\"
        b > 40 02 #z";

    a_bridge_of_mqtt_3_1_connects_too: V311, "
        a > 10 L 'MQIsdp' 83 2c 003c '@a' '$SYS/broker/connection/@a/state' '0'
        a < 20 02 00 00
        a pings";

    /// EMQX's bridges set the bit in each version.
    a_bridge_of_mqtt_5_connects_too: V5, "
        a > 10 L 'MQTT' 85 02 003c 00 '@a'
        a < 20 L 00 00 *
        a pings";

    a_bridge_gets_none_of_its_own_messages_and_the_retain_flag_as_published: V311, "
        a > 10 L 'MQTT' 84 00 003c '@a'
        a < 20 02 00 00
        a subscribes '@/#' 1
        a publishes '@/t' 1 \"own\"
        b hello
        b > 33 L '@/t' 0001 \"kept\"
        b < 40 02 0001
        a < 33 L '@/t' #x \"kept\"
        a > 40 02 #x
        b publishes '@/t' 1 \"live\"
        a < 32 L '@/t' #y \"live\"
        a > 40 02 #y
        a quiet";

    /// 3.1.1 cannot say that a publication is refused.
    the_rest_of_sys_stays_closed_to_bridges: V311, "
        b hello
        b > 82 L 0001 '$SYS/broker/connection/@b/state' 01
        b < 90 03 0001 01
        a > 10 L 'MQTT' 84 02 003c '@a'
        a < 20 02 00 00
        a publishes '$SYS/broker/connection/@b/state' 1 \"1\"
        b quiet
        c > 10 L 'MQTT' 84 2c 003c '@c' '$SYS/broker/connection/@b/state' '0'
        c < 20 02 00 05
        c closed";
}
