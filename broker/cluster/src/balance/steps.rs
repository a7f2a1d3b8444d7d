//! The task of each node that measures its load. On the leader of the meta group, it also takes one
//! step in each interval: it splits a shard, or moves a replica or a leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::NodeId;
use tokio::sync::watch;

use super::advice::SPLIT_DEVICES_MIN;
use super::layout::Layout;
use super::reading::read;
use crate::balanced::{deletions, is_balanced, place};
use crate::load::SAMPLES;
use crate::member::Member;

/// The longest period of a rate, and the interval of splits if `cluster.balance` is off.
const RATE_WINDOW: Duration = Duration::from_secs(60);
/// A shard that was moved stays for so many rounds, so that a changing load cannot keep it moving.
const RESTING_ROUNDS: u32 = 5;

/// Measures and balances until `stop` is set.
pub async fn run(node: Arc<Member>, mut stop: watch::Receiver<bool>) {
    let interval = node.balance.interval.unwrap_or(RATE_WINDOW);
    let measure = async {
        loop {
            node.load.sample(&node.groups.shards);
            runtime::sleep(interval.min(RATE_WINDOW) / SAMPLES).await;
        }
    };
    let balance = async {
        let mut balancer = Balancer::default();
        loop {
            runtime::sleep(interval).await;
            match node.meta.group().is_leader() {
                true => balancer.round(&node).await,
                false => balancer = Balancer::default(),
            }
        }
    };
    tokio::select! {
        biased;
        _ = stop.wait_for(|is_set| *is_set) => {}
        () = measure => {}
        () = balance => {}
    }
}

/// The memory of the leader of the meta group between two rounds.
#[derive(Default)]
struct Balancer {
    /// The shards that were above the rate for a split in the last round.
    busy: BTreeSet<String>,
    /// The rounds for which each shard still stays.
    resting: BTreeMap<String, u32>,
}

impl Balancer {
    async fn round(&mut self, node: &Member) {
        delete_ended_places(node).await;
        let were_busy = std::mem::take(&mut self.busy);
        self.resting.retain(|_, rounds| {
            *rounds -= 1;
            *rounds > 0
        });
        let moves = node.balance.interval.is_some() && is_balanced(&node.meta.lock());
        if !moves && node.balance.split_above.is_none() {
            return;
        }
        let reading = read(node).await;
        let is_settled = (node.meta.lock().regions()).all(|it| it.settled && !it.removing);
        if !reading.is_calm || !is_settled {
            return;
        }
        let busy = too_busy(node, &reading.layout);
        // A split cannot be undone, so one peak does not cause it.
        if let Some(shard) = busy.iter().find(|shard| were_busy.contains(*shard)) {
            return split(node, shard).await;
        }
        self.busy = busy.into_iter().collect();
        if moves {
            self.move_one(node, reading.layout).await;
        }
    }

    async fn move_one(&mut self, node: &Member, mut layout: Layout) {
        for shard in &mut layout.shards {
            shard.is_fixed |= self.resting.contains_key(&shard.load.shard);
        }
        let Some(next) = layout.next_move() else {
            return;
        };
        let is_replica = !layout.shards[next.shard].voters.contains(&next.to);
        layout.apply(next);
        let (moved, id) = (&layout.shards[next.shard], |at: usize| layout.nodes[at].id);
        let shard = moved.load.shard.as_str();
        let voters: Vec<NodeId> = moved.voters.iter().copied().map(id).collect();
        let rule = node.placer.voters_by_rule(&node.meta.lock(), shard);
        let entry = place(shard, &rule, &voters, id(moved.leader));
        if let Err(error) = node.meta.change_here(entry).await {
            tracing::debug!(shard, %error, "Could not move a shard to an idler node yet");
            return;
        }
        self.resting.insert(shard.to_owned(), RESTING_ROUNDS);
        let (from, to) = (id(next.from).0, id(next.to).0);
        match is_replica {
            true => tracing::info!(shard, from, to, "Moving a replica to an idler node"),
            false => tracing::info!(shard, from, to, "Moving a leadership to an idler node"),
        }
    }
}

/// The shards above `cluster.split_above` that can be split, the busiest one first.
fn too_busy(node: &Member, layout: &Layout) -> Vec<String> {
    let may_split = node.regions.has_room_for_shards()
        && (node.tracking.geo).devices_share_regions(&node.regions.sharding.roots);
    let Some(limit) = node.balance.split_above.filter(|_| may_split) else {
        return Vec::new();
    };
    let meta = node.meta.lock();
    let loads = layout.shards.iter().map(|shard| &shard.load);
    let mut busy = Vec::from_iter(loads.filter(|load| {
        let is_busy = load.fixes_per_s > limit as f64 && load.devices >= SPLIT_DEVICES_MIN;
        is_busy && meta.next_part(&load.shard).is_some()
    }));
    busy.sort_by(|one, other| other.fixes_per_s.total_cmp(&one.fixes_per_s));
    busy.into_iter().map(|load| load.shard.clone()).collect()
}

async fn split(node: &Member, shard: &str) {
    match node.regions.split_shard(shard).await {
        Ok(Some(part)) => tracing::info!(
            shard,
            part = part.name,
            "Splitting a shard with more positions than cluster.split_above"
        ),
        Ok(None) => {}
        Err(error) => tracing::warn!(shard, %error, "Could not split a busy shard yet"),
    }
}

/// Deletes the places that are no longer in force. They must not return with a former rule.
async fn delete_ended_places(node: &Member) {
    let entries = {
        let meta = node.meta.lock();
        deletions(&meta, |shard| {
            let exists = node.groups.shards.named(shard).is_some();
            exists && node.placer.balanced(&meta, shard).is_some()
        })
    };
    for entry in entries {
        if let Err(error) = node.meta.change_here(entry).await {
            tracing::debug!(%error, "Could not delete a former place of a shard yet");
            return;
        }
    }
}
