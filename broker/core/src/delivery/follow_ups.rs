//! Follow-ups: work that follows from an applied entry but needs another log. The leader publishes
//! wills in the shards of their topics, and deletes the exactly-once ids of ended sessions from all
//! shards.
//!
//! `apply ─► **follow_ups** ─► other shards' logs`.
//!
//! A follow-up is only a hint. The shard states say whether there is still work to do, and are
//! checked right before it is done. A follow-up may therefore arrive twice, late, or not at all if
//! the queue is full. A periodic scan of the states finds the work that is left.
//!
//! In a cluster with light nodes, the leader of a session's home may lack the other shard. The scan
//! of that shard's leader then finds the ids of the ended session. The id of a will needs the
//! leader of its home, which asks for such ids now and then.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use meridian_access::Access;
use meridian_auth::Authenticator;
use meridian_base::clock::Clocks;
use meridian_base::runtime::{self, join_all};
use meridian_proto::cluster::v1;
use meridian_shard::{MetaState, SessionEpoch, ShardState, log};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::client_cursor::ClientCursor;
use super::lanes::Lanes;
use super::wills::{is_confirmed, publish_will, release};
use crate::command_receipts::JOB_ID_MARK;
use crate::router::ShardIndex;
use crate::shards::{Respondent, RetainedQuota, Shard, Shards, WillIds};

/// Maximum number of waiting follow-ups. The next scan finds any further work.
const FOLLOW_UPS_MAX: usize = 4096;
/// Interval between two scans for unfinished work.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The same while more work waits than the queue of a shard holds.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of follow-ups for one shard that run together, and so can share log entries. The
/// next batch for that shard begins when all of them are done.
const BATCH_MAX: usize = 64;
/// Records of connections that a scan reads in a shard, while it finds few of ended sessions. Each
/// device has one, and the shard waits meanwhile.
const VISITED_MIN: usize = 500;
/// Wills that a scan reads in a shard, and exactly-once ids. A lane takes about a second for them.
const VISITED_IDS_MAX: usize = 2048;
/// Number of scans after which the shards that other nodes lead are asked for the ids of wills.
const SCANS_PER_QUESTION: u64 = 12;
/// Interval between two searches for pointers whose sessions have ended.
const POINTERS_INTERVAL: Duration = Duration::from_secs(30);

/// Work to do in a shard.
#[derive(Debug, PartialEq, Eq)]
pub enum FollowUp {
    /// Publish a will in its topic's shard, then confirm it in its home.
    PublishWill {
        /// The home shard of the will's session.
        home: ShardIndex,
        /// The exactly-once id of the will.
        once: log::Once,
    },
    /// Delete the exactly-once id of a will that is published and confirmed.
    Release {
        /// The shard of the will's topic.
        shard: ShardIndex,
        /// The exactly-once id.
        once: log::Once,
    },
    /// Delete those ids of wills in a shard whose wills were confirmed in a home that this node
    /// leads.
    ReleaseAll {
        /// A shard that another node leads.
        shard: ShardIndex,
    },
    /// Delete the exactly-once ids of an ended session in all shards with a replica here.
    Forget {
        /// The client id of the session.
        client_id: String,
        /// The epoch of the latest ended session.
        epoch: SessionEpoch,
    },
}

/// Sender of the queue of follow-ups.
#[derive(Debug, Clone)]
pub struct FollowUps(mpsc::Sender<FollowUp>);

impl FollowUps {
    /// Creates the queue; `run` takes the receiver.
    #[must_use]
    pub fn channel() -> (FollowUps, mpsc::Receiver<FollowUp>) {
        let (sender, receiver) = mpsc::channel(FOLLOW_UPS_MAX);
        (FollowUps(sender), receiver)
    }

    /// Queues a follow-up. Does not wait, because it is called while entries are applied.
    pub fn submit(&self, follow_up: FollowUp) {
        // If the queue is full, the next scan finds the work. If it is closed, the node is
        // stopping, and the first scan after the restart finds it.
        let _left_to_a_look = self.0.try_send(follow_up);
    }
}

/// Runs the follow-ups of the shards that this node leads, until `stop` is set. Follow-ups that
/// write to the same shard run in batches, one batch after the other.
pub async fn run(
    shards: Arc<Shards>,
    meta: Arc<Mutex<MetaState>>,
    checks: (&Authenticator, &Access),
    quota: Arc<RetainedQuota>,
    clocks: Arc<Clocks>,
    mut queue: mpsc::Receiver<FollowUp>,
    mut stop: watch::Receiver<bool>,
) {
    let (shards, quota, clocks) = (&*shards, &*quota, &*clocks);
    let mut lanes = Lanes::new(BATCH_MAX, |_, batch| {
        let perform = move |follow_up| perform(shards, checks, (quota, clocks), follow_up);
        perform_batch(batch, perform).boxed()
    });
    let mut pointers = delete_pointers(shards).boxed();
    let mut cursor = ScanCursors::default();
    // The first scan is due at once.
    let (mut poll_at, mut scans) = (runtime::now(), 0_u64);
    loop {
        tokio::select! {
            biased;
            () = runtime::sleep_until(poll_at) => {
                let busy = lanes.busy();
                let has_light_nodes = has_light_nodes(&meta.lock());
                let mut follow_ups = left_over(shards, has_light_nodes, &mut cursor);
                scans += 1;
                if has_light_nodes && scans.is_multiple_of(SCANS_PER_QUESTION) {
                    follow_ups.extend(left_elsewhere(shards));
                }
                let mut left = 0;
                for follow_up in follow_ups {
                    let to = follow_up.leads_to(shards);
                    // The next scan finds this work again.
                    let is_left = busy.contains(&to) || lanes.add(to, follow_up).is_err();
                    let is_left = is_left || cursor.has_more_wills;
                    left += usize::from(is_left && shards.find(to).is_some_and(|it| !it.is_down()));
                }
                let interval = if left > BATCH_MAX { BACKLOG_POLL_INTERVAL } else { POLL_INTERVAL };
                poll_at = runtime::now() + interval;
            }
            follow_up = queue.recv() => match follow_up {
                Some(follow_up) => {
                    if lanes.add(follow_up.leads_to(shards), follow_up).is_err() {
                        poll_at = poll_at.min(runtime::now() + BACKLOG_POLL_INTERVAL);
                    }
                }
                None => return,
            },
            () = lanes.work() => {}
            () = &mut pointers => {}
            _ = stop.changed() => return,
        }
    }
}

/// Performs the follow-ups of different clients together, and those of one client in their order.
///
/// Nothing may delete the id of a will between the moment at which a follow-up reads that will and
/// its publication. So the follow-ups that concern all clients come afterwards.
async fn perform_batch<F: Future<Output = ()> + Send>(
    batch: Vec<FollowUp>,
    perform: impl Fn(FollowUp) -> F + Sync,
) {
    let mut of_clients: Vec<Vec<FollowUp>> = Vec::new();
    let mut of_all = Vec::new();
    for follow_up in batch {
        let client_id = follow_up.client_id();
        let mut known = of_clients.iter_mut();
        match known.find(|earlier| earlier[0].client_id() == client_id) {
            Some(earlier) => earlier.push(follow_up),
            None if client_id.is_some() => of_clients.push(vec![follow_up]),
            None => of_all.push(follow_up),
        }
    }
    let perform = &perform;
    let in_order = |follow_ups: Vec<FollowUp>| async move {
        for follow_up in follow_ups {
            perform(follow_up).await;
        }
    };
    join_all(of_clients.into_iter().map(in_order)).await;
    in_order(of_all).await;
}

/// Deletes the unused pointers of the default shards that this node leads, for ever.
async fn delete_pointers(shards: &Shards) {
    loop {
        runtime::sleep(POINTERS_INTERVAL).await;
        let defaults = shards.map().defaults();
        for index in defaults {
            if let Some(default) = shards.find(index).filter(|shard| shard.leading.leads()) {
                shards.delete_unused_pointers(default).await;
            }
        }
    }
}

impl FollowUp {
    /// The client that the follow-up concerns; `None` for all clients.
    fn client_id(&self) -> Option<&str> {
        match self {
            FollowUp::PublishWill { once, .. } | FollowUp::Release { once, .. } => {
                Some(&once.client_id)
            }
            FollowUp::Forget { client_id, .. } => Some(client_id),
            FollowUp::ReleaseAll { .. } => None,
        }
    }

    /// The shard that the follow-up writes to.
    fn leads_to(&self, shards: &Shards) -> ShardIndex {
        match self {
            FollowUp::PublishWill { home, once } => {
                let topic = {
                    let state = shards.get(*home).state.lock();
                    let will = state.leaving_will(once);
                    will.and_then(|message| crate::router::topic(&message.topic))
                };
                topic.map_or(*home, |topic| shards.map().of_topic(&topic))
            }
            FollowUp::Release { shard, .. } | FollowUp::ReleaseAll { shard } => *shard,
            FollowUp::Forget { client_id, .. } => shards.home_of(client_id),
        }
    }
}

pub(crate) fn has_light_nodes(meta: &MetaState) -> bool {
    let mut nodes = meta.nodes().values();
    nodes.any(|node| node.copies() != log::Copies::All)
}

/// The searches for ids of wills in the shards of other leaders, if this node leads a home.
fn left_elsewhere(shards: &Shards) -> Vec<FollowUp> {
    if !shards
        .iter()
        .any(|home| home.leading.leads() && shards.may_have_sessions(home))
    {
        return Vec::new();
    }
    let others = shards.iter().filter(|shard| !shard.leading.leads());
    let search = |shard: &Shard| FollowUp::ReleaseAll { shard: shard.index };
    others.map(search).collect()
}

/// How far the scans have come. After a lost network, a whole fleet has wills and their ids.
#[derive(Default)]
struct ScanCursors {
    wills: ClientCursor,
    ids: ClientCursor,
    connections: ClientCursor,
    /// The ended sessions that the last scan has found.
    ended: usize,
    /// Whether the last scan has left wills out.
    has_more_wills: bool,
}

impl ScanCursors {
    /// The next pages of a shard: its wills, its exactly-once ids, and its connections.
    fn next_pages(
        &mut self,
        shard: ShardIndex,
        state: &ShardState,
    ) -> (Vec<log::Once>, Vec<log::Once>, Vec<log::Connection>) {
        let page = (shard, VISITED_IDS_MAX);
        let wills = |after: &str| state.leaving_wills_after(after);
        let wills = self.wills.next_page(page, wills, |it| &it.client_id);
        self.has_more_wills |= self.wills.has_more(shard);
        let ids = (self.ids).next_page(page, |after| state.names_after(after), |it| &it.client_id);
        let page = (shard, (4 * self.ended).clamp(VISITED_MIN, FOLLOW_UPS_MAX));
        let connections = |after: &str| state.connections_after(after).cloned();
        let connections = (self.connections).next_page(page, connections, |it| &it.client_id);
        (wills, ids, connections)
    }
}

/// Scans the shard states for unfinished work.
fn left_over(shards: &Shards, has_light_nodes: bool, cursor: &mut ScanCursors) -> Vec<FollowUp> {
    // A replica that lags may not have the session yet. Epochs only rise, so it shows that.
    let knows = |home: &Shard, epoch: u64| {
        home.leading.leads() || has_light_nodes && home.state.lock().latest_epoch().0 >= epoch
    };
    let mut follow_ups = Vec::new();
    let mut ended: BTreeMap<String, u64> = BTreeMap::new();
    cursor.has_more_wills = false;
    for shard in shards.iter().filter(|shard| shard.leading.leads()) {
        let Some(pages) = (shard.replica()).map(|it| cursor.next_pages(shard.index, &it)) else {
            continue;
        };
        let (home, (wills, names, connections)) = (shard.index, pages);
        follow_ups.extend((wills.into_iter()).map(|once| FollowUp::PublishWill { home, once }));
        for of in connections {
            let Some(home) = shards.certain_home_of(&of.client_id) else {
                continue;
            };
            let lives = |state: &ShardState| {
                let session = state.session_heading(&of.client_id);
                session.is_some_and(|session| session.epoch <= of.session_epoch)
            };
            if knows(home, of.session_epoch) && !lives(&home.state.lock()) {
                let epoch = ended.entry(of.client_id).or_default();
                *epoch = of.session_epoch.max(*epoch);
            }
        }
        // An exactly-once id is in use while its will is being published, or while its session
        // exists. All others can be deleted.
        for once in names {
            if once.client_id.starts_with(JOB_ID_MARK) {
                continue;
            }
            let Some(home) = shards.certain_home_of(&once.client_id) else {
                continue;
            };
            if once.packet_id == 0 {
                if is_confirmed(shards, &once) {
                    let shard = shard.index;
                    follow_ups.push(FollowUp::Release { shard, once });
                }
            } else if knows(home, once.epoch)
                && (home.session_heading(&once.client_id))
                    .is_none_or(|session| session.epoch > once.epoch)
            {
                let epoch = ended.entry(once.client_id).or_default();
                *epoch = once.epoch.max(*epoch);
            }
        }
    }
    cursor.ended = ended.len();
    let forget = |(client_id, epoch)| FollowUp::Forget {
        client_id,
        epoch: SessionEpoch(epoch),
    };
    follow_ups.extend(ended.into_iter().map(forget));
    follow_ups
}

async fn perform(
    shards: &Shards,
    checks: (&Authenticator, &Access),
    retention: (&RetainedQuota, &Clocks),
    follow_up: FollowUp,
) {
    match follow_up {
        FollowUp::PublishWill { home, once } => {
            publish_will(shards, checks, retention, home, once).await
        }
        FollowUp::Release { shard, once } => {
            let home = shards.home_of(&once.client_id);
            release(shards, shard, (home, None), once).await;
        }
        FollowUp::ReleaseAll { shard } => {
            let (of, query) = (shards.get(shard), v1::WillIdsQuery {});
            // Without an answer, the next question finds the ids.
            let held = shards.ask(of, &WillIds, query, Respondent::Replica).await;
            for once in held.unwrap_or_default().ids {
                if is_confirmed(shards, &once) {
                    let home = shards.home_of(&once.client_id);
                    release(shards, shard, (home, None), once).await;
                }
            }
        }
        FollowUp::Forget { client_id, epoch } => {
            for shard in shards.iter() {
                if (shard.replica()).is_some_and(|state| state.knows_client(&client_id)) {
                    let forget = log::Forget {
                        client_id: client_id.clone(),
                        epoch: epoch.0,
                    };
                    shard.submit(log::command::Body::Forget(forget)).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn clients_overlap_but_no_follow_up_overlaps_another_one_of_its_client() {
        let (home, steps) = (ShardIndex(0), Mutex::new(Vec::new()));
        let will = |client_id: &str| FollowUp::PublishWill {
            home,
            once: log::Once {
                client_id: client_id.to_owned(),
                ..Default::default()
            },
        };
        let all = FollowUp::ReleaseAll { shard: home };
        let steps = &steps;
        let perform = |follow_up: FollowUp| async move {
            let name = follow_up.client_id().unwrap_or("*");
            steps.lock().push(format!("<{name}"));
            tokio::task::yield_now().await;
            steps.lock().push(format!("{name}>"));
        };
        perform_batch(vec![will("a"), all, will("b"), will("a")], perform).await;
        assert_eq!(steps.lock().join(" "), "<a <b a> <a b> a> <* *>");
    }
}
