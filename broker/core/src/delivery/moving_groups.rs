//! Finds the shared subscriptions whose new events must wait behind `orphans`, or for `recalls`.
//!
//! `orphans, earlier choices ─► **moving groups** ─► choices`.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::packet::QoS;
use meridian_shard::{Offset, StoredSession, log};

use super::homes::{CATCH_UP_POLL_INTERVAL, Home, subscribed_homes};
use super::recalls::{divided_kinds, is_outdated};
use crate::router::ShardIndex;
use crate::session::{Route, Subscriptions};
use crate::shards::{Shard, Shards};

/// Maximum wait of new events for the end of a move. Those of other subscribers wait with them.
const MOVE_TIMEOUT: Duration = Duration::from_millis(100);
/// Groups whose last division is remembered. Forgetting one costs only a longer search.
const DIVISIONS_MAX: usize = 1024;

/// The homes that may have references, and are not down. A group does not wait for the others.
pub(super) fn working_homes<'a>(
    shards: &'a Shards,
    subscriptions: &Subscriptions,
) -> Vec<&'a Shard> {
    let mut homes = subscribed_homes(shards, subscriptions);
    homes.retain(|home| !home.is_down());
    homes
}

/// Whether `member` needs a queue in a home that is down.
pub(super) fn is_cut_off(shards: &Shards, member: &Route) -> bool {
    let home = member.session.home.and_then(|home| shards.find(home.shard));
    member.options.qos > QoS::AtMostOnce && home.is_some_and(|home| home.is_down())
}

/// The groups with orphans of one source.
#[derive(Default)]
pub(super) struct MovingGroups {
    /// Each with a home that has orphans of it, or will get some.
    groups: BTreeMap<String, ShardIndex>,
    /// The members whose homes lack events that were chosen for them, with the last such event.
    /// These events become orphans if the member has left by then.
    chosen: BTreeMap<ChosenMember, Offset>,
    /// By group: the division of its last event.
    divisions: BTreeMap<String, LastDivision>,
}

struct LastDivision {
    id: u64,
    /// The home of a member that was chosen by it in this round.
    home: Option<ShardIndex>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ChosenMember {
    home: ShardIndex,
    session_epoch: u64,
    client_id: String,
    group: String,
    division: u64,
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
        if self.divisions.len() > DIVISIONS_MAX {
            self.divisions.clear();
        }
        self.divisions
            .values_mut()
            .for_each(|last| last.home = None);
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
            division: choice.division,
        };
        let known = self.chosen.entry(member).or_insert(last);
        *known = last.max(*known);
    }

    /// Notes that `division` gives an event to `member`. Adds its group if unacknowledged events
    /// were divided in another way, because another member may have some of the same device.
    pub(super) fn note_division(
        &mut self,
        shards: &Shards,
        subscriptions: &Subscriptions,
        source: &Shard,
        member: &Route,
        division: u64,
    ) {
        let group = member.filter.as_str();
        let last = self.divisions.get(group);
        let is_same = last.is_some_and(|last| last.id == division);
        let in_round = last.and_then(|last| last.home);
        if is_same && in_round.is_some() || self.groups.contains_key(group) {
            return;
        }
        let works = |home: &ShardIndex| !shards.get(*home).is_down();
        let on_its_way = || {
            let mut chosen = self.chosen.keys().filter(|it| works(&it.home));
            Some(
                chosen
                    .find(|it| it.group == group && ![0, division].contains(&it.division))?
                    .home,
            )
        };
        // All references of a queue have the same division, so the first one is enough.
        let has_other = |session: &StoredSession| {
            let first = divided_kinds(session, &source.name, group).next();
            first.is_some_and(|kind| is_outdated(kind, division)) && session.has_subscription(group)
        };
        let in_queue = || {
            if is_same {
                return subscriptions.members(&member.filter).iter().find_map(|it| {
                    let home = it.session.home.map(|home| home.shard).filter(works)?;
                    let state = shards.get(home).state.lock();
                    has_other(state.session(&it.session.client_id)?).then_some(home)
                });
            }
            // A member that has just left is no longer among the subscriptions.
            let has_any = |home: &&Shard| {
                let state = home.state.lock();
                let mut readers = state.log_readers().referring_to(&source.name, None);
                readers.any(|(_, session)| has_other(session))
            };
            let mut homes = working_homes(shards, subscriptions).into_iter();
            Some(homes.find(has_any)?.index)
        };
        if let Some(home) = in_round.filter(works).or_else(on_its_way).or_else(in_queue) {
            self.groups.insert(group.to_owned(), home);
        } else {
            let home = member.session.home.map(|home| home.shard);
            self.divisions
                .insert(group.to_owned(), LastDivision { id: division, home });
        }
    }

    /// Adds the groups that have orphans, or will. Returns whether one of them is new.
    pub(super) fn look(
        &mut self,
        shards: &Shards,
        subscriptions: &Subscriptions,
        source: &Shard,
    ) -> bool {
        let before = self.groups.len();
        for home in working_homes(shards, subscriptions) {
            for kind in home.state.lock().orphans().kinds() {
                if kind.source == source.name && !self.groups.contains_key(&kind.group) {
                    self.groups.insert(kind.group.clone(), home.index);
                }
            }
        }
        for member in self.chosen.keys() {
            let home = shards.get(member.home);
            if home.is_down() {
                continue;
            }
            let state = home.state.lock();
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
        let homes = working_homes(shards, subscriptions);
        let oldest = |home: &&Shard| home.state.lock().orphans().oldest_offset(&source.name);
        let have_moved = || homes.iter().all(|home| oldest(home).is_none());
        let deadline = runtime::now() + MOVE_TIMEOUT;
        runtime::poll_until(deadline, CATCH_UP_POLL_INTERVAL, have_moved).await;
        self.look(shards, subscriptions, source);
    }

    /// The choice that makes an event of `group` an orphan, if the group has others.
    pub(super) fn choice_behind_orphans(&self, group: &str) -> Option<log::Choice> {
        Some(log::Choice {
            home_at: u32::from(self.groups.get(group)?.0),
            group: group.to_owned(),
            // No session has this epoch, so the home takes the member for one that has ended.
            session_epoch: u64::MAX,
            qos: QoS::AtLeastOnce as u32,
            is_ref: true,
            ..Default::default()
        })
    }
}
