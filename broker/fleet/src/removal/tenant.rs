//! Erases the records of a removed tenant, and if asked its devices, messages and history.

use std::collections::HashSet;
use std::sync::Arc;

use meridian_auth::{Scope, Tenant, VisibleRegions};
use meridian_base::runtime::try_join_all;
use meridian_core::router::topic;
use meridian_core::tenants::has_topic;
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_queries::device_keys::has_device;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::forget_search::{Forgotten, RowSearches};
use meridian_queries::topics::retained_page;
use meridian_shard::log::{self, event::Body};
use meridian_shard::{facts, only_clears};

use super::devices;
use super::error::{RemovalError, propose};
use super::events::{self, ErasureSearch};
use super::records::{self, RemovedOwner};
use super::topics::device_patterns;

/// Retained messages that are cleared at a time.
const CLEARED_MAX: usize = 256;

pub(super) async fn erase(node: &Node, tenant: &Arc<Tenant>) -> Result<(), RemovalError> {
    let owner = RemovedOwner::tenant(tenant);
    records::remove(node, &owner).await?;
    records::erase_former_fences(node, &owner).await?;
    devices::catch_up(node).await?;
    let keys = device_keys(node, tenant).await?;
    let record = node
        .broker
        .auth
        .cluster()
        .tenant_records()
        .remove(&tenant.name);
    if record.is_some_and(|record| record.erases_devices) {
        return erase_with_shards(node, tenant, keys).await;
    }
    devices::erase_in_meta_group(node, &keys).await.map(drop)
}

async fn erase_with_shards(
    node: &Node,
    tenant: &Arc<Tenant>,
    keys: HashSet<String>,
) -> Result<(), RemovalError> {
    devices::require_settled_regions(node)?;
    let scope = Scope::of_owner(Some(Arc::clone(tenant)), &VisibleRegions::default());
    if !keys.is_empty() {
        // An attempt that ends early may have deleted the states, by which the next one would find
        // these data.
        let forgotten = Forgotten::new(node, keys, device_patterns(node));
        for shard in node.shards.iter() {
            devices::erase_queued(node, shard, &forgotten).await?;
            devices::erase_history(node, shard, forgotten.row_searches(shard)).await?;
        }
        Box::pin(devices::erase_devices(node, forgotten.keys)).await?;
    }
    clear_retained(node, &scope).await?;
    let pick = |body: &Body| is_of(node, tenant, body).then_some(());
    for shard in node.shards.iter() {
        let regions = Vec::from_iter(tenant.regions.iter().cloned());
        devices::erase_history(node, shard, RowSearches::of_fences_in(regions)).await?;
        let mut search = ErasureSearch::new(node, shard).await?;
        while !search.rest.is_empty() {
            let (found, ()): (Vec<_>, ()) = search.next(&pick).await?.into_iter().unzip();
            events::erase(shard, &found).await?;
        }
    }
    Ok(())
}

/// The keys of the tenant's devices that have a state, a vehicle or a place in a job.
async fn device_keys(node: &Node, tenant: &Tenant) -> Result<HashSet<String>, RemovalError> {
    // The provider may have published to a region `TENANT:…` that the tenant does not list.
    let all = DeviceSelection::all(Scope::cluster());
    let if_own = |key: String, _| has_device(tenant, &key).then_some(key);
    let mut keys = HashSet::from_iter(all.filter_map(node, if_own).await?);
    let mut add = |key: &str| keys.extend(has_device(tenant, key).then(|| key.to_owned()));
    let (vehicles, rosters) = {
        let meta = node.cluster.meta.lock();
        let rosters = meta.facts().below(facts::JOB_DEVICES).map(<[u8]>::to_vec);
        (meta.vehicles().clone(), Vec::from_iter(rosters))
    };
    vehicles.after("").for_each(|(key, _)| add(key));
    vehicles.all_earlier().for_each(|(key, _)| add(key));
    let rosters = rosters
        .iter()
        .flat_map(|json| serde_json::from_slice::<Vec<String>>(json));
    rosters.flatten().for_each(|key| add(&key));
    Ok(keys)
}

async fn clear_retained(node: &Node, scope: &Scope) -> Result<(), RemovalError> {
    let (all, mut after) = (TopicFilter::from_static("#"), None);
    loop {
        let (page, has_more) =
            retained_page(node, scope, &all, after.as_deref(), CLEARED_MAX).await?;
        after = page.last().map(|last| last.topic.clone());
        let mut proposals = Vec::new();
        for name in page.iter().filter_map(|listed| topic(&listed.topic)) {
            let nothing = log::Message {
                topic: name.as_str().to_owned(),
                qos: 1,
                retain: true,
                received_ms: node.broker.dispatch.clocks.message_ms(),
                ..Default::default()
            };
            let publish = log::Publish {
                message: Some(nothing),
                ..Default::default()
            };
            let shard = node.shards.get(node.shards.map().of_topic(&name));
            proposals.push(propose(shard, log::command::Body::Publish(publish)));
        }
        try_join_all(proposals).await?;
        if !has_more {
            return Ok(());
        }
    }
}

fn is_of(node: &Node, tenant: &Tenant, event: &Body) -> bool {
    let is_own = |message: &log::Message| {
        let name = topic(&message.topic).filter(|_| !only_clears(message));
        name.is_some_and(|name| has_topic(&node.broker.tracking, tenant, &name))
    };
    match event {
        Body::Position(position) => tenant.has_region(&position.region),
        Body::Alert(alert) => tenant.has_region(&alert.region),
        Body::Correction(correction) => tenant.has_region(&correction.region),
        Body::Figures(figures) => tenant.has_region(&figures.region),
        Body::Message(message) => is_own(message),
        Body::Returned(queued) => queued.message.as_ref().is_some_and(is_own),
    }
}
