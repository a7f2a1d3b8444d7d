//! The one way to keep small records in the meta group: typed, within limits, and for a scope.
//!
//! `feature ─► **table** ─► meta log`. The leader makes a write only while it has the record from
//! which the write follows, so two nodes never overwrite each other unseen. When a write returns,
//! this node's reads show it. See `docs/internals/add-a-record.md`.

mod error;
mod record;
mod records;
mod room;

use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;

pub use error::TableError;
use meridian_auth::{ClusterAccounts, Scope};
use meridian_base::runtime::try_join_all;
use meridian_core::shards::CommandRefusal;
use meridian_shard::MetaState;
use parking_lot::MutexGuard;
pub use record::{LimitOf, RoomLimit, TableRecord, delete_entry, key_of, put_entry};
pub use records::Records;
use room::Occupant;
pub use room::largest_owner_first;

use crate::meta_log::MetaLog;

/// Writes that one call has under way. They share flushes of the log.
const WRITES_MAX: usize = 50;

/// The records of one kind that a scope covers.
pub struct Table<'a, R> {
    meta: &'a MetaLog,
    accounts: &'a ClusterAccounts,
    scope: &'a Scope,
    kind: PhantomData<fn() -> R>,
}

/// The write that follows from the stored record.
enum TableWrite<R> {
    Nothing,
    Put(Arc<R>),
    Delete,
}

/// Decides a write. It gets the stored record, and is called again if another write came first.
type WritePlan<'a, R> = dyn Fn(Option<&R>) -> TableWrite<R> + Sync + 'a;

/// The record with one id, before and after a write.
struct WrittenRecord<R> {
    before: Option<Arc<R>>,
    after: Option<Arc<R>>,
}

impl<'a, R: TableRecord> Table<'a, R> {
    #[must_use]
    pub fn new(meta: &'a MetaLog, accounts: &'a ClusterAccounts, scope: &'a Scope) -> Self {
        Table {
            meta,
            accounts,
            scope,
            kind: PhantomData,
        }
    }

    #[must_use]
    pub fn get(&self, id: &str) -> Option<Arc<R>> {
        Records::new(&self.meta.lock(), self.scope).get(id)
    }

    /// All records, by id.
    #[must_use]
    pub fn list(&self) -> Vec<Arc<R>> {
        Records::new(&self.meta.lock(), self.scope).list()
    }

    /// Stores a record unless its id has one. Returns the record that the id has then.
    pub async fn insert_new(&self, id: &str, record: R) -> Result<Arc<R>, TableError> {
        let mut stored = self.insert_all_new(vec![(id.to_owned(), record)]).await?;
        Ok(stored.remove(0))
    }

    /// [`Table::insert_new`] for records with their ids. After an error, some may be stored.
    pub async fn insert_all_new(&self, new: Vec<(String, R)>) -> Result<Vec<Arc<R>>, TableError> {
        let new = Vec::from_iter(new.into_iter().map(|(id, record)| (id, Arc::new(record))));
        let _turn = self.make_room(&new).await?;
        let mut stored = Vec::new();
        for part in new.chunks(WRITES_MAX) {
            let mut writes = Vec::new();
            for (id, record) in part {
                writes.push(async move {
                    let plan = |earlier: Option<&R>| match earlier {
                        Some(_) => TableWrite::Nothing,
                        None => TableWrite::Put(Arc::clone(record)),
                    };
                    self.write(id, &plan).await
                });
            }
            let written = try_join_all(writes).await?;
            stored.extend(written.into_iter().filter_map(|written| written.after));
        }
        Ok(stored)
    }

    /// Stores the result of `make`, which gets the record that it replaces.
    pub async fn put(
        &self,
        id: &str,
        make: impl Fn(Option<&R>) -> R + Sync,
    ) -> Result<Arc<R>, TableError> {
        let wanted = [(id.to_owned(), Arc::new(make(self.get(id).as_deref())))];
        let _turn = self.make_room(&wanted).await?;
        let plan = |earlier: Option<&R>| TableWrite::Put(Arc::new(make(earlier)));
        Ok(self
            .write(id, &plan)
            .await?
            .after
            .expect("the plan puts a record"))
    }

    /// Replaces a record by the result of `change`, unless that is `None`. Returns the record that
    /// the id has then; `None` if there is no such record.
    pub async fn update(
        &self,
        id: &str,
        change: impl Fn(&R) -> Option<R> + Sync,
    ) -> Result<Option<Arc<R>>, TableError> {
        let plan = |earlier: Option<&R>| match earlier.and_then(&change) {
            Some(record) => TableWrite::Put(Arc::new(record)),
            None => TableWrite::Nothing,
        };
        Ok(self.write(id, &plan).await?.after)
    }

    /// Removes a record, and returns it; `None` if there is no such record.
    pub async fn remove(&self, id: &str) -> Result<Option<Arc<R>>, TableError> {
        Ok(self.write(id, &|_| TableWrite::Delete).await?.before)
    }

    /// Removes the records for which `is_meant` holds. It gets the id and the record, and must not
    /// lock the state of the meta group.
    pub async fn remove_where(
        &self,
        is_meant: &(dyn Fn(&str, &R) -> bool + Sync),
    ) -> Result<(), TableError> {
        let ids: Vec<String> = {
            let meta = self.meta.lock();
            let all = Records::new(&meta, self.scope).below::<R>("");
            let meant = all.filter(|(id, record)| is_meant(id, record));
            meant.map(|(id, _)| id.to_owned()).collect()
        };
        self.remove_among(&ids, is_meant).await
    }

    /// Like [`Table::remove_where`] for a condition on the id alone. It parses no other record.
    pub async fn remove_by_ids(
        &self,
        is_meant: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), TableError> {
        let meant = self.with_ids(self.scope, is_meant);
        let ids = Vec::from_iter(meant.into_iter().map(|(id, _)| id));
        self.remove_among(&ids, &|_, _| true).await
    }

    /// [`Table::remove_where`] for the records with these ids.
    pub async fn remove_among(
        &self,
        ids: &[String],
        is_meant: &(dyn Fn(&str, &R) -> bool + Sync),
    ) -> Result<(), TableError> {
        for part in ids.chunks(WRITES_MAX) {
            let mut writes = Vec::new();
            for id in part {
                writes.push(async move {
                    let plan = |stored: Option<&R>| match stored {
                        Some(record) if is_meant(id, record) => TableWrite::Delete,
                        _ => TableWrite::Nothing,
                    };
                    self.write(id, &plan).await
                });
            }
            try_join_all(writes).await?;
        }
        Ok(())
    }

    /// Removes the records that the `wanted` ones displace. While the result is kept, no other
    /// request to this node takes the room below a limit that refuses.
    async fn make_room(
        &self,
        wanted: &[(String, Arc<R>)],
    ) -> Result<Option<tokio::sync::MutexGuard<'a, ()>>, TableError> {
        for (_, record) in wanted {
            self.require_covered(record)?;
        }
        if R::LIMITS.is_empty() {
            return Ok(None);
        }
        let turn = match R::LIMITS.iter().all(|limit| limit.displaces) {
            true => None,
            false => Some(self.meta.turn_to_add().await.map_err(Self::refused)?),
        };
        let displaced = self.displaced_by(wanted)?;
        let all = Table::<R>::new(self.meta, self.accounts, Scope::cluster());
        all.remove_among(&displaced, &|_, _| true).await?;
        Ok(turn)
    }

    fn displaced_by(&self, wanted: &[(String, Arc<R>)]) -> Result<Vec<String>, TableError> {
        let stored = self.with_ids(Scope::cluster(), &R::is_counted);
        let [stored, wanted] = [&stored[..], wanted].map(|records| {
            let counted = records.iter().filter(|(id, _)| R::is_counted(id));
            Vec::from_iter(counted.map(|(id, record)| Occupant::new(id, &**record, self.accounts)))
        });
        let noun = R::NOUN;
        let displaced = room::displaced(R::LIMITS, &stored, &wanted);
        let displaced: BTreeSet<&str> = displaced.map_err(|limit| match limit.of {
            LimitOf::AllTenants => TableError::ClusterFull { noun },
            LimitOf::Cluster if self.scope.tenant().is_some() => TableError::ClusterFull { noun },
            _ => TableError::Full {
                noun,
                max: limit.max,
            },
        })?;
        Ok(displaced.into_iter().map(str::to_owned).collect())
    }

    /// The records for whose ids `is_meant` holds, by id. The state is locked for one page at a
    /// time, because `apply` of the meta group waits for that lock in the thread of the shards.
    fn with_ids(&self, scope: &Scope, is_meant: &dyn Fn(&str) -> bool) -> Vec<(String, Arc<R>)> {
        let (mut found, mut next) = (Vec::new(), Some(String::new()));
        while let Some(first_id) = next {
            let meta = self.meta.lock();
            next = Records::new(&meta, scope).search_page::<R>(&first_id, is_meant, &mut found);
            // After a plain unlock, this thread would have the lock again before another one wakes.
            MutexGuard::unlock_fair(meta);
        }
        found
    }

    /// Each write of a table passes through here.
    async fn write(
        &self,
        id: &str,
        plan: &WritePlan<'_, R>,
    ) -> Result<WrittenRecord<R>, TableError> {
        let mut outcome = None;
        let mut entry_for = |meta: &MetaState| {
            let planned = outcome.insert(self.planned(meta, id, plan)).as_ref().ok()?;
            match (&planned.before, &planned.after) {
                (None, None) => None,
                (Some(before), Some(after)) if Arc::ptr_eq(before, after) => None,
                (_, Some(after)) => Some(put_entry(id, &**after)),
                (Some(_), None) => Some(delete_entry::<R>(id)),
            }
        };
        self.meta
            .update_fact(&mut entry_for)
            .await
            .map_err(Self::refused)?;
        outcome.expect("each update calls its plan")
    }

    fn planned(
        &self,
        meta: &MetaState,
        id: &str,
        plan: &WritePlan<'_, R>,
    ) -> Result<WrittenRecord<R>, TableError> {
        let before = Records::new(meta, self.scope).get::<R>(id);
        let after = match plan(before.as_deref()) {
            TableWrite::Nothing => before.clone(),
            TableWrite::Delete => None,
            TableWrite::Put(record) => {
                self.require_covered(&record)?;
                if before.is_none() && Records::new(meta, Scope::cluster()).get::<R>(id).is_some() {
                    return Err(TableError::Taken { noun: R::NOUN });
                }
                Some(record)
            }
        };
        Ok(WrittenRecord { before, after })
    }

    fn require_covered(&self, record: &R) -> Result<(), TableError> {
        let is_covered = self.scope.covers(&record.owner());
        is_covered
            .then_some(())
            .ok_or(TableError::OutOfScope { noun: R::NOUN })
    }

    fn refused(source: CommandRefusal) -> TableError {
        TableError::Refused {
            noun: R::NOUN,
            source,
        }
    }
}
