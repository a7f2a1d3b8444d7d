//! Publishes each command of a job once, whichever leader fails at whichever step.
//!
//! `record with sending ─► publication with an exactly-once id ─► record without sending ─► release
//! of the id`. Between the first and the third step, the id in the shard tells whether the command
//! was published.
//!
//! Each publication has the number of its turn. A new leader takes a new turn, and so does a leader
//! after any failure. A shard that knows a turn rejects the publications of earlier ones. So once
//! the shard knows the turn, a missing id stays missing, and a released one is not used again.

use std::sync::Arc;

use meridian_auth::{Scope, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_base::runtime::try_join_all;
use meridian_cluster::duty::{Lead, LeadError};
use meridian_cluster::table::{Records, delete_entry, key_of, put_entry};
use meridian_core::command_receipts::JOB_ID_MARK;
use meridian_core::router::{RoutedMessage, topic};
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_node::node::Node;
use meridian_queries::gaps;
use meridian_queries::job_ids;
use meridian_queries::located::moving_region;
use meridian_queries::questions::QueryFailure;
use meridian_shard::log::command::Body;
use meridian_shard::{META_GROUP, MetaState, Reply, facts, log};

use crate::commands::record::{CommandRecord, id_in_key};

/// Why a turn ends. The outcome of one of its publications may then be unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum JobTurnError {
    #[error(transparent)]
    Lead(#[from] LeadError),
    #[error(transparent)]
    Query(#[from] QueryFailure),
    #[error("shard {shard}: {source}")]
    Unread { shard: String, source: QueryFailure },
    #[error("shard {shard}: {source}")]
    Refused {
        shard: String,
        source: CommandRefusal,
    },
    #[error("shard {shard}: another leader has continued meanwhile")]
    Superseded { shard: String },
    #[error("shard {shard}: the region is moving to another shard")]
    Moved { shard: String },
    #[error("region {region} is moving to another shard")]
    Moving { region: String },
    #[error("the topic of command {record_id} is not valid")]
    Topic { record_id: String },
}

/// The right of this node to change the jobs and to publish their commands.
#[derive(Clone, Copy)]
pub(super) struct JobTurn<'a> {
    pub(super) node: &'a Node,
    pub(super) lead: &'a Lead,
    pub(super) number: u64,
}

/// The packet identifier is that of a will, whose id follows its region to another shard.
fn once(record_id: &str) -> log::Once {
    log::Once {
        client_id: format!("{JOB_ID_MARK}{}", key_of::<CommandRecord>(record_id)),
        epoch: 0,
        packet_id: 0,
    }
}

/// The record with this id, if its publication is not confirmed.
fn unconfirmed(records: Records<'_>, record_id: &str) -> Option<Arc<CommandRecord>> {
    let command = records.get::<CommandRecord>(record_id);
    command.filter(|command| command.sending)
}

/// The commands of all other shards wait for the outcome.
async fn propose_unless_down(shard: &Shard, command: Body) -> Result<Reply, CommandRefusal> {
    let reply = shard.unless_down(shard.propose(command)).await;
    reply.unwrap_or(Err(CommandRefusal::Unknown))
}

impl<'a> JobTurn<'a> {
    /// Takes a new turn. This node then has the records of all earlier turns.
    pub(super) async fn take(node: &'a Node, lead: &'a Lead) -> Result<Self, LeadError> {
        let mut number = 0;
        let mut plan = |meta: &MetaState| {
            let last = meta.facts().numbers(facts::JOB_TURN).pop().unwrap_or(0);
            // The shards of a restored backup may know a later turn than its meta group.
            number = wall_ms().unsigned_abs().max(last + 1);
            Some(facts::put_numbers(facts::JOB_TURN, &[number]))
        };
        lead.change(&mut plan).await?;
        Ok(JobTurn { node, lead, number })
    }

    /// [`Lead::change`] with a plan that reads records.
    pub(super) async fn change(
        self,
        plan: impl Fn(Records<'_>) -> Option<log::MetaEntry> + Sync,
    ) -> Result<bool, JobTurnError> {
        let mut plan = |meta: &MetaState| plan(Records::new(meta, Scope::cluster()));
        Ok(self.lead.change(&mut plan).await?)
    }

    /// Publishes the message of a command in `shard`.
    pub(super) async fn publish(
        self,
        shard: &Shard,
        record_id: &str,
        message: &RoutedMessage,
    ) -> Result<(), JobTurnError> {
        let publish = log::Publish {
            message: Some(message.to_logged()),
            once: Some(once(record_id)),
            lead: None,
        };
        self.propose(shard, publish).await
    }

    /// Makes `shard` reject the publications of earlier turns. Its answers to this node then
    /// have all those that it has accepted.
    async fn announce(self, shard: &Shard) -> Result<(), JobTurnError> {
        self.propose(shard, log::Publish::default()).await
    }

    async fn propose(self, shard: &Shard, mut publish: log::Publish) -> Result<(), JobTurnError> {
        publish.lead = Some(log::Lead {
            shard: META_GROUP.to_owned(),
            term: self.number,
        });
        let reply = propose_unless_down(shard, Body::Publish(publish)).await;
        let shard = shard.name.to_string();
        match reply {
            Ok(Reply::Done | Reply::Duplicate) => Ok(()),
            Ok(Reply::Moved(_)) => Err(JobTurnError::Moved { shard }),
            Ok(_) => Err(JobTurnError::Superseded { shard }),
            Err(source) => Err(JobTurnError::Refused { shard, source }),
        }
    }

    /// Records that a command is published.
    pub(super) async fn confirm(self, record_id: &str) -> Result<(), JobTurnError> {
        let plan = |records: Records<'_>| {
            let mut command = Arc::unwrap_or_clone(unconfirmed(records, record_id)?);
            command.sending = false;
            Some(put_entry(record_id, &command))
        };
        self.change(plan).await.map(drop)
    }

    /// Confirms a command of an earlier turn, or deletes its record if it was not published. Its
    /// device then waits again, so that the conditions of the job are checked anew.
    pub(super) async fn settle(
        self,
        record_id: &str,
        command: &CommandRecord,
    ) -> Result<(), JobTurnError> {
        let (shards, id) = (&self.node.shards, once(record_id));
        // The id may be on its way to a shard that does not know the turn.
        if let Some(region) = moving_region(self.node) {
            return Err(JobTurnError::Moving { region });
        }
        let topic = topic(&command.topic()).ok_or_else(|| JobTurnError::Topic {
            record_id: record_id.to_owned(),
        })?;
        let shard = shards.get(shards.map().of_topic(&topic));
        self.announce(shard).await?;
        let region = VisibleRegions::only([command.region.clone()]);
        let is_held = gaps::refuse(&region, job_ids::is_held(self.node, id)).await?;
        if is_held || command.delivered_ts.is_some() {
            return self.confirm(record_id).await;
        }
        let plan = |records: Records<'_>| {
            unconfirmed(records, record_id).map(|_| delete_entry::<CommandRecord>(record_id))
        };
        self.change(plan).await.map(drop)
    }

    /// Deletes the ids in `shard` whose commands are confirmed or deleted.
    pub(super) async fn release_ids(self, shard: &Shard) -> Result<(), JobTurnError> {
        let held = job_ids::held_in(self.node, shard).await;
        let mut ids = held.map_err(|source| JobTurnError::Unread {
            shard: shard.name.to_string(),
            source,
        })?;
        ids.retain(|id| {
            let key = id.client_id.trim_start_matches(JOB_ID_MARK);
            let read = |records: Records<'_>| unconfirmed(records, id_in_key(key)?);
            self.node.records(Scope::cluster(), read).is_none()
        });
        if ids.is_empty() {
            return Ok(());
        }
        // Also fails if one of the ids is of a later turn, whose record this node may lack.
        self.announce(shard).await?;
        let mut releases = Vec::new();
        for id in ids {
            releases.push(propose_unless_down(
                shard,
                Body::Release(log::Release { once: Some(id) }),
            ));
        }
        let released = try_join_all(releases).await;
        released.map(drop).map_err(|source| JobTurnError::Refused {
            shard: shard.name.to_string(),
            source,
        })
    }
}
