//! Wills (§3.1.2.5, §3.1.3.2).

use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::conformance::player::{broker, conversations, unique};
use crate::support::client::{Client, Login};

/// The shard looks for due wills only now and then. The client returns in between.
#[test]
fn a_will_comes_if_its_client_returns_right_after_the_delay() {
    const LIVES: usize = 5;
    let broker = broker();
    let name = unique("overdue");
    let topic = format!("{name}/w");
    let mut observer = Client::tcp(broker.mqtt, Version::V5);
    observer.login(Login::new(&format!("{name}-observer")));
    observer.subscribe(&[&topic], QoS::AtLeastOnce);
    let connect = || {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let answer = client.login(Login {
            clean: false,
            expiry_s: 300,
            will: Some((topic.as_str(), 1)),
            ..Login::new(&name)
        });
        assert_eq!(answer.reason, ReasonCode::Success);
        client
    };
    let path = format!("clients/{name}");
    for _ in 0..LIVES {
        drop(connect());
        broker.until("the connection to end", || {
            broker.get(&path)["connected"] == false
        });
        std::thread::sleep(Duration::from_millis(1020));
    }
    let _last = connect();
    observer.messages_until(LIVES);
    assert!(observer.messages(Duration::from_millis(300)).is_empty());
}

conversations! {
    /// Proves [MQTT-3.1.2-7] [MQTT-3.1.2-8] [MQTT-3.1.2-10] [MQTT-3.1.2-14] [MQTT-3.1.2-8 v3.1.1]
    /// [MQTT-3.1.2-10 v3.1.1] [MQTT-3.1.2-9 v3.1.1] [MQTT-3.1.2-16 v3.1.1].
    a_will_is_published_once_when_its_client_is_lost: BOTH, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' V 0e 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        b quiet
        a drops
        b < 32 L '@/w' #x P \"bye\"
        b > 40 02 #x
        c hello
        c subscribes '@/w' 1
        c quiet
        a hello
        a drops
        b quiet";

    /// Proves [MQTT-3.1.2-15] [MQTT-3.1.2-17 v3.1.1].
    a_will_with_the_retain_flag_is_retained: BOTH, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' V 2e 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a drops
        b < 32 L '@/w' #x P \"bye\"
        c hello
        c subscribes '@/w' 2
        c < 33 L '@/w' #y P \"bye\"";

    /// Proves [MQTT-3.1.2-10] [MQTT-3.14.4-3] [MQTT-3.1.2-10 v3.1.1] [MQTT-3.14.4-3 v3.1.1].
    a_client_that_leaves_in_order_has_no_will: BOTH, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' V 0e 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a closed
        b quiet";

    /// The client reconnects to the same node, and to others.
    ///
    /// Proves [MQTT-3.14.4-3] [MQTT-3.14.4-3 v3.1.1].
    a_client_that_left_in_order_and_is_back_at_once_has_no_will: BOTH, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a closed
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a closed
        c > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        c < 20 L 00 00 *
        c > e0 00
        c closed
        e > 10 L 'MQTT' V 02 003c P '@a'
        e < 20 L 00 00 *
        b quiet";

    /// The client does not wait for the server to close.
    a_client_that_left_in_order_and_does_not_wait_has_no_will: BOTH, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a drops
        a > 10 L 'MQTT' V 06 003c P '@a' P '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 00
        a closed
        b quiet";

    /// Proves [MQTT-3.1.2-8].
    a_client_that_leaves_with_0x04_has_its_will: V5, "
        b hello
        b subscribes '@/w' 2
        a > 10 L 'MQTT' 05 0e 003c 00 '@a' 00 '@/w' 'bye'
        a < 20 L 00 00 *
        a > e0 01 04
        a closed
        b < 32 L '@/w' #x 00 \"bye\"";

    /// Proves [MQTT-3.1.2-12 v3.1.1].
    a_client_without_a_will_leaves_none: V311, "
        b hello
        b subscribes '@/#' 2
        a hello
        a drops
        b quiet";

    /// Proves [MQTT-3.1.2-8] [MQTT-3.1.3-9].
    a_will_waits_for_its_delay_and_is_not_published_if_the_client_is_back: V5, "
        b hello
        b subscribes '@/w' 0
        a > 10 L 'MQTT' 05 04 003c {11 0000012c} '@a' {18 00000004} '@/w' 'bye'
        a < 20 L 00 00 *
        a drops
        b quiet
        a > 10 L 'MQTT' 05 04 003c {11 0000012c} '@a' {18 00000004} '@/w' 'bye'
        a < 20 L 01 00 *
        wait 6000
        b quiet
        a drops
        wait 1300
        b quiet
        b < 30 L '@/w' 00 \"bye\"
        b quiet";

    /// Proves [MQTT-3.1.2-8].
    a_will_waits_no_longer_than_its_session: V5, "
        b hello
        b subscribes '@/w' 0
        a > 10 L 'MQTT' 05 06 003c 00 '@a' {18 00000e10} '@/w' 'bye'
        a < 20 L 00 00 *
        a drops
        b < 30 L '@/w' 00 \"bye\"";

    /// Proves [MQTT-3.1.3-10].
    the_user_properties_of_a_will_keep_their_order: V5, "
        b hello
        b subscribes '@/w' 0
        a > 10 L 'MQTT' 05 06 003c 00 '@a' {26 'k' '1' 26 'a' '2' 26 'k' '0'} '@/w' 'bye'
        a < 20 L 00 00 *
        a drops
        b < 30 L '@/w' {26 'k' '1' 26 'a' '2' 26 'k' '0'} \"bye\"";
}
