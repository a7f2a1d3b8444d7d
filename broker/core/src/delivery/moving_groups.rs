//! Finds the shared subscriptions whose new events must wait behind `orphans`.
//!
//! `orphans, earlier choices ─► **moving groups** ─► choices`.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::packet::QoS;
use meridian_shard::{Offset, StoredSession, log};

use super::homes::{CATCH_UP_POLL_INTERVAL, Home, subscribed_homes};
use crate::router::ShardIndex;
use crate::session::Subscriptions;
use crate::shards::{Shard, Shards};

/// Maximum wait of new events for the end of a move. Those of other subscribers wait with them.
const MOVE_TIMEOUT: Duration = Duration::from_millis(100);

/// The groups with orphans of one source.
#[derive(Default)]
pub(super) struct MovingGroups {
    /// Each with a home that has orphans of it, or will get some.
    groups: BTreeMap<String, ShardIndex>,
    /// The members whose homes lack events that were chosen for them, with the last such event.
    /// These events become orphans if the member has left by then.
    chosen: BTreeMap<ChosenMember, Offset>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChosenMember {
    home: ShardIndex,
    session_epoch: u64,
    client_id: String,
    group: String,
}

impl ChosenMember {
    fn is_present_in(&self, session: &StoredSession) -> bool {
        session.record.epoch == self.session_epoch
            && session.record.away_revision.is_none()
            && session.has_subscription(&self.group)
    }
}

impl MovingGroups {
    /// Forgets the groups of the last round, and the choices that have reached their homes.
    pub(super) fn begin_round(&mut self, homes: &BTreeMap<ShardIndex, Home>) {
        self.groups.clear();
        let lacks = |home, last| homes.get(&home).is_some_and(|at| at.handed <= last);
        self.chosen.retain(|member, last| lacks(member.home, *last));
    }

    /// Notes that events up to `last` are on their way to a queue in `home`.
    pub(super) fn note_choice(&mut self, home: ShardIndex, choice: &log::Choice, last: Offset) {
        let member = ChosenMember {
            home,
            session_epoch: choice.session_epoch,
            client_id: choice.client_id.clone(),
            group: choice.group.clone(),
        };
        let known = self.chosen.entry(member).or_insert(last);
        *known = last.max(*known);
    }

    /// Adds the groups that have orphans, or will. Returns whether one of them is new.
    pub(super) fn look(
        &mut self,
        shards: &Shards,
        subscriptions: &Subscriptions,
        source: &Shard,
    ) -> bool {
        let before = self.groups.len();
        for home in subscribed_homes(shards, subscriptions) {
            for kind in home.state.lock().orphans().kinds() {
                if kind.source == source.name && !self.groups.contains_key(&kind.group) {
                    self.groups.insert(kind.group.clone(), home.index);
                }
            }
        }
        for member in self.chosen.keys() {
            let state = shards.get(member.home).state.lock();
            if !state
                .session(&member.client_id)
                .is_some_and(|it| member.is_present_in(it))
            {
                self.groups.insert(member.group.clone(), member.home);
            }
        }
        self.groups.len() > before
    }

    /// Lets a move that is nearly done end, and adds the groups of a longer one.
    pub(super) async fn wait_briefly(
        &mut self,
        shards: &Shards,
        subscriptions: &Subscriptions,
        source: &Shard,
    ) {
        let homes = subscribed_homes(shards, subscriptions);
        let oldest = |home: &&Shard| home.state.lock().orphans().oldest_offset(&source.name);
        let have_moved = || homes.iter().all(|home| oldest(home).is_none());
        let deadline = runtime::now() + MOVE_TIMEOUT;
        if !runtime::poll_until(deadline, CATCH_UP_POLL_INTERVAL, have_moved).await {
            self.look(shards, subscriptions, source);
        }
    }

    /// The choice that makes an event of `group` an orphan, if the group has others.
    pub(super) fn choice_behind_orphans(&self, group: &str) -> Option<log::Choice> {
        Some(log::Choice {
            home_at: u32::from(self.groups.get(group)?.0),
            group: group.to_owned(),
            // No session has this epoch, so the home takes the member for one that has ended.
            session_epoch: u64::MAX,
            qos: QoS::AtLeastOnce as u32,
            ..Default::default()
        })
    }
}
