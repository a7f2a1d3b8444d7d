//! The content of a file that a key names, with its path for reading it again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_settings::Reader;

use meridian_base::reload::{self, FileStates};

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
    fn load<E: ToString>(
        path: PathBuf,
        load: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<Self, String> {
        let file_states = reload::file_states(std::slice::from_ref(&path));
        let content = Arc::new(load(&path).map_err(|error| error.to_string())?);
        Ok(FromFile {
            path,
            file_states,
            content,
        })
    }
}

/// Reads the file that `key` names.
pub(super) fn read_file<T, E: ToString>(
    reader: &mut Reader,
    base: &Path,
    key: &str,
    load: impl FnOnce(&Path) -> Result<T, E>,
) -> Option<FromFile<T>> {
    let path = reader.path(key, base)?;
    match FromFile::load(path, load) {
        Ok(file) => Some(file),
        Err(error) => {
            reader.mistake(key, error);
            None
        }
    }
}
