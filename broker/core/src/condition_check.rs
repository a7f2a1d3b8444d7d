//! The times at which a job has checked the conditions of a command. Its message carries them.
//!
//! `job ─► **check** ─► log, queue ─► connection`. A message can wait for a leader or for its
//! client, and the vehicle can set off meanwhile. So the connection has the last word.

use meridian_mqtt::packet::PublishProperties;
use meridian_mqtt::text::Text;

use crate::command_receipts::command_key;
use crate::router::text;

const CHECKED: &str = "checked_ts";
const CONFIRMED: &str = "confirmed_ts";
/// A check holds for this time, milliseconds.
pub const CHECK_LIFETIME_MS: i64 = 2000;
/// The clocks of messages on two nodes may differ by this, milliseconds.
const CLOCK_ERROR_MS: i64 = 500;

/// See the module. Times are epoch milliseconds, by the clock of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConditionCheck {
    /// The beginning of the check.
    pub checked_ms: i64,
    /// The arrival of the position that has confirmed the conditions.
    pub confirmed_ms: i64,
}

impl ConditionCheck {
    /// The check of a message, if the message is a command with conditions.
    #[must_use]
    pub fn of(properties: &PublishProperties) -> Option<Self> {
        command_key(properties)?;
        let user = &properties.0.as_ref()?.user;
        let time = |wanted: &str| {
            let (_, value) = user.iter().find(|(name, _)| name.as_str() == wanted)?;
            value.as_str().parse().ok()
        };
        Some(ConditionCheck {
            checked_ms: time(CHECKED)?,
            confirmed_ms: time(CONFIRMED)?,
        })
    }

    /// The user properties of the message.
    #[must_use]
    pub fn to_properties(self) -> Vec<(Text, Text)> {
        let property = |name, time_ms: i64| {
            let value = text(&time_ms.to_string()).expect("digits are a text");
            (Text::from_static(name), value)
        };
        vec![
            property(CHECKED, self.checked_ms),
            property(CONFIRMED, self.confirmed_ms),
        ]
    }

    /// Whether a connection that has begun at `connected_ms` may still send the command.
    #[must_use]
    pub fn holds(self, connected_ms: i64, now_ms: i64) -> bool {
        self.checked_ms >= now_ms - CHECK_LIFETIME_MS
            && self.confirmed_ms >= connected_ms - CLOCK_ERROR_MS
    }
}
