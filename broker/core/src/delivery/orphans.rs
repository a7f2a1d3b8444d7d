//! Gives the references that members of a shared subscription have left behind to new members.
//!
//! `orphans in the home shards ─► **orphans** ─► queues`, on the leader of the events' shard.
//!
//! The oldest go first, and new events of the group wait behind them, so the events of a device
//! stay in order. An orphan is removed when its new member has it. After a change of the leader
//! between these steps, the member gets it twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_mqtt::packet::QoS;
use meridian_shard::{DropReason, EventRef, log};
use tokio::sync::oneshot;

use super::dispatch::Dispatch;
use super::homes::{RETRY_DELAY, awaits_excerpts, subscribed_homes};
use super::items::{ItemContent, LoggedMessage, SessionItem, pack};
use super::moving_groups::{is_cut_off, working_homes};
use super::recalls::Recalls;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{Division, Recipient, Route, Subscriptions};
use crate::shards::{Proposal, Shard, Shards, Waiter};

/// Orphans of one step, and the size of their events. A step must take more than a round of the
/// handover adds, or the move would never end.
const STEP_MAX: usize = 8192;
const STEP_BYTES_MAX: u64 = 8 << 20;
/// Maximum wait for the replica of a home to become current.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Pause while all orphans wait for recalls.
const RECALL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Moves the orphans of `source` for ever.
pub(super) async fn run(shards: &Shards, dispatch: &Dispatch, source: &Shard) {
    let mut orphaned = dispatch.subscriptions.orphaned.subscribe();
    let mut recalls = Recalls::default();
    loop {
        orphaned.mark_unchanged();
        let homes = subscribed_homes(shards, &dispatch.subscriptions);
        if groups_with_orphans(&homes, source).is_empty() {
            recalls = Recalls::default();
            let _never_closed = orphaned.changed().await;
            continue;
        }
        let homes = working_homes(shards, &dispatch.subscriptions);
        let mut groups = groups_with_orphans(&homes, source);
        leave_out_blocked(shards, &dispatch.subscriptions, &mut groups);
        if groups.is_empty()
            || awaits_excerpts(shards, source)
            || !knows_members(shards, dispatch, &groups).await
        {
            runtime::sleep(RETRY_DELAY).await;
            continue;
        }
        // Read before the members: a home must recognise a choice that is older than a departure.
        let revisions = dispatch.subscriptions.homes();
        let members: MembersByGroup = groups
            .iter()
            .map(|it| {
                (
                    it.clone(),
                    next_members(shards, &dispatch.subscriptions, it),
                )
            })
            .collect();
        let step = OrphanStep::new(dispatch, &members, revisions);
        let divisions = step
            .divisions
            .iter()
            .map(|(group, it)| (*group, it.id))
            .collect();
        recalls.advance(source, &homes, divisions).await;
        let orphans = oldest(&homes, source, |group| {
            groups.contains(group) && !recalls.holds(group)
        });
        if orphans.is_empty() {
            runtime::sleep(RECALL_POLL_INTERVAL).await;
        } else if !move_orphans(shards, step, source, orphans).await {
            runtime::sleep(RETRY_DELAY).await;
        }
    }
}

type MembersByGroup = BTreeMap<String, Vec<Arc<Route>>>;

fn groups_with_orphans(homes: &[&Shard], source: &Shard) -> BTreeSet<String> {
    let mut groups = BTreeSet::new();
    for home in homes {
        for kind in home.state.lock().orphans().kinds_of(&source.name) {
            if !groups.contains(&kind.group) {
                groups.insert(kind.group.clone());
            }
        }
    }
    groups
}

/// Removes the groups whose members are all in homes that are down, so that they do not stop the
/// others. A group without known members may have one in any home.
fn leave_out_blocked(
    shards: &Shards,
    subscriptions: &Subscriptions,
    groups: &mut BTreeSet<String>,
) {
    if shards
        .iter()
        .any(|it| it.is_down() && shards.may_have_sessions(it))
    {
        groups.retain(|group| {
            let members = members_of(subscriptions, group);
            members.iter().any(|it| !is_cut_off(shards, it))
        });
    }
}

/// The members that get the orphans of `group`. If all are cut off, they stay, because a group
/// without members loses its orphans.
fn next_members(shards: &Shards, subscriptions: &Subscriptions, group: &str) -> Vec<Arc<Route>> {
    let members = members_of(subscriptions, group).into_iter();
    let (cut_off, others): (Vec<_>, Vec<_>) = members.partition(|it| is_cut_off(shards, it));
    if others.is_empty() { cut_off } else { others }
}

struct Orphan {
    home: ShardIndex,
    seq: u64,
    event: EventRef,
}

fn oldest(homes: &[&Shard], source: &Shard, may_move: impl Fn(&str) -> bool) -> Vec<Orphan> {
    let mut orphans = Vec::new();
    for home in homes {
        let oldest = home
            .state
            .lock()
            .orphans()
            .oldest_where(&source.name, STEP_MAX, |_, kind| may_move(&kind.group));
        let home = home.index;
        orphans.extend(
            oldest
                .into_iter()
                .map(|(seq, event)| Orphan { home, seq, event }),
        );
    }
    orphans.sort_by_key(|orphan| orphan.event.offset);
    orphans.truncate(STEP_MAX);
    orphans
}

/// Moves the first of `orphans`. Returns false if that has to be tried again.
async fn move_orphans(
    shards: &Shards,
    mut step: OrphanStep<'_>,
    source: &Shard,
    orphans: Vec<Orphan>,
) -> bool {
    let dispatch = step.dispatch;
    let offsets = orphans.iter().map(|orphan| orphan.event.offset.0).collect();
    let events = match shards.events_at(source, offsets, STEP_BYTES_MAX).await {
        Ok(events) => events,
        Err(error) => {
            tracing::warn!(%error, "Could not read the events for other members of a group");
            return false;
        }
    };
    // A recall must not cost events for which the queues had room.
    let is_recall = orphans.iter().any(|orphan| orphan.event.kind.recalled);
    let mut moves = Vec::new();
    for (orphan, (_, event)) in orphans.iter().zip(events) {
        let event = event.filter(|event| orphan.event.means(event));
        let to = match event {
            Some(event) => step.choose(&orphan.event, &event),
            None => step.lose(&orphan.event),
        };
        moves.push((orphan, to));
    }
    let additions = step.items.into_iter().map(|(home, items)| {
        let reassign = log::Reassign {
            items: pack(items),
            revision: step.revisions.get(&home).copied().unwrap_or(0),
            offline_max: dispatch.offline_queue.refs_max().filter(|_| !is_recall),
            ..Default::default()
        };
        (home, reassign)
    });
    let commit = |(home, reassign)| async move {
        let home = shards.get(home);
        let is_committed = home.unless_down(commit(home, reassign)).await == Some(true);
        (!is_committed).then_some(home.index)
    };
    let failed = join_all(additions.map(commit)).await;
    let failed: BTreeSet<ShardIndex> = failed.into_iter().flatten().collect();
    let mut done: BTreeMap<ShardIndex, log::Reassign> = BTreeMap::new();
    for (orphan, to) in moves {
        if to.is_none_or(|to| !failed.contains(&to)) {
            done.entry(orphan.home).or_default().done.push(orphan.seq);
        }
    }
    join_all(done.into_iter().map(commit)).await;
    failed.is_empty()
}

/// Returns false if the home was removed. It waits without a time limit: a command with an unknown
/// outcome is still on its way, and each repetition would add the references again.
async fn commit(home: &Shard, reassign: log::Reassign) -> bool {
    while !home.is_removed() {
        let (sender, reply) = oneshot::channel();
        let proposal = Proposal {
            command: log::command::Body::Reassign(reassign.clone()),
            connection: None,
            waiter: Waiter::Reply(sender),
        };
        if home.gate.takes_commands()
            && home.submit_with(Box::new(proposal)).await
            && matches!(reply.await, Ok(Ok(_)))
        {
            // An excerpt that lags would show the moved orphans once more.
            while !home.is_removed() && !home.show_own_commands().await {
                runtime::sleep(RETRY_DELAY).await;
            }
            return true;
        }
        runtime::sleep(RETRY_DELAY).await;
    }
    false
}

fn members_of(subscriptions: &Subscriptions, group: &str) -> Vec<Arc<Route>> {
    (group.parse()).map_or_else(|_| Vec::new(), |group| subscriptions.members(&group))
}

/// Whether this node can trust its view of the members. Orphans of a group without members are
/// dropped, so it must not have missed one that has joined in another home.
async fn knows_members(shards: &Shards, dispatch: &Dispatch, groups: &BTreeSet<String>) -> bool {
    if groups
        .iter()
        .all(|group| !members_of(&dispatch.subscriptions, group).is_empty())
    {
        return true;
    }
    let homes = shards.iter().filter(|home| shards.may_have_sessions(home));
    let are_current: Vec<_> = homes
        .map(|home| shards.catch_up_sessions(home, CATCH_UP_TIMEOUT))
        .collect();
    join_all(are_current).await.into_iter().all(|it| it)
}

/// The new members of some orphans.
struct OrphanStep<'a> {
    dispatch: &'a Dispatch,
    /// By group, so that the events of one step meet the same members.
    members: &'a MembersByGroup,
    divisions: BTreeMap<&'a str, Division<'a>>,
    /// By home: the revision of its subscriptions before the members were read.
    revisions: BTreeMap<ShardIndex, u64>,
    items: BTreeMap<ShardIndex, Vec<SessionItem>>,
}

impl<'a> OrphanStep<'a> {
    fn new(
        dispatch: &'a Dispatch,
        members: &'a MembersByGroup,
        revisions: BTreeMap<ShardIndex, u64>,
    ) -> Self {
        let may_wait = dispatch.offline_queue.keeps_all_refs();
        let divisions = members.iter().filter_map(|(group, members)| {
            Some((
                group.as_str(),
                dispatch.subscriptions.division(members, may_wait)?,
            ))
        });
        OrphanStep {
            dispatch,
            members,
            divisions: divisions.collect(),
            revisions,
            items: BTreeMap::new(),
        }
    }

    /// Has a member note the loss of a deleted event, whose device is unknown. Returns its home.
    fn lose(&mut self, orphan: &EventRef) -> Option<ShardIndex> {
        let members = self.members[&orphan.kind.group].iter();
        let mut sessions = members.map(|member| &member.session);
        let Some((client_id, home)) = sessions.find_map(|it| Some((&it.client_id, it.home?)))
        else {
            self.dispatch.count_dropped(DropReason::TooFarBehind, 1);
            return None;
        };
        self.items.entry(home.shard).or_default().push(SessionItem {
            client_id: client_id.to_string(),
            session_epoch: home.epoch.0,
            content: ItemContent::LeftOut {
                place: String::new(),
            },
            loss: Some(Box::new(orphan.to_loss())),
        });
        Some(home.shard)
    }

    /// Returns the home that has to add the event to a queue, if there is one.
    fn choose(&mut self, orphan: &EventRef, event: &log::Event) -> Option<ShardIndex> {
        let (kind, subscriptions) = (&orphan.kind, &self.dispatch.subscriptions);
        // An erased event has no message.
        let envelope = RoutedMessage::envelope(event, kind.protobuf)?;
        let members = &self.members[&kind.group];
        if members.is_empty() {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "no_member")
                .increment(1);
            return None;
        }
        metrics::counter!("meridian_messages_redelivered_total").increment(1);
        let may_wait = self.dispatch.offline_queue.keeps_all_refs();
        let division = self.divisions.get(&*kind.group);
        let by_device = division.and_then(|it| Some((it.member(&envelope)?, it.id)));
        let (member, division) = by_device.unwrap_or_else(|| {
            (
                subscriptions.choose(members, &envelope, orphan.offset.0, may_wait),
                0,
            )
        });
        let to = Recipient::member(member, &envelope);
        let message = LoggedMessage {
            source: &kind.source,
            offset: orphan.offset,
            event,
            envelope,
        };
        match to.session.home.filter(|_| to.qos > QoS::AtMostOnce) {
            Some(home) => {
                let mut item = message.item(&to, home.epoch.0, true, subscriptions);
                if let ItemContent::Ref(event) = &mut item.content {
                    Arc::make_mut(&mut event.kind).division = division;
                }
                self.items.entry(home.shard).or_default().push(item);
                Some(home.shard)
            }
            None => {
                self.dispatch
                    .send_anywhere(&message.whole(subscriptions), to);
                None
            }
        }
    }
}
