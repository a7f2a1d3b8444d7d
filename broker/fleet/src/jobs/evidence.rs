//! Asks the leaders of the shards for the newest positions of devices, and how they have arrived.
//!
//! `leader of a shard ─► **evidence** ─► conditions`. No other replica knows for certain the fixes
//! that the movement filter has held back, or those that were refused.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::delivery::Dispatch;
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_geo_engine::Fix;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_proto::cluster::v1::evidence_list::Entry;
use meridian_queries::device_states::DeviceStates;
use meridian_shard::fix_to_log;

/// The answer of a leader about one device.
pub(super) enum DeviceEvidence {
    /// The leader has not answered.
    Unanswered,
    Found {
        entry: Box<Entry>,
        /// The arrival of the newest fix, by this node's clock of messages.
        arrived_ms: i64,
    },
}

/// The evidence by key. A device is missing if its leader has got no position of it.
pub(super) async fn read(
    node: &Node,
    keys: &[String],
    states: &DeviceStates,
) -> BTreeMap<String, DeviceEvidence> {
    let mut reads = Vec::new();
    for shard in node.shards.iter() {
        let own = keys.iter().filter(|key| states.is_in(key, shard.index));
        let own = Vec::from_iter(own.cloned());
        if !own.is_empty() {
            reads.push(read_shard(node, shard, own));
        }
    }
    let found = join_all(reads).await;
    found.into_iter().flatten().collect()
}

async fn read_shard(
    node: &Node,
    shard: &Shard,
    keys: Vec<String>,
) -> Vec<(String, DeviceEvidence)> {
    let (question, names) = (EvidenceQuestion::new(node), keys.clone());
    let asked = (node.shards).ask(shard, &question, v1::NameList { names }, Respondent::Leader);
    let answer = match asked.await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::debug!(%error, "Could not check the conditions of a job yet");
            let unanswered = |key| (key, DeviceEvidence::Unanswered);
            return keys.into_iter().map(unanswered).collect();
        }
    };
    let now_ms = node.broker.dispatch.clocks.message_ms();
    let found = answer.devices.into_iter().map(Box::new).map(|entry| {
        let (key, arrived_ms) = (entry.key.clone(), now_ms - entry.arrived_ago_ms);
        (key, DeviceEvidence::Found { entry, arrived_ms })
    });
    found.collect()
}

pub(super) struct EvidenceQuestion(Weak<Dispatch>);

impl EvidenceQuestion {
    pub(super) fn new(node: &Node) -> Self {
        EvidenceQuestion(Arc::downgrade(&node.broker.dispatch))
    }
}

impl Question for EvidenceQuestion {
    const NAME: &'static str = "job_evidence";
    /// A shard without a leader must not hold up the devices of the others.
    const TIMEOUT: Duration = Duration::from_millis(50);
    type Query = v1::NameList;
    type Answer = v1::EvidenceList;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        keys: v1::NameList,
    ) -> Result<v1::EvidenceList, String> {
        let dispatch = self.0.upgrade().ok_or("it is stopping")?;
        let mut devices = Vec::new();
        for key in keys.names {
            devices.extend(entry_of(&dispatch, shard, key));
            tokio::task::coop::consume_budget().await;
        }
        Ok(v1::EvidenceList { devices })
    }
}

fn entry_of(dispatch: &Dispatch, shard: &Shard, key: String) -> Option<Entry> {
    let now_ms = dispatch.clocks.message_ms();
    // Read first, so that a fix that is applied meanwhile is not missed.
    let is_under_way = {
        let mut admission = shard.admission.lock();
        // A device that keeps its positions may have set off since the last one.
        if admission.watch(&*shard.replica()?, &key, now_ms) {
            return None;
        }
        admission.is_under_way(&key)
    };
    let arrivals = dispatch.fix_history.arrivals(&key, now_ms)?;
    let arrived_ago_ms = now_ms - arrivals.received_ms;
    // Another leader may have got newer fixes between two terms of this one.
    if arrived_ago_ms > shard.leading.led_for_ms()? {
        return None;
    }
    let (view, last) = {
        let state = shard.replica()?;
        (state.device(&key)?, state.positions().get(&key)?.fix)
    };
    let has_newer = is_under_way || last.ts_ms != arrivals.newest.ts_ms;
    let fix = Fix {
        // The state keeps the former place if the new one is within the error of the receiver.
        at: arrivals.newest.at,
        attrs: None,
        ..last
    };
    Some(Entry {
        key,
        region: view.region,
        fix: Some(fix_to_log(&fix)),
        stopped: view.stopped,
        arrived_ago_ms,
        delay_ms: arrivals.delay_ms,
        step_m: arrivals.step_m,
        spread_m: arrivals.spread_m,
        is_contested: arrivals.is_contested,
        may_continue: arrivals.may_continue || has_newer,
    })
}
