//! Erases the empty messages that have told subscribers of deleted retained messages.
//!
//! Their topics name the device or the tenant. The removal itself must leave them to the
//! subscribers, so they go before the scrub.

use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_core::router::topic;
use meridian_core::tenants::has_topic;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_shard::{DeviceTopics, log, only_clears};

use super::error::RemovalError;
use super::events::{self, ErasureSearch};
use super::topics::device_patterns;

/// Time for the newest notices to reach the subscribers, their queues and the sinks.
const DELIVERY_DELAY: Duration = Duration::from_secs(2);

/// Erases the notices about devices and tenants that no longer exist.
pub(super) async fn erase(node: &Node) -> Result<(), RemovalError> {
    let mut searches = Vec::new();
    for shard in node.shards.iter() {
        searches.push(ErasureSearch::new(node, shard).await?);
    }
    runtime::sleep(DELIVERY_DELAY).await;
    for mut search in searches {
        // Without its notices, a client would keep its copies of the deleted messages.
        if let Some(awaited) = node.shards.oldest_awaited(search.shard).await? {
            search.rest.end = search.rest.end.min(awaited);
        }
        erase_found(node, search).await?;
    }
    Ok(())
}

async fn erase_found(node: &Node, mut search: ErasureSearch<'_>) -> Result<(), RemovalError> {
    let topics = DeviceTopics::new(&device_patterns(node), node.cluster.agreed.device_keys());
    let tenants = node.broker.auth.cluster().removed_tenants();
    // The inner value is the key of the device, if the notice is about one.
    let pick = |body: &log::event::Body| match body {
        log::event::Body::Message(message) if only_clears(message) => {
            if let Some(key) = topics.device_of_topic(&message.topic) {
                return Some(Some(key.into_owned()));
            }
            let (tracking, topic) = (&node.broker.tracking, topic(&message.topic)?);
            tenants
                .iter()
                .any(|tenant| has_topic(tracking, tenant, &topic))
                .then_some(None)
        }
        _ => None,
    };
    while !search.rest.is_empty() {
        let mut found = search.next(&pick).await?;
        let keys = Vec::from_iter(found.iter().filter_map(|(_, key)| key.clone()));
        // A device that changes its region causes a notice, too.
        let states = DeviceStates::read(node, Scope::cluster(), &keys).await?;
        found.retain(|(_, key)| key.as_ref().is_none_or(|key| states.view(key).is_none()));
        let found = Vec::from_iter(found.into_iter().map(|(event, _)| event));
        events::erase(search.shard, &found).await?;
    }
    Ok(())
}
