//! PUBRELs of the client. This node may not know their publications: another node may have taken
//! them, on an earlier connection.
//!
//! `PUBREL ─► **releases** ─► Release in the log that has the publication`. Identifiers that arrive
//! during a search wait for the next search. A search looks in a replica of each shard, once that
//! has caught up. A client that makes identifiers up therefore costs an occasional read, and no log
//! entry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::broker::Broker;
use meridian_core::router::ShardIndex;
use meridian_core::session::{ConnectionId, Mail, SessionHandle};
use meridian_core::shards::{Proposal, Shard, Waiter};
use meridian_mqtt::packet::PacketId;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::cluster::v1;
use meridian_shard::log;
use parking_lot::Mutex;

use super::scope::SessionScope;
use super::submission::{ShardSubmission, submit};

/// How long a shard may be without a leader before the client is told to try elsewhere.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The QoS 2 publications of a client that wait for their PUBREL.
#[derive(Default)]
pub(super) struct UnreleasedPublications {
    /// The shards that have them.
    #[expect(
        clippy::box_collection,
        reason = "most have none, and hold no more than a pointer for it"
    )]
    shards: Option<Box<BTreeMap<PacketId, ShardIndex>>>,
    /// PUBRELs for publications that this node does not know, and searches for.
    searches: Option<Arc<Releases>>,
}

impl UnreleasedPublications {
    /// Notes that `shard` has the publication `id`.
    pub(super) fn insert(&mut self, id: PacketId, shard: ShardIndex) {
        self.shards.get_or_insert_default().insert(id, shard);
    }

    /// The publication `id` has followed its region to `shard`.
    pub(super) fn rerouted(&mut self, id: PacketId, shard: ShardIndex) {
        if let Some(known) = self.shards.as_mut().and_then(|known| known.get_mut(&id)) {
            *known = shard;
        }
    }

    /// Handles PUBREL: the packet identifier may be used again as soon as the log has released it
    /// [MQTT-4.3.3-12].
    pub(super) fn release(
        &mut self,
        scope: &mut SessionScope<'_>,
        id: PacketId,
    ) -> Option<ShardSubmission> {
        let link = scope.link;
        let (Some(in_log), true) = (link.connection_in_log(), link.handle.is_persistent()) else {
            scope.session.not_found(id);
            return None;
        };
        let known = self.shards.as_mut().and_then(|shards| shards.remove(&id));
        let search = || Search {
            broker: scope.broker.clone(),
            session: link.handle.clone(),
            connection: link.connection,
            in_log: in_log.clone(),
        };
        if let Some(shard) = known.or_else(|| holder(scope.broker, &in_log, id)) {
            return Some(search().release(shard, id));
        }
        if scope.broker.is_alone {
            scope.session.not_found(id);
        } else {
            self.searches.get_or_insert_default().look_for(id, search);
        }
        None
    }
}

/// Identifiers for the next search; `None` while no search runs.
#[derive(Debug, Default)]
struct Releases(Mutex<Option<Vec<PacketId>>>);

/// The connection for which a search runs.
struct Search {
    broker: Arc<Broker>,
    session: Arc<SessionHandle>,
    connection: ConnectionId,
    /// Its name in the log.
    in_log: log::Connection,
}

impl Releases {
    /// Looks for the publication `id`, and releases it.
    fn look_for(self: &Arc<Self>, id: PacketId, search: impl FnOnce() -> Search) {
        let mut wanted = self.0.lock();
        if let Some(wanted) = wanted.as_mut() {
            wanted.push(id);
            return;
        }
        *wanted = Some(vec![id]);
        runtime::spawn(search().run(Arc::clone(self)));
    }

    fn next(&self) -> Option<Vec<PacketId>> {
        let mut wanted = self.0.lock();
        let ids = std::mem::take(wanted.as_mut()?);
        if ids.is_empty() {
            *wanted = None;
            return None;
        }
        Some(ids)
    }
}

impl Search {
    async fn run(self, wanted: Arc<Releases>) {
        while let Some(ids) = wanted.next() {
            let (holders, is_everywhere) = self.holders(&ids).await;
            for id in ids {
                let answered = holders.get(&u32::from(id.0.get())).copied();
                match answered.or_else(|| holder(&self.broker, &self.in_log, id)) {
                    Some(shard) => submit(&self.broker, Some(self.release(shard, id))).await,
                    None if is_everywhere => {
                        self.session.notify(self.connection, Mail::NotFound(id))
                    }
                    None => {
                        let end = Mail::End(ReasonCode::ServerUnavailable);
                        return self.session.notify(self.connection, end);
                    }
                }
            }
        }
    }

    /// Returns the shards that have the publications `ids`, and whether all shards have answered.
    async fn holders(&self, ids: &[PacketId]) -> (BTreeMap<u32, ShardIndex>, bool) {
        let query = v1::HeldIdsQuery {
            client_id: self.in_log.client_id.clone(),
            epoch: self.in_log.session_epoch,
            packet_ids: ids.iter().map(|id| u32::from(id.0.get())).collect(),
        };
        let all: Vec<&Shard> = self.broker.shards.iter().collect();
        let mut asked = Vec::with_capacity(all.len());
        for shard in &all {
            asked.push((self.broker.shards).held_ids(shard, &query, NEW_LEADER_TIMEOUT));
        }
        let answers = join_all(asked).await;
        let is_everywhere = answers.iter().all(Option::is_some);
        let mut holders = BTreeMap::new();
        for (shard, held) in all.iter().zip(answers) {
            for id in held.unwrap_or_default() {
                holders.entry(id).or_insert(shard.index);
            }
        }
        (holders, is_everywhere)
    }

    /// Returns the command that frees packet identifier `id` in `shard`, which has the publication.
    fn release(&self, shard: ShardIndex, id: PacketId) -> ShardSubmission {
        let once = log::Once {
            client_id: self.in_log.client_id.clone(),
            epoch: self.in_log.session_epoch,
            packet_id: u32::from(id.0.get()),
        };
        let proposal = Proposal {
            command: log::command::Body::Release(log::Release { once: Some(once) }),
            connection: Some(self.in_log.clone()),
            waiter: Waiter::Releaser {
                session: Arc::clone(&self.session),
                connection: self.connection,
                id,
            },
        };
        ShardSubmission::Command(shard, Box::new(proposal))
    }
}

/// The shard that has the publication, as far as this node's replicas know.
fn holder(broker: &Broker, connection: &log::Connection, id: PacketId) -> Option<ShardIndex> {
    let holds = |shard: &&Shard| {
        let (client_id, epoch) = (&connection.client_id, connection.session_epoch);
        (shard.replica()).is_some_and(|state| state.holds_name(client_id, epoch, id.0.get()))
    };
    broker.shards.iter().find(holds).map(|shard| shard.index)
}
