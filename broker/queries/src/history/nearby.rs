//! Finds the devices that may have been near a place, without reading their tracks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_core::history::read_stored;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::history::HistoryReader;

use super::HistoryQueryError;
use crate::history::stored;
use crate::questions::{AnswerError, LONG_TIMEOUT, ShardQuery, ask_all, caller_regions};
use crate::selected_keys::{keys_of_caller, keys_of_scope};

/// The keys of the devices that may have been in one of these boxes in a range of times, and in a
/// region of `scope`.
pub(crate) async fn devices_near(
    node: &Node,
    scope: &Scope,
    times: RangeInclusive<i64>,
    envelopes: Vec<[f64; 4]>,
) -> Result<BTreeSet<String>, HistoryQueryError> {
    stored::require_ready(node).await?;
    let query = v1::PastVisitorsQuery {
        since_ms: *times.start(),
        until_ms: *times.end(),
        sides: envelopes.into_flattened(),
        regions: caller_regions(scope.regions()),
    };
    let mut devices = BTreeSet::new();
    for (_, answer) in ask_all(node, &query).await? {
        devices.extend(answer.names);
    }
    // A node of release 0.3 answers with the devices of all tenants.
    let keys = keys_of_scope(node, scope);
    devices.retain(|key| keys.has(key));
    Ok(devices)
}

impl ShardQuery for v1::PastVisitorsQuery {
    const NAME: &'static str = "api_past_visitors";
    const TIMEOUT: Duration = LONG_TIMEOUT;
    type Answer = v1::NameList;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::NameList, AnswerError> {
        let envelopes: Vec<[f64; 4]> = self.sides.as_chunks().0.to_vec();
        // The open periods first: one that is closed meanwhile has its row by then.
        let mut open = (shard.replica().ok_or(AnswerError::NoReplica)?)
            .open_devices_near(self.until_ms, &envelopes);
        let keys = keys_of_caller(node, self.regions.as_ref());
        open.retain(|key| keys.has(key));
        let times = self.since_ms..=self.until_ms;
        let closed = read_stored(shard, move |own| {
            HistoryReader(vec![own]).closed_devices_near(&keys, times, &envelopes)
        });
        let mut devices = closed.await.ok_or(AnswerError::Replacing)?;
        devices.extend(open.iter().map(ToString::to_string));
        let names = devices.into_iter().collect();
        Ok(v1::NameList { names })
    }
}
