//! Finds out for what the devices of a job wait, when a user asks.
//!
//! The reasons change with each position, so no record has them.

use std::collections::BTreeMap;
use std::sync::Weak;

use meridian_auth::Scope;
use meridian_base::runtime::join_all;
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_proto::cluster::v1::job_listeners_answer::Listener;
use meridian_proto::cluster::v1::job_listeners_query::Device;
use meridian_queries::device_states::DeviceStates;

use super::conditions::{JobConditions, JobWait};
use super::due;
use super::listeners::own_listener;
use crate::job_record::JobRecord;

/// The reason of each device with one of these keys, in their order.
pub(super) async fn reasons(
    node: &Node,
    job: &JobRecord,
    keys: &[String],
    states: &DeviceStates,
) -> Vec<JobWait> {
    let region = |key: &str| due::region(node, job, key, states);
    let mut connected = BTreeMap::new();
    if job.wait_for_connection {
        let device = |key: &String| {
            Some(Device {
                key: key.clone(),
                region: region(key)?,
            })
        };
        let query = v1::JobListenersQuery {
            job: job.id.clone(),
            devices: keys.iter().filter_map(device).collect(),
        };
        connected.extend(connection_times(node, own_listeners(node, &query)));
        let others = node.broker.dispatch.peers.others();
        let asked = Vec::from_iter(others.iter().map(|other| ask(node, *other, &query)));
        connected.extend(join_all(asked).await.into_iter().flatten());
    }
    let conditions = JobConditions::read(node, job, keys, states).await;
    let reason = |key: &String| match connected.get(key).copied() {
        _ if due::is_cut_off(node, key, states) => JobWait::Cluster,
        _ if region(key).is_none() => JobWait::Region,
        None if job.wait_for_connection => JobWait::Connection,
        since_ms => (conditions.check(key, since_ms).err()).unwrap_or(JobWait::Turn),
    };
    keys.iter().map(reason).collect()
}

/// The clients of a node that does not answer count as not connected, as they do for the runner.
async fn ask(node: &Node, other: NodeId, query: &v1::JobListenersQuery) -> Vec<(String, i64)> {
    // A question needs a shard, and each node has the default shards.
    let shard = node.shards.get(node.shards.home_of(""));
    let answer = shard.ask_node::<ListenersQuestion>(other, query, Respondent::Replica);
    connection_times(node, answer.await.unwrap_or_default())
}

/// The key of each listener, and the beginning of its connection by this node's clock of messages.
fn connection_times(node: &Node, answer: v1::JobListenersAnswer) -> Vec<(String, i64)> {
    let now_ms = node.broker.dispatch.clocks.message_ms();
    let time = |one: Listener| (one.key, now_ms - one.connected_ago_ms);
    answer.listeners.into_iter().map(time).collect()
}

fn own_listeners(node: &Node, query: &v1::JobListenersQuery) -> v1::JobListenersAnswer {
    let job = node.table::<JobRecord>(Scope::cluster()).get(&query.job);
    let (clocks, mut found) = (&node.broker.dispatch.clocks, Vec::new());
    for Device { key, region } in &query.devices {
        let listener = job
            .as_ref()
            .and_then(|job| own_listener(node, job, key, region));
        found.extend(listener.map(|listener| (key.clone(), listener.connected_ms)));
    }
    let now_ms = clocks.message_ms();
    let listeners = found.into_iter().map(|(key, connected_ms)| Listener {
        key,
        connected_ago_ms: now_ms - connected_ms,
    });
    v1::JobListenersAnswer {
        listeners: listeners.collect(),
    }
}

pub(super) struct ListenersQuestion(pub(super) Weak<Node>);

impl Question for ListenersQuestion {
    const NAME: &'static str = "job_listeners";
    type Query = v1::JobListenersQuery;
    type Answer = v1::JobListenersAnswer;

    async fn answer(
        &self,
        _: &Shards,
        _: &Shard,
        query: v1::JobListenersQuery,
    ) -> Result<v1::JobListenersAnswer, String> {
        let node = self.0.upgrade().ok_or("it is stopping")?;
        Ok(own_listeners(&node, &query))
    }
}
