//! The content of a file that a key names, with its path for reading it again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_base::reload::{self, FileStates};
use meridian_settings::{Key, SettingsReader};

/// The content of a file at the start, and the path for reading it again.
#[derive(Debug)]
pub struct FromFile<T> {
    /// The file.
    pub path: PathBuf,
    /// State of the file before it was read.
    pub file_states: FileStates,
    /// The parsed content.
    pub content: Arc<T>,
}

impl<T> Clone for FromFile<T> {
    fn clone(&self) -> Self {
        FromFile {
            path: self.path.clone(),
            file_states: self.file_states.clone(),
            content: Arc::clone(&self.content),
        }
    }
}

impl<T> FromFile<T> {
    /// Loads the file at `path`. A failure is a mistake at `key`.
    pub(super) fn load<E: ToString>(
        reader: &mut SettingsReader,
        key: &str,
        path: PathBuf,
        load: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Option<Self> {
        let file_states = reload::file_states(std::slice::from_ref(&path));
        let content = load(&path).map_err(|error| reader.mistake(key, error.to_string()));
        Some(FromFile {
            content: Arc::new(content.ok()?),
            path,
            file_states,
        })
    }
}

/// A key that names a file, which `load` reads.
pub(super) fn file_key<T: 'static, E: ToString + 'static>(
    load: fn(&Path) -> Result<T, E>,
) -> Key<'static, Option<FromFile<T>>> {
    Key::path().then(move |reader, key, path| FromFile::load(reader, key, path?, load))
}
