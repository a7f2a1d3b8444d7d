//! Chooses one member of each shared subscription for a message, and records the choice in the log.
//!
//! `events ─► **choices** ─► queues, live members`.
//!
//! Nodes learn of joining and leaving members at different times, leaders change, and events are
//! processed again. The choice is therefore committed to the log of the message's shard before any
//! member receives the message, and the first committed choice counts. If the member leaves without
//! the message, another member is chosen: a reference becomes one of the `orphans`, and a copy
//! comes back as an event of its own.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::{PROTOBUF, TopicFilter};
use meridian_shard::{EventRef, Offset, log};
use tokio::sync::watch;

use super::dispatch::Dispatch;
use super::homes::{Home, propose};
use super::items::{ItemContent, LoggedMessage, RefPolicy, SessionItem};
use super::moving_groups::{MovingGroups, is_cut_off};
use super::parts::place;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{Division, MessageSource, Recipient, Route, Subscriptions};
use crate::shards::{Shard, Shards};

/// Maximum number of choices in one command.
const CHOICES_MAX: usize = 1024;

/// Returns the envelopes of an event, and with each one the members that may receive it, for each
/// matching shared subscription.
fn wanted(
    subscriptions: &Subscriptions,
    shard: ShardIndex,
    offset: Offset,
    event: &log::Event,
) -> Vec<(RoutedMessage, Vec<Vec<Arc<Route>>>)> {
    let Some(log::event::Body::Returned(queued)) = &event.body else {
        let with_groups = |message: RoutedMessage| {
            let groups = subscriptions.groups(&message, MessageSource::Event { shard, offset });
            (message, groups)
        };
        return subscriptions.envelopes(event).map(with_groups).collect();
    };
    let message = queued
        .message
        .as_ref()
        .and_then(RoutedMessage::from_message);
    let Some(message) = message else {
        return Vec::new();
    };
    // Includes members that subscribed after the message was published.
    let mut groups = subscriptions.groups(&message, MessageSource::Direct);
    groups.retain(|members| {
        let mut meant = queued.groups.iter();
        meant.any(|group| group == members[0].filter.as_str())
    });
    vec![(message, groups)]
}

/// Number of members that may receive a returned message.
pub(super) fn eligible_members(subscriptions: &Subscriptions, event: &log::Event) -> usize {
    let wanted = wanted(subscriptions, ShardIndex(0), Offset(0), event);
    let groups = wanted.iter().flat_map(|(_, groups)| groups);
    groups.map(Vec::len).sum()
}

/// Chooses members for the events of one shard.
pub(super) struct MemberChooser<'a> {
    pub(super) shards: &'a Shards,
    pub(super) dispatch: &'a Dispatch,
    pub(super) source: &'a Shard,
    pub(super) homes: &'a BTreeMap<ShardIndex, Home>,
    /// A later event may still need a choice for a member in a shard outside `homes`.
    pub(super) homes_known_below: Offset,
}

impl MemberChooser<'_> {
    /// Commits a choice of member for each event that has none yet. Members that need no queue are
    /// sent the message at once. Returns false if this node stops before all choices are committed.
    pub(super) async fn choose(
        &self,
        events: &[(Offset, Arc<log::Event>)],
        moving: &mut MovingGroups,
        stop: &mut watch::Receiver<bool>,
    ) -> bool {
        let (shards, source) = (self.shards, self.source);
        let subscriptions = &self.dispatch.subscriptions;
        moving.begin_round(self.homes);
        moving.wait_briefly(shards, subscriptions, source).await;
        let mut parts = self.new_choices(events, moving);
        // A member may have left meanwhile, and its older events go first.
        while moving.look(shards, subscriptions, source) {
            parts = self.new_choices(events, moving);
        }
        let handed = self.homes.values().map(|home| home.handed);
        let below = handed.fold(self.homes_known_below, Offset::min);
        // A home that is down may lack events that are deleted.
        let first = source.state.lock().first_offset();
        let below = below.max(first).0;
        for part in parts.into_iter().filter(|it| !it.run.offsets.is_empty()) {
            let last = Offset(part.run.offsets[part.run.offsets.len() - 1]);
            part.run
                .members
                .iter()
                .for_each(|member| self.note(moving, member, last));
            let command = part.command(below);
            if propose(source, command, stop).await.is_none() {
                return false;
            }
            for (offset, member, to, message) in part.live {
                let is_chosen = |known: &Arc<log::Choice>| **known == part.run.members[member];
                let is_final = source.state.lock().choices(offset).any(is_chosen);
                if is_final {
                    self.dispatch.send_anywhere(&message, to);
                }
            }
        }
        true
    }

    fn new_choices(
        &self,
        events: &[(Offset, Arc<log::Event>)],
        moving: &mut MovingGroups,
    ) -> Vec<NewChoices> {
        let (source, subscriptions) = (self.source, &self.dispatch.subscriptions);
        let policy = self.dispatch.offline_queue.ref_policy(self.shards);
        let mut parts = vec![NewChoices::default()];
        for (offset, event) in events {
            for (envelope, mut groups) in wanted(subscriptions, source.index, *offset, event) {
                if !groups.is_empty() {
                    let state = source.state.lock();
                    groups.retain(|members| {
                        let group = members[0].filter.as_str();
                        let known = state.choices(*offset).find(|known| known.group == group);
                        // It may be the choice of an earlier leader.
                        let known = known.inspect(|known| self.note(moving, known, *offset));
                        *offset >= state.choices_below() && known.is_none()
                    });
                }
                let message = LoggedMessage {
                    source: &source.name,
                    offset: *offset,
                    event,
                    envelope,
                };
                let is_ref = is_ref(&message, policy);
                for members in groups {
                    let part = parts.last_mut().expect("there is always a part");
                    part.choose(self, moving, members, &message, is_ref);
                    if part.run.offsets.len() == CHOICES_MAX {
                        parts.push(NewChoices::default());
                    }
                }
            }
        }
        parts
    }

    fn note(&self, moving: &mut MovingGroups, member: &log::Choice, last: Offset) {
        let home = home_of(member).filter(|home| self.homes.contains_key(home));
        if let Some(home) = home.filter(|_| is_queued(member) && !self.is_past(member, last)) {
            moving.note_choice(home, member, last);
        }
    }

    /// Whether the home of a member is past an event, and so cannot queue it. The member subscribed
    /// too late to be owed it: its SUBACK came after the event.
    fn is_past(&self, member: &log::Choice, offset: Offset) -> bool {
        let home = home_of(member).and_then(|home| self.homes.get(&home));
        home.is_some_and(|home| home.has(offset, || place(&member.client_id, &member.group)))
    }
}

fn is_ref(message: &LoggedMessage<'_>, policy: RefPolicy) -> bool {
    let is_returned = matches!(message.event.body, Some(log::event::Body::Returned(_)));
    !is_returned && policy.refers(&message.envelope, message.envelope.qos)
}

/// The address of a subscription, and the QoS, the retain flag and the division of its choice.
type ChoiceKey = (usize, u8, bool, Option<u64>);

/// The choices of one command.
#[derive(Default)]
struct NewChoices {
    run: log::ChoiceRun,
    /// The place in `run.members` of each kind of choice. Its subscription is kept, so that no
    /// other one gets its address.
    places: HashMap<ChoiceKey, (usize, Arc<Route>)>,
    /// The messages for members that need no queue, each with the place of its member.
    live: Vec<(Offset, usize, Recipient, RoutedMessage)>,
}

impl NewChoices {
    /// Adds a choice that is for no member yet.
    fn add_waiting(&mut self, choice: log::Choice, offset: Offset) {
        let members = &mut self.run.members;
        let known = members.iter().position(|known| *known == choice);
        self.run.offsets.push(offset.0);
        self.run.chosen.push(known.unwrap_or(members.len()) as u32);
        members.extend(known.is_none().then_some(choice));
    }

    /// Chooses among the members whose home shards can still take the event, unless the event has
    /// to wait for older ones.
    fn choose(
        &mut self,
        chooser: &MemberChooser<'_>,
        moving: &mut MovingGroups,
        mut members: Vec<Arc<Route>>,
        logged: &LoggedMessage<'_>,
        is_ref: bool,
    ) {
        let (offset, message) = (logged.offset, &logged.envelope);
        let subscriptions = &chooser.dispatch.subscriptions;
        let may_wait = is_ref && chooser.dispatch.offline_queue.keeps_all_refs();
        let is_divided = is_ref && Division::covers(message);
        let mut cut_off: Vec<_> = members
            .extract_if(.., |it| is_cut_off(chooser.shards, it))
            .collect();
        while !members.is_empty() || !cut_off.is_empty() {
            // The event waits for a home that is down only if no other member can take it.
            if members.is_empty() {
                members.append(&mut cut_off);
            }
            let division = is_divided
                .then(|| subscriptions.division(&members, may_wait))
                .flatten();
            let route = division.as_ref().and_then(|it| it.member(message));
            let route =
                Arc::clone(route.unwrap_or_else(|| {
                    subscriptions.choose(&members, message, offset.0, may_wait)
                }));
            let division = division.map(|it| it.id);
            if let Some(division) = division {
                moving.note_division(
                    chooser.shards,
                    subscriptions,
                    chooser.source,
                    &route,
                    division,
                );
            }
            let waiting = moving.choice_behind_orphans(route.filter.as_str());
            if let Some(choice) = waiting.filter(|it| is_ref && !chooser.is_past(it, offset)) {
                return self.add_waiting(choice, offset);
            }
            let of_ref = is_ref.then(|| division.unwrap_or(0));
            let at = self.place_of(chooser.shards, &route, message, of_ref);
            let member = &self.run.members[at];
            if is_queued(member) && chooser.is_past(member, offset) {
                members.retain(|other| !Arc::ptr_eq(&other.session, &route.session));
                continue;
            }
            if !is_queued(member) {
                let to = Recipient::member(&route, message);
                self.live
                    .push((offset, at, to, logged.whole(subscriptions)));
            }
            self.run.offsets.push(offset.0);
            self.run.chosen.push(at as u32);
            return;
        }
    }

    /// The place of a member in the run, which gets it if it is new. `division` is `None` for a
    /// copy.
    fn place_of(
        &mut self,
        shards: &Shards,
        route: &Arc<Route>,
        message: &RoutedMessage,
        division: Option<u64>,
    ) -> usize {
        let key = (
            Arc::as_ptr(route).addr(),
            message.qos as u8,
            message.retain,
            division,
        );
        let add = || {
            let to = Recipient::member(route, message);
            let known_at = to.session.home;
            let home = known_at.map(|home| home.shard);
            let home = home.unwrap_or_else(|| shards.home_of(&to.session.client_id));
            self.run.members.push(log::Choice {
                offset: 0,
                group: route.filter.as_str().to_owned(),
                client_id: to.session.client_id.to_string(),
                session_epoch: known_at.map_or(0, |home| home.epoch.0),
                home_at: u32::from(home.0),
                qos: to.qos as u32,
                retain: to.retain,
                subscription_ids: to.subscription_ids,
                is_ref: division.is_some(),
                division: division.unwrap_or(0),
            });
            (self.run.members.len() - 1, Arc::clone(route))
        };
        self.places.entry(key).or_insert_with(add).0
    }

    fn command(&self, below: u64) -> log::command::Body {
        log::command::Body::Choose(log::Choose {
            below,
            choices: Vec::new(),
            run: Some(self.run.clone()),
        })
    }
}

fn home_of(choice: &log::Choice) -> Option<ShardIndex> {
    u16::try_from(choice.home_at).ok().map(ShardIndex)
}

/// Whether the message goes into the session's queue, where the home shard keeps it until the
/// client has acknowledged it. This includes live sessions that the log knows: if their node fails,
/// the message is redelivered.
fn is_queued(choice: &log::Choice) -> bool {
    choice.qos > QoS::AtMostOnce as u32 && choice.session_epoch > 0
}

/// Returns the queue items for the members that were chosen for an event, with their home shards.
pub(super) fn items(
    subscriptions: &Subscriptions,
    source: &Shard,
    offset: Offset,
    event: &log::Event,
    policy: RefPolicy,
) -> Vec<(ShardIndex, SessionItem)> {
    if !subscriptions.any_shared() {
        return Vec::new();
    }
    let choices: Vec<Arc<log::Choice>> = {
        let state = source.state.lock();
        let choices = state.choices(offset).filter(|choice| is_queued(choice));
        choices.cloned().collect()
    };
    let item = |choice: Arc<log::Choice>| {
        let is_below = |group: TopicFilter| group.pattern().starts_with(PROTOBUF);
        let protobuf = choice.group.contains(PROTOBUF) && choice.group.parse().is_ok_and(is_below);
        let content = if choice.is_ref && policy.is_on {
            let kind = log::RefKind {
                source: source.name.clone(),
                protobuf,
                retain: choice.retain,
                subscription_ids: choice.subscription_ids.clone(),
                group: choice.group.clone(),
                division: choice.division,
                ..Default::default()
            };
            ItemContent::Ref(EventRef::new(Arc::new(kind), offset, event))
        } else {
            let message = match &event.body {
                Some(log::event::Body::Returned(queued)) => {
                    RoutedMessage::from_message(queued.message.as_ref()?)
                }
                _ => subscriptions.message_of(event, protobuf),
            }?;
            ItemContent::Copy(Box::new(log::QueuedMessage {
                message: Some(message.to_message()),
                qos: choice.qos,
                retain: choice.retain,
                subscription_ids: choice.subscription_ids.clone(),
                groups: vec![choice.group.clone()],
            }))
        };
        let item = SessionItem {
            client_id: choice.client_id.clone(),
            session_epoch: choice.session_epoch,
            content,
            loss: None,
        };
        Some((home_of(&choice)?, item))
    };
    choices.into_iter().filter_map(item).collect()
}
