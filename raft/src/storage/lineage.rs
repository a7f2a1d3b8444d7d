//! The records of the clusters before and after the one that the data belong to.

use super::Storage;
use crate::database::OpenError;
use crate::database::cluster_id::ClusterId;
use crate::database::succession::{
    LINEAGE_KEY, Lineage, SUCCESSOR_KEY, Successor, lineage, set_successor, successor, synced,
};

impl Storage {
    /// The clusters before the one that the data belong to.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn lineage(&self) -> Result<Lineage, OpenError> {
        lineage(&self.inner).map_err(|error| self.engine(&error))
    }

    /// The clusters whose data this one continues, newest last.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn predecessors(&self) -> Result<Vec<ClusterId>, OpenError> {
        Ok(self.lineage()?.predecessors().to_vec())
    }

    /// Records the clusters before the one that the data belong to.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_lineage(&self, lineage: &Lineage) -> Result<(), OpenError> {
        self.set_record(LINEAGE_KEY, lineage.encode().as_bytes())
    }

    /// The cluster that has replaced the one that the data belong to, if there is one.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn successor(&self) -> Result<Option<Successor>, OpenError> {
        successor(&self.inner).map_err(|error| self.engine(&error))
    }

    /// Records that the cluster of the data was replaced.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_successor(&self, successor: Successor) -> Result<(), OpenError> {
        set_successor(&self.inner, successor).map_err(|error| self.engine(&error))
    }

    /// Returns when a successor was recorded since the store was opened.
    pub async fn replaced(&self) -> Successor {
        let mut learned = self.inner.successor.subscribe();
        loop {
            if let Some(successor) = *learned.borrow_and_update() {
                return successor;
            }
            // The sender is a part of this store, so it is not closed.
            let _changed = learned.changed().await;
        }
    }

    /// Assigns the data to a new cluster, which continues the present one, and replaces its
    /// successor.
    pub(crate) fn begin_new_cluster(&self) -> Result<ClusterId, OpenError> {
        let mut lineage = self.lineage()?;
        if let Some(present) = self.cluster_id()? {
            lineage.continue_from(present);
        }
        if let Some(successor) = self.successor()?.and_then(Successor::id) {
            lineage.replace(successor);
        }
        self.set_lineage(&lineage)?;
        let id = ClusterId::draw();
        self.set_cluster_id(id)?;
        let deleted = self.inner.db.delete_opt(SUCCESSOR_KEY, &synced());
        deleted.map_err(|error| self.engine(&error))?;
        Ok(id)
    }
}
