//! Faults that wait for a step in the move of a replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_proto::NodeId;

use super::{crash, disturb, has_wrong_clocks, isolate};
use crate::cluster::{Cluster, Times};
use crate::defect::Defect;
use crate::history::Shared;
use crate::sim::{MS, SECOND};

/// The voters and the learners of a group, and whether its voters are changing.
type Members = (Vec<NodeId>, Vec<NodeId>, bool);

/// Crashes a member of a region's group when the members have just changed, in half of the light
/// runs. A step of a move takes milliseconds, so a crash at a random time seldom meets it.
pub async fn interrupt_moves(cluster: Arc<Cluster>, history: Shared, times: Times) {
    let (sim, mut rng) = (&cluster.sim, cluster.sim.rng("interrupted moves"));
    let interrupts = match cluster.plan.provoked() {
        Some(defect) => defect == Defect::DropsTooEarly,
        None => !has_wrong_clocks(&cluster) && rng.bool(),
    };
    let regions = cluster.groups().keys();
    let regions: Vec<&String> = regions.filter(|it| cluster.layout.is_region(it)).collect();
    let mut known: BTreeMap<&str, Members> = BTreeMap::new();
    sim.sleep_until(times.faults_from).await;
    while interrupts && sim.now() < times.heal_from {
        for name in &regions {
            let Some((leader, status)) = cluster.leader_of(name) else {
                continue;
            };
            let voters: Vec<NodeId> = status.voters.into_keys().collect();
            let members = (voters, status.learners.into_keys().collect(), status.joint);
            let before = known.insert(name.as_str(), members.clone());
            if before.is_none_or(|before| before == members) || rng.u8(..3) > 0 {
                continue;
            }
            let any = [members.0, members.1].concat();
            let node = match rng.bool() {
                true => leader.id.0,
                false => any[rng.usize(..any.len())].0,
            };
            drop(leader);
            let until = (sim.now() + rng.u64(50 * MS..2 * SECOND)).min(times.heal_from);
            sim.record(|| format!("the members of {name} have changed"));
            disturb(&cluster, &history, until);
            crash(&cluster, node, until);
        }
        sim.sleep(rng.u64(MS..30 * MS)).await;
    }
}

/// Restarts and isolates the founder of a group, when it gets a replica again and has flushed only
/// the first entry. That entry makes it the only voter.
pub(super) async fn isolate_returning(cluster: &Arc<Cluster>, history: &Shared, times: Times) {
    let sim = &cluster.sim;
    // The disk hangs until the restart, so this goes on when the other faults have ended.
    loop {
        let is_exposed = |id: &u64| (cluster.groups().values()).any(|it| it.is_exposed(*id));
        if let Some(node) = cluster.ids.iter().copied().find(is_exposed) {
            let restart_at = sim.now() + 50 * MS;
            let until = times.heal_from.max(restart_at);
            disturb(cluster, history, until);
            crash(cluster, node, restart_at);
            isolate(cluster, node, until);
            return;
        }
        sim.sleep(20 * MS).await;
    }
}
