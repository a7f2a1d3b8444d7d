//! The user property by which a device asks to keep its positions, and the one that answers it.

use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::text::Text;

use crate::router::{RoutedMessage, text};

/// The name of the request. Its value is the longest time, in seconds.
pub const HOLD: &str = "hold";
/// The name of the answer.
pub const QUIET: &str = "quiet";

/// The seconds that a message asks for: 0 for a value that is no number. `None` if the message does
/// not ask, or gets no answer.
#[must_use]
pub fn asked_hold_s(message: &RoutedMessage) -> Option<u32> {
    let user = &message.properties.0.as_ref()?.user;
    let (_, value) = user.iter().find(|(name, _)| name.as_str() == HOLD)?;
    (message.qos != QoS::AtMostOnce).then(|| value.as_str().parse().unwrap_or(0))
}

/// The user property of the answer.
#[must_use]
pub fn quiet_property(quiet: QuietZone) -> (Text, Text) {
    let value = text(&quiet.to_string()).expect("digits and a comma are a text");
    (Text::from_static(QUIET), value)
}
