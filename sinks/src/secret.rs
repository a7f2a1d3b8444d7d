//! A secret of the configuration.

use std::fmt;
use std::path::PathBuf;

use crate::sink::SinkError;
use crate::stream::read_secret;

/// A secret: its text, or a file that contains it. The file is read at each use, so that a new
/// secret takes effect without a restart.
#[derive(Clone)]
pub enum ConfiguredSecret {
    /// The secret itself.
    Text(String),
    /// The file that contains the secret.
    File(PathBuf),
}

impl ConfiguredSecret {
    /// The secret as it is now.
    ///
    /// # Errors
    /// If its file cannot be read, or is empty.
    pub fn read(&self) -> Result<String, SinkError> {
        match self {
            ConfiguredSecret::Text(text) => Ok(text.clone()),
            ConfiguredSecret::File(path) => read_secret(path),
        }
    }
}

impl fmt::Debug for ConfiguredSecret {
    /// Omits the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfiguredSecret::Text(_) => f.write_str("***"),
            ConfiguredSecret::File(path) => path.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_secret_is_not_shown() {
        let secret = ConfiguredSecret::Text("hunter2".into());
        assert_eq!(format!("{secret:?}"), "***");
        assert_eq!(secret.read().unwrap(), "hunter2");
    }
}
