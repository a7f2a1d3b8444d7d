//! Times and days in messages.

use std::time::{Duration, UNIX_EPOCH};

use meridian_shard::history::DAY_MS;

/// Formats epoch milliseconds by RFC 3339.
pub fn time_text(ms: i64) -> String {
    /// The end of the year 9999, which is the last one that the format has.
    const LAST_MS: i64 = 253_402_300_799_999;
    let since = Duration::from_millis(ms.clamp(0, LAST_MS).unsigned_abs());
    humantime::format_rfc3339_millis(UNIX_EPOCH + since).to_string()
}

/// Formats a number of days since the epoch as a date.
pub(crate) fn day_text(day: i64) -> String {
    time_text(day.saturating_mul(DAY_MS))[..10].to_owned()
}
