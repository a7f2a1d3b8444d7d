//! `$SYS/broker/connection/NAME/state`: whether the bridge of another broker is connected.
//!
//! Bridges of mosquitto publish `1` there after CONNACK, and leave `0` as their will, both
//! retained. NAME is their client id. Without this topic they do not connect. It is the only one
//! below `$` that clients may publish to.

use meridian_access::Rights;
use meridian_mqtt::topic::TopicName;

const PREFIX: &str = "$SYS/broker/connection/";
const SUFFIX: &str = "/state";

/// Whether the client `publisher` may publish `payload` to `topic`.
///
/// Each client may report its own state without an access rule, because the topic can carry nothing
/// else.
pub fn may_publish(rights: &Rights, publisher: &str, topic: &TopicName, payload: &[u8]) -> bool {
    rights.may_publish(topic) || is_state_of(publisher, topic) && is_state(payload)
}

/// Whether `topic` is the one with the state of this client.
pub(crate) fn is_state_of(client_id: &str, topic: &TopicName) -> bool {
    let topic = topic.as_str().strip_prefix(PREFIX);
    topic.and_then(|topic| topic.strip_suffix(SUFFIX)) == Some(client_id)
}

/// An empty payload deletes the retained state of a bridge that no longer exists.
fn is_state(payload: &[u8]) -> bool {
    matches!(payload, b"" | b"0" | b"1")
}

#[cfg(test)]
mod tests {
    use meridian_access::Access;

    use super::*;
    use crate::router::topic;

    #[test]
    fn a_client_may_report_its_own_state_and_nothing_else_below_sys() {
        let access = Access::new(None, false);
        let may = |name: &str, payload: &str| {
            let topic = topic(name).unwrap();
            may_publish(access.open(), "depot", &topic, payload.as_bytes())
        };
        for state in ["1", "0", ""] {
            assert!(may("$SYS/broker/connection/depot/state", state));
        }
        assert!(may("gps/hel/truck-7/position", "any"));
        for (name, payload) in [
            ("$SYS/broker/connection/depot/state", "2"),
            ("$SYS/broker/connection/depot/state", "11"),
            ("$SYS/broker/connection/other/state", "1"),
            ("$SYS/broker/connection/depot/state/x", "1"),
            ("$SYS/broker/connection/depot/x", "1"),
            ("$SYS/broker/connection/depot", "1"),
            ("$SYS/broker/connection//state", "1"),
            ("$SYS/broker/connection/state", "1"),
            ("$SYS/broker/version", "1"),
            ("$SYS/depot/state", "1"),
            ("geo/hel/truck-7/position", "1"),
        ] {
            assert!(!may(name, payload), "{name}");
        }
    }
}
