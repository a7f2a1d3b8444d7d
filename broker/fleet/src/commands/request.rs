//! The command that a user asks for, with its checks and its id. Jobs use them, too.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::random::random;
use serde::Deserialize;
use utoipa::ToSchema;

const NAME_BYTES_MAX: usize = 64;
const PAYLOAD_BYTES_MAX: usize = 1000;
const EXPIRY_DEFAULT_S: u32 = 3600;
const EXPIRY_MAX_S: u32 = 30 * 86_400;

/// A command to send.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewCommand {
    /// The last level of its topic, `cmd/REGION/DEVICE/NAME`: at most 64 bytes.
    pub name: String,
    /// At most 1,000 bytes.
    #[serde(default)]
    pub payload: String,
    /// After so many seconds, it is not sent any more. The default is an hour, the limit 30 days.
    pub expires_in_s: Option<u32>,
}

impl NewCommand {
    /// Checks the command, and returns the milliseconds after which it expires.
    pub(crate) fn check(&self) -> Result<i64, NewCommandError> {
        let is_forbidden = |letter: char| letter.is_control() || "/+#".contains(letter);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || self.name.contains(is_forbidden) {
            return Err(NewCommandError::Name);
        }
        if self.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(NewCommandError::Payload);
        }
        match self.expires_in_s.unwrap_or(EXPIRY_DEFAULT_S) {
            expiry_s @ 1..=EXPIRY_MAX_S => Ok(1000 * i64::from(expiry_s)),
            _ => Err(NewCommandError::Expiry),
        }
    }
}

/// A mistake in a command. Each text continues the name of its field.
#[derive(Debug, thiserror::Error)]
pub enum NewCommandError {
    #[error("must have 1 to {NAME_BYTES_MAX} bytes, without /, + and #")]
    Name,
    #[error("is no level of a topic")]
    Topic,
    #[error("has more than {PAYLOAD_BYTES_MAX} bytes: send it with POST publish")]
    Payload,
    #[error("must be a number of seconds from 1 to {EXPIRY_MAX_S}")]
    Expiry,
}

impl OperationError for NewCommandError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Payload => OperationErrorKind::TooLarge,
            Self::Name | Self::Topic | Self::Expiry => OperationErrorKind::Invalid,
        }
    }

    fn field(&self) -> Option<&str> {
        Some(match self {
            Self::Name | Self::Topic => "/name",
            Self::Payload => "/payload",
            Self::Expiry => "/expires_in_s",
        })
    }
}

/// The end of the id of a command or a job. Requests of the same millisecond need different ones.
/// The caller chooses it, so that a simulation has the same ids in each run.
#[derive(Debug, Clone, Copy)]
pub struct IdSuffix(pub u32);

impl IdSuffix {
    pub fn random() -> Self {
        IdSuffix(u32::from_be_bytes(random()))
    }

    /// Times have 13 digits until the year 2286, so the ids have the order of the times.
    pub(crate) fn id_at(self, now_ms: i64) -> String {
        format!("{now_ms:013}-{:08x}", self.0)
    }
}
