//! The replicas of the shards on this node: opened with all their tasks, gained and dropped when
//! they move between nodes, and deleted when their region is removed.
//!
//! `shard map ─► cluster ─► **replicas** ─► shards, delivery, tracking`.

mod recovery;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_base::problems::Problems;
use meridian_base::runtime::{self, Task};
use meridian_raft::{DropError, GroupInit, OpenGroupError, long_work};
use meridian_shard::{MetaState, ShardState};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::agreed::LogVersion;
use crate::delivery::{
    Dispatch, FollowUps, Following, QueueUpkeep, SessionRoutes, ShardEffects, run_handover,
};
use crate::history::HistoryKeeper;
use crate::router::ShardIndex;
use crate::session::Registry;
use crate::shards::{
    Core, EffectSink, EventLimits, FixesQueue, GroupBackend, OpenedShard, Shard, ShardContext,
    Shards, run_upkeep,
};
use crate::tracking::{Tracking, run_fixes, run_settings};

/// Opens and deletes the shards of a node; see the module.
pub struct Replicas {
    pub backend: Arc<GroupBackend>,
    pub shared: ShardContext,
    pub event_limits: EventLimits,
    /// The lasting problems of this node.
    pub problems: Problems,
    pub history: Arc<HistoryKeeper>,
    pub shards: Arc<Shards>,
    pub registry: Arc<Registry>,
    pub dispatch: Arc<Dispatch>,
    /// Serves subscribers from the shards without a replica.
    pub following: Arc<Following>,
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
    /// Opens a shard for [`Replicas::add`]. Its region moves there from the shards named
    /// `sources`. Regardless of `with_replica`, the shard has a replica in use if this node
    /// [stores](Replicas::stores) it, or founds it alone.
    #[runtime::boxed_future]
    pub async fn open(
        &self,
        index: ShardIndex,
        name: &str,
        sources: &[String],
        init: GroupInit,
        with_replica: bool,
    ) -> Result<OpenedShard, OpenGroupError> {
        let init = (with_replica || self.backend.needs_replica(name, init)).then_some(init);
        let sources = sources.iter().filter_map(|name| self.shards.named(name));
        let sources = sources.map(|shard| Arc::clone(&shard.state)).collect();
        let has_replica = init.is_some();
        let effects = |core: &Core| self.effects(index, core, sources, has_replica);
        let opening = (self.shared).open_shard((index, name), effects, &self.backend, init);
        opening.await
    }

    /// Adds a shard to those of the node. It must be the next one of the map.
    pub fn add(&self, opened: OpenedShard) -> IdleShard {
        let (index, fixes) = (opened.shard.index, opened.fixes);
        self.shards.add(opened.shard);
        let mut tasks = self.tasks.lock();
        tasks.entry(index).or_default().extend(opened.tasks);
        IdleShard { index, fixes }
    }

    /// Starts the tasks of a shard.
    pub fn run(&self, opened: IdleShard) {
        let IdleShard { index, fixes } = opened;
        let (shards, stopped) = (&self.shards, &self.shared.stopped);
        self.following.begin(shards.get(index));
        let mut tasks = self.tasks.lock();
        let tasks = tasks.entry(index).or_default();
        tasks.push(runtime::spawn_vital(run_fixes(
            Arc::clone(&self.tracking),
            index,
            fixes,
        )));
        // After a restart, the first round of the handover must not meet the limits of copies.
        let has_format_7 = self.tracking.log_format.is_ready(LogVersion::V7);
        shards
            .have_format_7
            .fetch_or(has_format_7, Ordering::AcqRel);
        let queues = QueueUpkeep {
            shards: Arc::clone(shards),
            dispatch: Arc::clone(&self.dispatch),
            limits: self.event_limits,
            problems: self.problems.clone(),
        };
        tasks.push(runtime::spawn_vital(queues.run(index, stopped.clone())));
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
        let (backend, problems) = (Arc::clone(&self.backend), self.problems.clone());
        let days = Arc::clone(&self.history).copy_days(index, backend, problems);
        tasks.push(runtime::spawn_vital(days));
        tasks.push(runtime::spawn_vital(run_settings(
            Arc::clone(&self.tracking),
            (Arc::clone(&self.meta), self.meta_changed.subscribe()),
            index,
            stopped.clone(),
        )));
    }

    /// Whether this node has a replica of a shard: in use, aside, or on disk and not open yet.
    pub fn stores(&self, shard: &str) -> bool {
        match self.shards.named(shard) {
            Some(shard) => !shard.group.is_vacant(),
            None => self.backend.has_group(shard),
        }
    }

    /// Whether this node has ever dropped a replica of a shard. It may have another one by now.
    pub fn has_dropped(&self, shard: &str) -> bool {
        self.backend.has_dropped(shard)
    }

    /// Opens an empty replica aside, unless the shard has one. It waits for its leader. The future
    /// must be awaited to its end.
    ///
    /// # Errors
    /// [`OpenGroupError`]; it may be tried again.
    pub async fn gain(&self, shard: &Shard) -> Result<(), OpenGroupError> {
        let _turn = shard.replica_change.lock().await;
        self.open_aside(shard).await
    }

    async fn open_aside(&self, shard: &Shard) -> Result<(), OpenGroupError> {
        if !shard.group.is_vacant() {
            return Ok(());
        }
        let (machine, transport) = (shard.machine.clone(), &self.shared.transport);
        let backend = &self.backend;
        let opening = backend.open_replica(&shard.group, GroupInit::Join, machine, transport);
        opening.await
    }

    /// Stops the replica that is aside, and frees its disk space and its memory. `removed_at`: a
    /// committed entry at which this node is no member, as the leader has just confirmed.
    ///
    /// # Errors
    /// [`DropError`]; the replica stays. Ask the leader again before the next attempt.
    pub async fn drop_replica(&self, shard: &Shard, removed_at: u64) -> Result<(), DropError> {
        let _turn = shard.replica_change.lock().await;
        if shard.has_replica() {
            return Err(DropError::InUse);
        }
        let dropped = shard.group.drop_replica(removed_at).await;
        if dropped.is_ok() {
            long_work(usize::MAX, || shard.free_replica());
        } else if !matches!(dropped, Err(DropError::Stopped))
            && let Err(error) = self.open_aside(shard).await
        {
            tracing::error!(shard = shard.name, %error, "Could not start a replica again that this node has kept");
        }
        dropped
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
        has_replica: bool,
    ) -> Arc<dyn EffectSink> {
        Arc::new(ShardEffects {
            shard: index,
            tail: Arc::clone(&core.tail),
            relayed: Arc::clone(&core.relayed),
            excerpt: Arc::clone(&core.excerpt),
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
            // Without a replica, no state is restored at the start.
            started: AtomicBool::new(!has_replica),
            sources: Mutex::new(sources),
        })
    }

    /// Ends the tasks of all shards.
    pub fn abort(&self) {
        self.following.abort();
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.values().flatten().for_each(Task::abort);
    }
}
