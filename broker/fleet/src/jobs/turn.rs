//! Publishes each command of a job once, whichever leader fails at whichever step.
//!
//! `record with sending ─► publication with an exactly-once id ─► record without sending ─► release
//! of the id`. Between the first and the third step, the id in the shard tells whether the command
//! was published.
//!
//! Each publication has the number of its turn. A new leader takes a new turn, and so does a leader
//! after any failure. A shard that knows a turn rejects the publications of earlier ones. So once
//! the shard knows the turn, a missing id stays missing, and a released one is not used again.

use meridian_base::clock::wall_ms;
use meridian_core::command_receipts::JOB_ID_MARK;
use meridian_core::router::{RoutedMessage, topic};
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_queries::located::moving_region;
use meridian_queries::questions::{ask, ask_all};
use meridian_shard::facts::{self, ClusterFacts};
use meridian_shard::log::command::Body;
use meridian_shard::{META_GROUP, MetaReply, Reply, log, replacing};

use crate::commands::record::CommandRecord;

/// How often a change is tried while other changes of its fact come first.
const ATTEMPTS_MAX: u32 = 10;

/// The right of this node to change the jobs and to publish their commands.
#[derive(Clone, Copy)]
pub(super) struct JobTurn<'a> {
    pub(super) node: &'a Node,
    number: u64,
    /// The term of the meta group in which it was taken.
    term: u64,
}

/// The packet identifier is that of a will, whose id follows its region to another shard.
fn once(key: &str) -> log::Once {
    log::Once {
        client_id: format!("{JOB_ID_MARK}{key}"),
        epoch: 0,
        packet_id: 0,
    }
}

/// The record with this key, if its publication is not confirmed.
fn unconfirmed(known: &ClusterFacts, key: &str) -> Option<CommandRecord> {
    (known.json::<CommandRecord>(key)).filter(|command| command.sending)
}

impl<'a> JobTurn<'a> {
    /// Takes a new turn, if this node leads the meta group. It then has the records of all earlier
    /// turns.
    pub(super) async fn take(node: &'a Node) -> Result<Self, String> {
        let meta = &node.cluster.meta;
        let term = meta.group().status().term;
        let (number, entry) = {
            let state = meta.lock();
            let last = state.facts().numbers(facts::JOB_TURN).pop().unwrap_or(0);
            // The shards of a restored backup may know a later turn than its meta group.
            let number = wall_ms().unsigned_abs().max(last + 1);
            let entry = facts::put_numbers(facts::JOB_TURN, &[number]);
            (number, replacing(&state, entry))
        };
        match meta.change_here(entry).await {
            Ok(MetaReply::Done) => Ok(JobTurn { node, number, term }),
            Ok(_) => Err("another leader has continued meanwhile".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Whether this node knows of no later leader.
    pub(super) fn is_current(self) -> bool {
        let meta = &self.node.cluster.meta;
        meta.group().status().term == self.term
            && meta.lock().facts().numbers(facts::JOB_TURN) == [self.number]
    }

    /// Makes the change that `plan` returns, unless its fact changes meanwhile: then `plan` is
    /// called again. Returns whether there was a change to make.
    pub(super) async fn change(
        self,
        plan: impl Fn(&ClusterFacts) -> Option<log::MetaEntry>,
    ) -> Result<bool, String> {
        let meta = &self.node.cluster.meta;
        for _ in 0..ATTEMPTS_MAX {
            let entry = {
                let state = meta.lock();
                plan(state.facts()).map(|entry| replacing(&state, entry))
            };
            // After the plan, which must not follow from the records of a later turn.
            if !self.is_current() {
                return Err("another leader has continued meanwhile".to_owned());
            }
            let Some(entry) = entry else {
                return Ok(false);
            };
            let reply = meta.change_here(entry).await;
            if reply.map_err(|error| error.to_string())? != MetaReply::Overtaken {
                return Ok(true);
            }
        }
        Err("other changes came first each time".to_owned())
    }

    /// Publishes the message of the record `key` in `shard`.
    pub(super) async fn publish(
        self,
        shard: &Shard,
        key: &str,
        message: &RoutedMessage,
    ) -> Result<(), String> {
        let publish = log::Publish {
            message: Some(message.to_logged()),
            once: Some(once(key)),
            lead: None,
        };
        self.propose(shard, publish).await
    }

    /// Makes `shard` reject the publications of earlier turns. Its answers to this node then
    /// have all those that it has accepted.
    async fn announce(self, shard: &Shard) -> Result<(), String> {
        self.propose(shard, log::Publish::default()).await
    }

    async fn propose(self, shard: &Shard, mut publish: log::Publish) -> Result<(), String> {
        publish.lead = Some(log::Lead {
            shard: META_GROUP.to_owned(),
            term: self.number,
        });
        let reason = match shard.propose(Body::Publish(publish)).await {
            Ok(Reply::Done | Reply::Duplicate) => return Ok(()),
            Ok(Reply::Moved(_)) => "the region is moving to another shard".to_owned(),
            Ok(_) => "another leader has continued meanwhile".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(format!("shard {}: {reason}", shard.name))
    }

    /// Records that the command `key` is published.
    pub(super) async fn confirm(self, key: &str) -> Result<(), String> {
        let plan = |known: &ClusterFacts| {
            let mut command = unconfirmed(known, key)?;
            command.sending = false;
            Some(facts::put_json(key, &command))
        };
        self.change(plan).await.map(drop)
    }

    /// Confirms a command of an earlier turn, or deletes its record if it was not published. Its
    /// device then waits again, so that the conditions of the job are checked anew.
    pub(super) async fn settle(self, key: &str, command: &CommandRecord) -> Result<(), String> {
        let (shards, id) = (&self.node.shards, once(key));
        // The id may be on its way to a shard that does not know the turn.
        if let Some(region) = moving_region(self.node) {
            return Err(format!("region {region} is moving to another shard"));
        }
        let topic = topic(&command.topic()).ok_or("the topic of a command is not valid")?;
        let shard = shards.get(shards.map().of_topic(&topic));
        self.announce(shard).await?;
        let query = v1::JobIdsQuery { id: Some(id) };
        let answers = ask_all(self.node, &query).await;
        let answers = answers.map_err(|failure| failure.to_string())?;
        let has_id = answers.iter().any(|(_, answer)| !answer.ids.is_empty());
        if has_id || command.delivered_ts.is_some() {
            return self.confirm(key).await;
        }
        let plan = |known: &ClusterFacts| unconfirmed(known, key).map(|_| facts::delete(key));
        self.change(plan).await.map(drop)
    }

    /// Deletes the ids in `shard` whose commands are confirmed or deleted.
    pub(super) async fn release_ids(self, shard: &Shard) -> Result<(), String> {
        let held = ask(self.node, shard, &v1::JobIdsQuery { id: None }).await;
        let held = held.map_err(|failure| format!("shard {}: {failure}", shard.name))?;
        let mut ids = held.ids;
        ids.retain(|id| {
            let key = id.client_id.trim_start_matches(JOB_ID_MARK);
            unconfirmed(self.node.cluster.meta.lock().facts(), key).is_none()
        });
        if ids.is_empty() {
            return Ok(());
        }
        // Also fails if one of the ids is of a later turn, whose record this node may lack.
        self.announce(shard).await?;
        let mut releases = Vec::new();
        for id in ids {
            releases.push(shard.propose(Body::Release(log::Release { once: Some(id) })));
        }
        let released = futures::future::try_join_all(releases).await;
        (released.map(drop)).map_err(|error| format!("shard {}: {error}", shard.name))
    }
}
