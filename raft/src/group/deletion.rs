//! Deletes the data of a group for good.

use crate::database::keys::{deleted_key, prefix, prefix_end, vacancy_key};
use crate::database::writer::ColumnChange;
use crate::database::{Family, OpenError};
use crate::replica::snapshot;
use crate::storage::Storage;
use crate::stored_log::LogUpdate;

impl Storage {
    /// Deletes all data of `group`, which must be stopped, and notes that the group must never be
    /// opened again. Returns when that is on disk. Blocks, so it must not be called from async
    /// code.
    ///
    /// # Errors
    /// The store takes no more writes, or received files of the group cannot be removed. The call
    /// can be repeated.
    pub fn delete_group(&self, group: &str) -> std::io::Result<()> {
        // Otherwise the last changes would be written after the deletion.
        self.write_collected(group)?;
        let (from, to) = (prefix(group), prefix_end(group));
        // A log without its state would look like damage, so the note is in the batch that deletes
        // the state. If a crash leaves the log, the next start deletes it.
        let columns = [Family::Meta, Family::State, Family::Events];
        let delete = |column| ColumnChange::DeleteRange(column, from.clone(), to.clone());
        let deleted = ColumnChange::Put(Family::Meta, deleted_key(group), Vec::new());
        let log = ColumnChange::Log(group.into(), LogUpdate::Delete);
        let vacancy = ColumnChange::Delete(Family::Meta, vacancy_key(group));
        let changes = columns
            .map(delete)
            .into_iter()
            .chain([deleted, vacancy, log]);
        self.write_blocking(changes.collect())?;
        snapshot::remove_files(self, group)
    }

    /// Whether `group` was deleted by [`Storage::delete_group`].
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn has_deleted(&self, group: &str) -> Result<bool, OpenError> {
        let column = self.inner.column(Family::Meta);
        let found = self.inner.db.get_cf(&column, deleted_key(group));
        Ok(found.map_err(|error| self.engine(&error))?.is_some())
    }
}
