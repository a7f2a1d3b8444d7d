//! The sessions of a shard on a node without its replica.
//!
//! `the leader's rows ─► source ─► reader ─► **excerpt** ─► effects, connections, handover`. The
//! excerpt has the sessions of this node's clients, and those that subscribe outside their shard.
//! A command that changes sessions returns when the excerpt shows it, so the code that uses
//! sessions is the same with a replica and without one.

mod reader;
mod source;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::ShardState;
use meridian_shard::log::command::Body;
use parking_lot::MutexGuard;
pub(crate) use reader::run as run_excerpt_reader;
pub(super) use source::ExcerptQuestion;
use tokio::sync::watch;

use super::{Shard, Shards};
use crate::router::ShardIndex;

/// Maximum wait for an entry to show in the excerpt. An election and a whole excerpt take less.
const SHOW_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for the present sessions of a shard, where the caller tries again.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The progress of one shard's excerpt on this node, and of those that it gives to other nodes.
#[derive(Default)]
pub(crate) struct ExcerptProgress {
    /// Held while the excerpt changes, and while a replica takes its place or leaves it.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// The excerpt has the subscribers of so many shards of the map; 0 without an excerpt.
    shards: AtomicU64,
    /// It has the entries up to this one.
    pub(super) shown_index: watch::Sender<u64>,
    /// It has no entry after this one.
    pub(super) newest_index: AtomicU64,
    /// The last entry for which a caller has waited.
    needed_index: watch::Sender<u64>,
    /// Whether the last question for it has failed.
    is_cut_off: AtomicBool,
    /// The `needed_index` of other nodes. It also signals new rows for them.
    needed_elsewhere: watch::Sender<BTreeMap<u64, u64>>,
}

impl ExcerptProgress {
    /// Lets the waiting questions of other nodes look for new rows.
    pub(crate) fn wake_questions(&self) {
        self.needed_elsewhere.send_modify(|_| {});
    }
}

impl Shard {
    /// The state with the sessions: the replica, or else the outline with its excerpt. `None` if
    /// this node has neither.
    #[must_use]
    pub fn home_state(&self) -> Option<MutexGuard<'_, ShardState>> {
        self.knows_sessions().then(|| self.state.lock())
    }

    /// The heading of a client's session in this shard.
    #[must_use]
    pub fn session_heading(&self, client_id: &str) -> Option<v1::SessionHeading> {
        self.state.lock().session_heading(client_id)
    }

    /// Whether this node has a replica or an excerpt.
    pub(crate) fn knows_sessions(&self) -> bool {
        self.knows_subscribers_of(ShardIndex(0))
    }

    /// Whether it knows the sessions that subscribe to `source`, which may be a new shard.
    pub(crate) fn knows_subscribers_of(&self, source: ShardIndex) -> bool {
        self.has_replica() || self.excerpt.shards.load(Ordering::Acquire) > u64::from(source.0)
    }

    /// Whether the shard may have subscriptions of which this node does not learn at present.
    pub(crate) fn may_miss_subscribers(&self) -> bool {
        let is_behind = match self.has_replica() {
            true => !self.leading.has_caught_up(),
            false => self.excerpt.is_cut_off.load(Ordering::Acquire),
        };
        is_behind && !self.is_down()
    }

    /// Whether the proposer of `command` reads its result in the excerpt.
    pub(super) fn changes_excerpt(&self, command: &Body) -> bool {
        match command {
            Body::OpenSession(_) | Body::RevokePointers(_) => true,
            Body::CloseSession(_)
            | Body::EndSession(_)
            | Body::Subscribe(_)
            | Body::Unsubscribe(_)
            | Body::Enqueue(_)
            | Body::Settle(_)
            | Body::ExpireRefs(_)
            | Body::Reassign(_)
            | Body::MemberAway(_)
            | Body::AdvanceReplay(_) => self.knows_sessions(),
            _ => false,
        }
    }

    /// Waits until [`Shard::home_state`] shows all commands for which this node has a reply.
    /// Returns false if that takes too long.
    #[runtime::boxed_future]
    pub async fn show_own_commands(&self) -> bool {
        let index = self.acknowledged_index().max(1);
        let (mut usage, mut shown) = (self.watch_replica(), self.excerpt.shown_index.subscribe());
        let is_shown = async {
            loop {
                if self.has_replica() {
                    let is_applied = self.has_applied(index, SHOW_TIMEOUT).await;
                    if is_applied || self.has_replica() {
                        return is_applied;
                    }
                }
                if *shown.borrow_and_update() >= index && self.knows_sessions() {
                    return true;
                }
                (self.excerpt.needed_index).send_modify(|needed| *needed = index.max(*needed));
                tokio::select! {
                    biased;
                    _ = shown.changed() => {}
                    _ = usage.changed() => {}
                }
            }
        };
        runtime::timeout(SHOW_TIMEOUT, is_shown).await == Ok(true)
    }
}

impl Shards {
    /// Whether `shard` has sessions, or may get some. Each node keeps a replica or an excerpt of
    /// such a shard.
    #[must_use]
    pub fn may_have_sessions(&self, shard: &Shard) -> bool {
        let map = self.map();
        let mut defaults = map.defaults().filter_map(|default| self.find(default));
        let has_sessions = || shard.state.lock().sessions().next().is_some();
        map.takes_sessions(shard.index) && (shard.has_replica() || self.have_excerpts())
            || shard.excerpt.shards.load(Ordering::Acquire) > 0
            || has_sessions()
            || defaults.any(|default| default.state.lock().points_to(&shard.name))
    }

    /// Whether no node has release 0.3, which gives no excerpts. Until then, a cluster with light
    /// nodes has all sessions in the default shards.
    fn have_excerpts(&self) -> bool {
        self.have_format_7.load(Ordering::Acquire)
    }

    /// Like [`Shard::catch_up`], for [`Shard::home_state`].
    #[runtime::boxed_future]
    pub async fn catch_up_sessions(&self, home: &Shard, timeout: Duration) -> bool {
        if home.has_replica() {
            return home.catch_up(timeout).await;
        }
        self.catch_up_with(home, timeout).await
            && runtime::timeout(timeout, home.show_own_commands()).await == Ok(true)
    }

    /// Whether `home` is the shard of a region, and certainly no session there waits for another
    /// shard. A leader without its replica may not count it as a home, and then confirms nothing.
    pub async fn needs_no_handover(&self, home: &Shard) -> bool {
        let is_default = self.map().region_of_shard(home.index).is_none();
        let has_subscribers = || {
            home.state
                .lock()
                .sessions()
                .any(|it| it.subscription_count() > 0)
        };
        !is_default
            && !has_subscribers()
            && self.catch_up_sessions(home, CATCH_UP_TIMEOUT).await
            && !has_subscribers()
    }

    /// Lets the sessions of a replica that is about to be set aside count as its first excerpt.
    pub(crate) fn keep_sessions(&self, shard: &Shard) {
        let is_followed = self.have_excerpts() || shard.state.lock().session_count() > 0;
        if is_followed && shard.has_replica() && self.may_have_sessions(shard) {
            let shards = self.map().names().len() as u64;
            shard.excerpt.shards.store(shards, Ordering::Release);
        }
    }

    /// The number of all persistent sessions of which this node has only the headings, and of those
    /// of `owner` among them.
    #[must_use]
    pub fn absent_persistent(&self, owner: &str) -> (usize, usize) {
        let lacking = self.iter().filter(|shard| !shard.has_replica());
        let counts = lacking.map(|shard| shard.state.lock().absent_sessions().persistent(owner));
        counts.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }
}
