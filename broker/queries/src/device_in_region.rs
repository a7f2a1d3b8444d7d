//! Looks for any device in a region, before a change that gives the devices there other keys.

use meridian_auth::Scope;
use meridian_core::shards::Shard;
use meridian_geo_engine::tenant_in_region;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;

use crate::gaps;
use crate::questions::{AnswerError, QueryFailure, ShardQuery, ask_all};

/// Whether the name of a region has the form of a tenant's.
pub fn shows_tenant(region: &str) -> bool {
    tenant_in_region(region).is_some()
}

/// The key and the region of a device in `region`, or else in a region with the name of a tenant's.
pub async fn device_in(
    node: &Node,
    scope: &Scope,
    region: Option<&str>,
) -> Result<Option<[String; 2]>, QueryFailure> {
    let query = v1::DeviceInRegionQuery {
        region: region.map(str::to_owned),
    };
    let answers = gaps::within(scope.regions(), region, ask_all(node, &query))
        .await?
        .into_iter();
    let mut found = answers.filter_map(|(_, answer)| <[String; 2]>::try_from(answer.names).ok());
    Ok(found.find(|[_, region]| scope.has_region(region)))
}

impl ShardQuery for v1::DeviceInRegionQuery {
    const NAME: &'static str = "api_device_in_region";
    type Answer = v1::NameList;

    async fn answer(&self, _: &Node, shard: &Shard) -> Result<v1::NameList, AnswerError> {
        let is_meant = |region: &str| match &self.region {
            Some(wanted) => wanted == region,
            None => shows_tenant(region),
        };
        let state = shard.replica().ok_or(AnswerError::NoReplica)?;
        let found = state.device_in(is_meant).into_iter();
        let names = found.flat_map(|(key, region)| [key, region].map(str::to_owned));
        Ok(v1::NameList {
            names: names.collect(),
        })
    }
}
