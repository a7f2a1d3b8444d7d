//! Reads the exactly-once ids that the commands of jobs have left in a shard.
//!
//! They are the cluster's own bookkeeping, so these reads take no scope.

use meridian_core::command_receipts::JOB_ID_MARK;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::log;

use crate::questions::{AnswerError, QueryFailure, ShardQuery, ask, ask_all};

/// Ids that are released at once in one shard.
const RELEASES_MAX: usize = 500;

/// Whether any shard has this id.
pub async fn is_held(node: &Node, id: log::Once) -> Result<bool, QueryFailure> {
    let query = v1::JobIdsQuery { id: Some(id) };
    let answers = ask_all(node, &query).await?;
    Ok(answers.iter().any(|(_, answer)| !answer.ids.is_empty()))
}

/// The first ids that a shard has.
pub async fn held_in(node: &Node, shard: &Shard) -> Result<Vec<log::Once>, QueryFailure> {
    Ok(ask(node, shard, &v1::JobIdsQuery { id: None }).await?.ids)
}

impl ShardQuery for v1::JobIdsQuery {
    const NAME: &'static str = "api_job_ids";
    type Answer = v1::JobIds;

    async fn answer(&self, _: &Node, shard: &Shard) -> Result<v1::JobIds, AnswerError> {
        let state = shard.replica().ok_or(AnswerError::NoReplica)?;
        let ids = match &self.id {
            Some(id) => Vec::from_iter(state.holds(id).then(|| id.clone())),
            None => {
                // The mark sorts before all other characters.
                let ids = (state.names()).take_while(|id| id.client_id.starts_with(JOB_ID_MARK));
                ids.take(RELEASES_MAX).collect()
            }
        };
        Ok(v1::JobIds { ids })
    }
}
