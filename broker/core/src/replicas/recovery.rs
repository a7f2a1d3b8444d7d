//! The part of one replica in the recovery of a shard that has lost its majority.
//!
//! `cluster: shard recovery ─► **recovery** ─► close, change on disk, open`. To the rest of the
//! node, the result looks like a snapshot from the future: no counter of the shard goes back.

use std::io;

use meridian_base::runtime;
use meridian_mqtt::reason::ReasonCode;
use meridian_raft::{Storage, generation_of};
use meridian_shard::continue_after_loss;

use super::Replicas;
use crate::shards::{Shard, StateSource, Store};

impl Replicas {
    /// Keeps this node out of the shard's Raft group from before `generation`. Its data stay until
    /// the new leader replaces them. The future must be awaited to its end.
    ///
    /// # Errors
    /// The store has failed. The call can be repeated.
    pub async fn retire(&self, shard: &Shard, generation: u64) -> io::Result<()> {
        let _turn = shard.replica_change.lock().await;
        if generation_of(shard.group.status().term) >= generation {
            return Ok(());
        }
        let name = shard.name.clone();
        let retire = move |storage: &Storage| storage.retire_replica(&name, generation);
        self.change_closed(shard, retire).await?;
        // The recovered shard may lack these connections, or the last changes of their sessions.
        for session in self.registry.all() {
            if session.home.is_some_and(|home| home.shard == shard.index) {
                session.end(ReasonCode::ServerBusy);
            }
        }
        Ok(())
    }

    /// Begins `generation` with this node as the only voter: from its retired replica, or from the
    /// store with a `backup`. New events begin at `events_end`. The future must be awaited to its
    /// end.
    ///
    /// # Errors
    /// The store has failed, or another recovery has come between.
    pub async fn continue_alone(
        &self,
        (shard, generation): (&Shard, u64),
        events_end: u64,
        backup: Option<Storage>,
    ) -> io::Result<()> {
        let _turn = shard.replica_change.lock().await;
        let (name, machine) = (shard.name.clone(), shard.machine.clone());
        let transport = self.shared.transport.clone();
        let nodes = Vec::from_iter(self.meta.lock().nodes().keys().copied());
        let has_sessions = self.shards.may_have_sessions(shard);
        let begin = move |storage: &Storage| {
            let group = (name.as_str(), generation);
            if let Some(backup) = &backup {
                storage.replace_replica(group, backup)?;
            }
            let own = (transport.node(), transport.advertise());
            storage.continue_alone(group, own, machine, |reader, writes| {
                let (stored, writes) = (StateSource(reader), &mut Store(writes));
                continue_after_loss(
                    &stored,
                    (generation, events_end),
                    &nodes,
                    has_sessions,
                    writes,
                );
            })
        };
        self.change_closed(shard, begin).await
    }

    /// Calls `change` while the replica is closed. A replica that was in use stays in use.
    async fn change_closed(
        &self,
        shard: &Shard,
        change: impl FnOnce(&Storage) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let storage = self.backend.storage().cloned();
        let storage = storage.ok_or_else(|| io::Error::other("this node has no data directory"))?;
        shard.group.close_replica().await;
        let changed = runtime::blocking(move || change(&storage)).await;
        if shard.has_replica() || self.backend.has_group(&shard.name) {
            self.open_aside(shard).await.map_err(io::Error::other)?;
        }
        changed
    }
}
