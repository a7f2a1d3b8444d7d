//! The reasons why a payload or one of its fixes cannot be read.
//!
//! `reason()` has the words that programs compare, such as `out_of_range: lat`. They are the same
//! in all releases. `detail()` explains them, and the text of an error has both.

use std::fmt::{self, Display, Formatter};

use serde_json::Value;

use crate::status::Status;

/// Length of a wrong value in an error message, in characters.
const SHOWN_MAX: usize = 40;

/// The beginning of a value, for an error message.
pub(crate) fn shown(value: &Value) -> String {
    let text = value.to_string();
    let mut characters = text.chars();
    let start: String = characters.by_ref().take(SHOWN_MAX).collect();
    if characters.next().is_some() {
        format!("{start}…")
    } else {
        start
    }
}

/// The reason why a whole payload cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The payload is no complete JSON object or array.
    #[error("malformed: {reason}")]
    Malformed {
        /// The expected value and the place.
        reason: String,
    },
    /// More than [`FIXES_MAX`](super::FIXES_MAX) fixes.
    #[error("too_many: {found} fixes")]
    TooMany {
        /// Number of fixes.
        found: usize,
    },
}

impl DecodeError {
    /// An error for a payload of an unexpected kind.
    #[must_use]
    pub fn malformed(reason: impl ToString) -> Self {
        DecodeError::Malformed {
            reason: reason.to_string(),
        }
    }

    /// The error in words that never change: `malformed` or `too_many: 100001 fixes`.
    #[must_use]
    pub fn reason(&self) -> String {
        match self {
            DecodeError::Malformed { .. } => "malformed".to_owned(),
            DecodeError::TooMany { .. } => self.to_string(),
        }
    }

    /// The expected value and the place.
    #[must_use]
    pub fn detail(&self) -> Option<&str> {
        match self {
            DecodeError::Malformed { reason } => Some(reason),
            DecodeError::TooMany { .. } => None,
        }
    }
}

/// An error in a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FixFault {
    /// A required value is missing.
    #[error("missing")]
    Missing,
    /// The value has the wrong type or format.
    #[error("malformed")]
    Malformed,
    /// The value is impossible.
    #[error("out_of_range")]
    OutOfRange,
    /// The value exceeds its length limit.
    #[error("too_long")]
    TooLong,
    /// The device says that it does not know its place.
    #[error("no_fix")]
    NoFix,
}

/// The reason why one fix cannot be read.
#[derive(Debug, Clone, PartialEq)]
pub struct FixError {
    /// Name of the field in the payload.
    pub field: &'static str,
    /// The error.
    pub fault: FixFault,
    /// The expected and the found value; may be empty.
    pub detail: String,
    /// The statements of the message beside its place and time. `None` if it has none.
    pub status: Option<Box<Status>>,
}

impl FixError {
    /// An error without further detail.
    #[must_use]
    pub fn new(field: &'static str, fault: FixFault) -> Self {
        FixError {
            field,
            fault,
            detail: String::new(),
            status: None,
        }
    }

    /// The device does not know its place.
    pub(super) fn no_fix() -> Self {
        Self::new("lat", FixFault::NoFix)
    }

    pub(super) fn malformed(field: &'static str, expected: &str, found: &Value) -> Self {
        Self::unexpected(field, FixFault::Malformed, expected, found)
    }

    pub(super) fn out_of_range(field: &'static str, expected: &str, found: &Value) -> Self {
        Self::unexpected(field, FixFault::OutOfRange, expected, found)
    }

    fn unexpected(field: &'static str, fault: FixFault, expected: &str, found: &Value) -> Self {
        FixError {
            detail: format!("expected {expected}, found {}", shown(found)),
            ..Self::new(field, fault)
        }
    }

    /// The error in words that never change, such as `missing: lat`, or `no_fix`.
    #[must_use]
    pub fn reason(&self) -> String {
        match self.fault {
            FixFault::NoFix => self.fault.to_string(),
            fault => format!("{fault}: {}", self.field),
        }
    }

    /// The expected and the found value, if they are known.
    #[must_use]
    pub fn detail(&self) -> Option<&str> {
        Some(self.detail.as_str()).filter(|detail| !detail.is_empty())
    }
}

impl Display for FixError {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str(&self.reason())?;
        match self.detail() {
            Some(detail) => write!(to, ": {detail}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for FixError {}
