//! Serves the live subscribers of this node from shards of which it has no replica.
//!
//! `source ─► **following** ─► feed ─► effects`. Nothing here runs on a node that has always had
//! all replicas, except the answers to other nodes.
//!
//! - `survey` finds the events that the subscriptions of this node need from each shard.
//! - `reader` asks the sources for them, one task for each shard. `source` answers.
//! - `retained` answers the search for the retained messages of a new subscription.

mod reader;
mod retained;
mod source;
mod survey;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_base::runtime::{self, Tasks, join_all};
use meridian_proto::NodeId;
use meridian_shard::{Offset, log};
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
pub use retained::RetainedScanQuestion;
use source::FollowQuestion;
use survey::SubscriptionSurvey;

use super::dispatch::Dispatch;
use super::queued_subscribers::SubscribersQuestion;
use crate::router::ShardIndex;
use crate::session::{Registry, Route, SessionHandle};
use crate::shards::{EventSelection, Shard, Shards, run_excerpt_reader};

/// Maximum time for the change between a source and the replica. Subscribers may wait that long.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two attempts of that change.
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// If no source has sent the events before those of a new replica by then, they are read from that
/// replica: it may be the only one.
const SOURCE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a resumed session waits for a shard whose leader was lost.
const RESUME_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module.
#[derive(ThreadSafe)]
pub struct Following {
    node: NodeId,
    shards: Arc<Shards>,
    dispatch: Arc<Dispatch>,
    survey: Arc<SubscriptionSurvey>,
    /// The shards that have a reader.
    begun: Mutex<BTreeSet<ShardIndex>>,
    /// Whether there is any.
    has_begun: AtomicBool,
    tasks: Tasks,
}

impl Following {
    /// Also lets this node answer those that follow its replicas.
    #[must_use]
    pub fn new(
        node: NodeId,
        shards: Arc<Shards>,
        registry: Arc<Registry>,
        dispatch: Arc<Dispatch>,
    ) -> Self {
        let peers = dispatch.peers.clone();
        shards.questions.register(FollowQuestion { peers });
        shards.questions.register(RetainedScanQuestion);
        shards
            .questions
            .register(SubscribersQuestion(Arc::clone(&dispatch)));
        shards.serve_event_reads();
        let survey = SubscriptionSurvey::new(Arc::clone(&shards), registry, Arc::clone(&dispatch));
        Following {
            node,
            shards,
            dispatch,
            survey: Arc::new(survey),
            begun: Mutex::default(),
            has_begun: AtomicBool::new(false),
            tasks: Tasks::default(),
        }
    }

    /// Begins to follow a shard that was opened, unless this node uses a replica of it.
    pub fn begin(&self, shard: &Shard) {
        if !shard.has_replica() {
            self.start_tasks(shard);
            self.survey.request();
        }
    }

    fn start_tasks(&self, shard: &Shard) {
        if !self.has_begun.swap(true, Ordering::SeqCst) {
            self.tasks.spawn(Arc::clone(&self.survey).run());
        }
        if self.begun.lock().insert(shard.index) {
            let (shards, peers) = (Arc::clone(&self.shards), self.dispatch.peers.clone());
            (self.tasks).spawn(run_excerpt_reader(
                self.node,
                Arc::clone(&shards),
                shard.index,
            ));
            (self.tasks).spawn(reader::run(self.node, shards, shard.index, peers));
        }
    }

    /// Ends all tasks.
    pub fn abort(&self) {
        self.tasks.abort();
    }

    /// Lets a subscription, which is among the filters of its session, get the events of `shard`
    /// from the next one on. Returns the offset of that event. `is_continued`: the subscription
    /// keeps the offsets of the one that it replaces.
    pub fn place(&self, route: &Route, shard: ShardIndex, is_continued: bool) -> Offset {
        let place = |next| {
            if !is_continued {
                route.place(shard, next);
            }
        };
        let selection = || EventSelection::of_route(route);
        self.shards.get(shard).at_next_event(selection, place)
    }

    /// The same for a subscription that has got the events before the place of `replay`. Another
    /// node may have answered the replay with events that have not come to this one yet.
    pub fn place_from(&self, route: &Route, shard: ShardIndex, replay: &log::Replay) {
        let shard = self.shards.get(shard);
        let replayed = Offset(replay.next.get(&shard.name).copied().unwrap_or(0));
        let place = |next: Offset| route.place(shard.index, next.max(replayed));
        shard.at_next_event(|| EventSelection::of_route(route), place);
    }

    /// Follows the shards to which the topics of a new subscription are moving, too.
    pub fn follow_moves(&self, route: &Route) {
        if self.has_begun.load(Ordering::SeqCst) {
            for (shard, selection) in self.survey.needs_of(route) {
                self.shards.get(shard).feed.want(selection);
            }
        }
    }

    /// Returns when this node gets the events for the subscriptions of a session that a client has
    /// resumed here.
    pub async fn resume(&self, session: &Arc<SessionHandle>) {
        if !self.has_begun.load(Ordering::SeqCst) {
            return;
        }
        let needs = self.survey.needs_of_session(session);
        let followed = needs.into_iter().map(|(shard, selection)| async move {
            let shard = self.shards.get(shard);
            // The cursor may rest before events that the client has got from another node.
            if !shard.feed.wants(selection) {
                self.shards.catch_up_events(shard, RESUME_TIMEOUT).await;
            }
            shard.feed.want(selection);
        });
        join_all(followed).await;
    }

    /// Stops using the replica of `shard`. Subscribers go on from the end of its events. Returns
    /// false, and changes nothing, if the replica leads or stays busy.
    pub async fn set_aside(&self, shard: &Shard) -> bool {
        self.start_tasks(shard);
        let _turn = shard.excerpt.turn.lock().await;
        let attempt = || async {
            self.shards.keep_sessions(shard);
            match shard.hand_events_to_source() {
                false if !shard.group.is_leader() => Err(()),
                is_aside => Ok(is_aside),
            }
        };
        let deadline = runtime::now() + CHANGE_TIMEOUT;
        let is_aside = runtime::retry_until(deadline, RETRY_DELAY, attempt).await == Ok(true);
        if is_aside {
            self.survey.request();
        }
        is_aside
    }

    /// Uses the replica of `shard` that is aside. It delivers from the cursor on. Returns false,
    /// and changes nothing, if it does not reach the cursor soon.
    pub async fn use_replica(&self, shard: &Shard) -> bool {
        self.begin(shard);
        // The excerpt rests, so that the replica can reach it.
        let _turn = shard.excerpt.turn.lock().await;
        let (begun, _change) = (runtime::now(), ChangeToReplica(shard));
        while !shard.has_replica() {
            if let Some(kept_from) = shard.keep_replica_events() {
                shard.expect_events(kept_from);
                if shard.hand_events_to_replica(kept_from) {
                    break;
                }
                if runtime::since(begun) >= SOURCE_TIMEOUT {
                    source::follow_own_replica(shard, kept_from);
                }
            }
            if runtime::since(begun) >= CHANGE_TIMEOUT {
                return false;
            }
            runtime::sleep(RETRY_DELAY).await;
        }
        self.survey.report_absent_shards();
        true
    }
}

/// Lets the feed go on, and the replica forget its events, however an attempt to use it ends.
struct ChangeToReplica<'a>(&'a Shard);

impl Drop for ChangeToReplica<'_> {
    fn drop(&mut self) {
        self.0.release_event_cursor();
        if !self.0.has_replica() {
            self.0.forget_replica_events();
        }
    }
}
