//! Writes the rows of devices and of their retained positions, which each fix changes.
//!
//! `fixes ─► **saving** ─► store`. These rows stay *unsaved* until the caller asks for them, so the
//! fixes of a minute encode them once. All other rows are written by their command.

use meridian_geo_engine::UnsavedChange;

use super::ShardState;
use crate::keys;
use crate::store::Writes;

impl ShardState {
    /// Notes a change of a device. Each command that changes one must call this.
    pub(super) fn save_device(&mut self, device: &str, writes: &mut dyn Writes) {
        for page in self.engine.take_pages(device) {
            let slot = u64::from(page.slot);
            writes.put(&keys::numbered(keys::IDS, device, slot), &page.to_bytes());
        }
        match self.engine.note_unsaved(device) {
            Some(UnsavedChange::First) => {}
            Some(UnsavedChange::Further) => self.replaced_rows += 1,
            None => {
                if let Some(state) = self.engine.device_state(device) {
                    writes.put(&keys::named(keys::DEVICE, device), &state);
                }
            }
        }
    }

    /// Number of the rows that the store lacks for a whole state, at most.
    #[must_use]
    pub fn unsaved_rows(&self) -> usize {
        self.engine.unsaved_count() + self.retained.unsaved_count()
    }

    /// Number of the changes that have replaced an unsaved row, since all rows were last saved.
    #[must_use]
    pub fn replaced_rows(&self) -> usize {
        self.replaced_rows
    }

    /// Whether a store may have an outdated row with this key.
    #[must_use]
    pub fn may_be_unsaved(key: &[u8]) -> bool {
        key.starts_with(keys::DEVICE) || key.starts_with(keys::RETAINED)
    }

    /// The present value of such a row.
    #[must_use]
    pub fn unsaved_row(&self, key: &[u8]) -> Option<Vec<u8>> {
        match keys::name(keys::DEVICE, key) {
            Some(device) => self.engine.device_state(device),
            None => self.retained.row(keys::name(keys::RETAINED, key)?),
        }
    }

    /// Writes unsaved rows, and lowers [`ShardState::unsaved_rows`] by up to `count_max`.
    pub fn save_rows(&mut self, count_max: usize, writes: &mut dyn Writes) {
        let devices = count_max.min(self.engine.unsaved_count());
        for _ in 0..devices {
            if let Some((device, state)) = self.engine.save_next() {
                writes.put(&keys::named(keys::DEVICE, &device), &state);
            }
        }
        self.retained.save(count_max - devices, writes);
        if self.unsaved_rows() == 0 {
            self.replaced_rows = 0;
        }
    }
}
