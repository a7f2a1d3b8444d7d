//! The replicas of the shards on this node: opened with all their tasks, and deleted when their
//! region is removed.
//!
//! `shard map ─► cluster ─► **replicas** ─► shards, delivery, tracking`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use meridian_base::runtime::{self, Task};
use meridian_raft::{GroupInit, OpenGroupError};
use meridian_shard::{MetaState, ShardState};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::delivery::{Dispatch, FollowUps, SessionRoutes, ShardEffects, run_handover};
use crate::history::HistoryKeeper;
use crate::router::ShardIndex;
use crate::session::Registry;
use crate::shards::{
    Core, EffectSink, EventLimits, FixesQueue, GroupBackend, Shard, ShardContext, Shards,
    run_upkeep,
};
use crate::tracking::{Tracking, run_fixes, run_settings};

/// Opens and deletes the shards of a node; see the module.
pub struct Replicas {
    pub backend: Arc<GroupBackend>,
    pub shared: ShardContext,
    pub event_limits: EventLimits,
    pub history: Arc<HistoryKeeper>,
    pub shards: Arc<Shards>,
    pub registry: Arc<Registry>,
    pub dispatch: Arc<Dispatch>,
    pub follow_ups: FollowUps,
    pub tracking: Arc<Tracking>,
    /// State of the meta group, which has the fences.
    pub meta: Arc<Mutex<MetaState>>,
    /// Counts the changes of `meta`.
    pub meta_changed: watch::Sender<u64>,
    /// The tasks that end with a shard.
    pub tasks: Mutex<BTreeMap<ShardIndex, Vec<Task>>>,
}

/// An open shard whose tasks do not run yet.
pub struct IdleShard {
    index: ShardIndex,
    /// Publishes with fixes, on their way to this shard.
    fixes: FixesQueue,
}

impl Replicas {
    /// Opens a shard, the next one of the map. Its region moves there from the shards named
    /// `sources`.
    pub async fn open(
        &self,
        index: ShardIndex,
        name: &str,
        sources: &[String],
        init: GroupInit,
    ) -> Result<IdleShard, OpenGroupError> {
        let sources = sources.iter().filter_map(|name| self.shards.named(name));
        let sources = sources.map(|shard| Arc::clone(&shard.state)).collect();
        let effects = |core: &Core| self.effects(index, core, sources);
        let opened = self
            .shared
            .open_shard((index, name), effects, &self.backend, init)
            .await?;
        self.shards.add(opened.shard);
        let mut tasks = self.tasks.lock();
        tasks.entry(index).or_default().extend(opened.tasks);
        drop(tasks);
        Ok(IdleShard {
            index,
            fixes: opened.fixes,
        })
    }

    /// Starts the tasks of a shard.
    pub fn run(&self, opened: IdleShard) {
        let IdleShard { index, fixes } = opened;
        let (shards, stopped) = (&self.shards, &self.shared.stopped);
        let mut tasks = self.tasks.lock();
        let tasks = tasks.entry(index).or_default();
        tasks.push(runtime::spawn_vital(run_fixes(
            Arc::clone(&self.tracking),
            index,
            fixes,
        )));
        tasks.push(runtime::spawn_vital(run_handover(
            index,
            Arc::clone(shards),
            Arc::clone(&self.dispatch),
            stopped.clone(),
        )));
        tasks.push(runtime::spawn_vital(run_upkeep(
            Arc::clone(shards),
            index,
            self.event_limits,
            stopped.clone(),
        )));
        let history = Arc::clone(&self.history).run(index, stopped.clone());
        tasks.push(runtime::spawn_vital(history));
        tasks.push(runtime::spawn_vital(run_settings(
            Arc::clone(&self.tracking),
            (Arc::clone(&self.meta), self.meta_changed.subscribe()),
            index,
            stopped.clone(),
        )));
    }

    /// Stops a shard whose region was removed, and deletes its data.
    ///
    /// # Errors
    /// The data could not be deleted. The next start tries it again.
    pub async fn delete(&self, shard: &Shard) -> std::io::Result<()> {
        self.shards.remove(shard);
        let tasks = self.tasks.lock().remove(&shard.index);
        for task in tasks.into_iter().flatten() {
            task.abort();
        }
        shard.group.shutdown().await;
        self.delete_data(&shard.name).await
    }

    /// Deletes the data of a removed shard, which must be stopped. If the group was writing its
    /// state at the last moment, the next start deletes that.
    pub async fn delete_data(&self, shard: &str) -> std::io::Result<()> {
        // A simulation has no data to delete.
        let Some(storage) = self.backend.storage().cloned() else {
            return Ok(());
        };
        let shard = shard.to_owned();
        let deleted = tokio::task::spawn_blocking(move || {
            let is_noted = storage.has_deleted(&shard).map_err(std::io::Error::other)?;
            let has_data = storage.has_group(&shard).map_err(std::io::Error::other)?;
            match !is_noted || has_data {
                true => storage.delete_group(&shard),
                false => Ok(()),
            }
        });
        deleted.await.map_err(std::io::Error::other)?
    }

    /// Whether this node has deleted a shard. After a crash, its copy of the meta group may not
    /// show yet that the shard was removed. The shard must not begin again from nothing.
    pub fn has_deleted(&self, shard: &str) -> bool {
        let deleted = self
            .backend
            .storage()
            .map(|storage| storage.has_deleted(shard));
        match deleted.transpose() {
            Ok(deleted) => deleted.unwrap_or(false),
            Err(error) => {
                tracing::error!(shard, %error, "Could not read whether the shard was removed");
                false
            }
        }
    }

    /// Creates the receiver of a shard's effects. `sources`: the shards that its region comes from.
    fn effects(
        &self,
        index: ShardIndex,
        core: &Core,
        sources: Vec<Arc<Mutex<ShardState>>>,
    ) -> Arc<dyn EffectSink> {
        Arc::new(ShardEffects {
            shard: index,
            tail: Arc::clone(&core.tail),
            relayed: Arc::clone(&core.relayed),
            dispatch: Arc::clone(&self.dispatch),
            registry: Arc::clone(&self.registry),
            routes: SessionRoutes {
                shard: index,
                state: Arc::clone(&core.state),
                current_map: Arc::clone(&self.shards.current_map),
                registry: Arc::clone(&self.registry),
                dispatch: Arc::clone(&self.dispatch),
                run: self.shared.run,
            },
            leading: Arc::clone(&core.leading),
            follow_ups: self.follow_ups.clone(),
            started: AtomicBool::new(false),
            sources: Mutex::new(sources),
        })
    }

    /// Ends the tasks of all shards.
    pub fn abort(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.values().flatten().for_each(Task::abort);
    }
}
