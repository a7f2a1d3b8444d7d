//! Reads the exactly-once ids that the commands of jobs have left in a shard.
//!
//! The jobs register and ask this query. Only the crate of [`ShardQuery`] can implement it.

use meridian_core::command_receipts::JOB_ID_MARK;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;

use crate::questions::ShardQuery;

/// Ids that are released at once in one shard.
const RELEASES_MAX: usize = 500;

impl ShardQuery for v1::JobIdsQuery {
    const NAME: &'static str = "api_job_ids";
    type Answer = v1::JobIds;

    async fn answer(&self, _: &Node, shard: &Shard) -> Result<v1::JobIds, String> {
        let state = shard.answering_replica()?;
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
