//! The pause before a failed message is tried again. Pure code.

use std::time::Duration;

use serde::{Deserialize, Serialize};

const RETRY_MS_MIN: i64 = 5_000;
const RETRY_MS_MAX: i64 = 5 * 60_000;
/// The pause after a refusal that a repetition does not cure (RFC 5321 §4.2.1).
pub(crate) const REFUSED_PAUSE_MS: i64 = 60 * 60_000;
/// A critical message has so many short pauses before a refusal counts as permanent. That takes
/// five minutes, in which later alerts pass the refused one.
const CRITICAL_SHORT_PAUSES: u32 = 6;

/// The pause after this number of failed attempts.
pub(crate) fn retry_delay_ms(failures: u32) -> i64 {
    (RETRY_MS_MIN << failures.saturating_sub(1).min(16)).min(RETRY_MS_MAX)
}

/// The pause that a failure calls for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RetryPause {
    /// The failure may end at any time.
    #[default]
    Growing,
    /// The server has named the shortest pause.
    Asked { ms: u32 },
    /// The server will refuse the same message again.
    Refused,
}

/// The result of a failed attempt.
pub(super) struct FailedAttempt {
    pub(super) cause: String,
    pub(super) pause: RetryPause,
}

impl RetryPause {
    /// For the value of `Retry-After`, which is zero without that header.
    pub(crate) fn at_least(asked: Duration) -> Self {
        match u32::try_from(asked.as_millis()).unwrap_or(u32::MAX) {
            0 => Self::Growing,
            ms => Self::Asked { ms },
        }
    }

    pub(super) fn length_ms(self, failures: u32, is_critical: bool) -> i64 {
        match self {
            Self::Asked { ms } => retry_delay_ms(failures).max(ms.into()),
            Self::Refused if !is_critical || failures > CRITICAL_SHORT_PAUSES => REFUSED_PAUSE_MS,
            Self::Growing | Self::Refused => retry_delay_ms(failures),
        }
    }
}
