//! A mistake in a configuration, with its place.

use std::fmt;

/// One mistake in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    /// Path of the key: `section.key`.
    pub key: String,
    /// Description of the mistake, and how to correct it.
    pub what: String,
}

impl Mistake {
    /// Creates a mistake at `key`.
    pub fn new(key: impl Into<String>, what: impl Into<String>) -> Self {
        Mistake {
            key: key.into(),
            what: what.into(),
        }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.what)
    }
}
