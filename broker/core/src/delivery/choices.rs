//! Chooses one member of each shared subscription for a message, and records the choice in the log.
//!
//! `events ─► **choices** ─► queues, live members`.
//!
//! Nodes learn of joining and leaving members at different times, leaders change, and events are
//! processed again. The choice is therefore committed to the log of the message's shard before any
//! member receives the message, and the first committed choice counts. If the member leaves without
//! the message, the message comes back as an event of its own, and another member is chosen.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::{PROTOBUF, TopicFilter};
use meridian_shard::{Offset, log};
use tokio::sync::watch;

use super::dispatch::Dispatch;
use super::homes::{Home, propose};
use super::parts::place;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{MessageSource, Recipient, Route, Subscriptions};
use crate::shards::{Shard, Shards};

/// Maximum number of choices in one command.
const CHOICES_MAX: usize = 1024;

/// Returns the messages of an event, and with each one the members that may receive it, for each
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
        return subscriptions.wanted(event).map(with_groups).collect();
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

/// Commits a choice of member for each event that has none yet. Members that need no queue are sent
/// the message at once.
pub(super) async fn choose(
    (shards, dispatch): (&Shards, &Dispatch),
    source: &Shard,
    events: &[(Offset, Arc<log::Event>)],
    homes: &BTreeMap<ShardIndex, Home>,
    stop: &mut watch::Receiver<bool>,
) {
    let subscriptions = &dispatch.subscriptions;
    if !subscriptions.any_shared() {
        return;
    }
    let mut parts = vec![NewChoices::default()];
    for (offset, event) in events {
        for (message, mut groups) in wanted(subscriptions, source.index, *offset, event) {
            if !groups.is_empty() {
                let state = source.state.lock();
                groups.retain(|members| {
                    let mut known = state.choices(*offset);
                    *offset >= state.choices_below()
                        && !known.any(|known| known.group == members[0].filter.as_str())
                });
            }
            for members in groups {
                let part = parts.last_mut().expect("there is always a part");
                part.choose((shards, subscriptions), members, (*offset, &message), homes);
                if part.run.offsets.len() == CHOICES_MAX {
                    parts.push(NewChoices::default());
                }
            }
        }
    }
    let below = homes.values().map(|home| home.handed).min();
    let below = below.map_or(0, |below| below.0);
    for part in parts.into_iter().filter(|it| !it.run.offsets.is_empty()) {
        let command = part.command(below, source.state.lock().takes_choice_runs());
        if propose(source, command, stop).await.is_none() {
            return;
        }
        for (offset, member, to, message) in part.live {
            let is_chosen = |known: &Arc<log::Choice>| **known == part.run.members[member];
            let is_final = source.state.lock().choices(offset).any(is_chosen);
            if is_final {
                dispatch.send_anywhere(&message, to);
            }
        }
    }
}

/// The choices of one command.
#[derive(Default)]
struct NewChoices {
    run: log::ChoiceRun,
    /// The place in `run.members` of each subscription, by its address, and the QoS and the retain
    /// flag of the message. The subscription is kept, so that no other one gets its address.
    places: HashMap<(usize, u8, bool), (usize, Arc<Route>)>,
    /// The messages for members that need no queue, each with the place of its member.
    live: Vec<(Offset, usize, Recipient, RoutedMessage)>,
}

impl NewChoices {
    /// Chooses among the members whose home shards can still take the event.
    fn choose(
        &mut self,
        (shards, subscriptions): (&Shards, &Subscriptions),
        mut members: Vec<Arc<Route>>,
        (offset, message): (Offset, &RoutedMessage),
        homes: &BTreeMap<ShardIndex, Home>,
    ) {
        while !members.is_empty() {
            let route = Arc::clone(subscriptions.choose(&members, message, offset.0));
            let at = self.place_of(shards, &route, message);
            let member = &self.run.members[at];
            // A home that is past the event cannot queue it. The member subscribed too late to be
            // owed it: its SUBACK came after the event.
            let is_past =
                |home: &Home| home.has(offset, || place(&member.client_id, &member.group));
            if is_queued(member)
                && home_of(member)
                    .and_then(|it| homes.get(&it))
                    .is_some_and(is_past)
            {
                members.retain(|other| !Arc::ptr_eq(&other.session, &route.session));
                continue;
            }
            if !is_queued(member) {
                let to = Recipient::member(&route, message);
                self.live.push((offset, at, to, message.clone()));
            }
            self.run.offsets.push(offset.0);
            self.run.chosen.push(at as u32);
            return;
        }
    }

    /// The place of a member in the run, which gets it if it is new.
    fn place_of(&mut self, shards: &Shards, route: &Arc<Route>, message: &RoutedMessage) -> usize {
        let key = (Arc::as_ptr(route).addr(), message.qos as u8, message.retain);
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
            });
            (self.run.members.len() - 1, Arc::clone(route))
        };
        self.places.entry(key).or_insert_with(add).0
    }

    /// Without `takes_runs`, a replica may be of release 56a3658, which needs each choice whole.
    fn command(&self, below: u64, takes_runs: bool) -> log::command::Body {
        let mut choose = log::Choose {
            below,
            ..Default::default()
        };
        let whole = |(offset, member): (&u64, &u32)| log::Choice {
            offset: *offset,
            ..self.run.members[*member as usize].clone()
        };
        if takes_runs {
            choose.run = Some(self.run.clone());
        } else {
            let chosen = self.run.offsets.iter().zip(&self.run.chosen);
            choose.choices = chosen.map(whole).collect();
        }
        log::command::Body::Choose(choose)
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
) -> Vec<(ShardIndex, log::EnqueueItem)> {
    if !subscriptions.any_shared() {
        return Vec::new();
    }
    let choices: Vec<Arc<log::Choice>> = {
        let state = source.state.lock();
        let choices = state.choices(offset).filter(|choice| is_queued(choice));
        choices.cloned().collect()
    };
    if choices.is_empty() {
        return Vec::new();
    }
    let messages: Vec<log::Message> = match &event.body {
        Some(log::event::Body::Returned(queued)) => queued.message.iter().cloned().collect(),
        _ => {
            let wanted = subscriptions.wanted(event);
            wanted.map(|message| message.to_message()).collect()
        }
    };
    let item = |choice: Arc<log::Choice>| {
        let group: TopicFilter = choice.group.parse().ok()?;
        let in_protobuf = group.pattern().starts_with(PROTOBUF);
        let mut messages = messages.iter();
        let message =
            messages.find(|message| message.topic.starts_with(PROTOBUF) == in_protobuf)?;
        let item = log::EnqueueItem {
            client_id: choice.client_id.clone(),
            session_epoch: choice.session_epoch,
            queued: Some(log::QueuedMessage {
                message: Some(message.clone()),
                qos: choice.qos,
                retain: choice.retain,
                subscription_ids: choice.subscription_ids.clone(),
                groups: vec![choice.group.clone()],
            }),
        };
        Some((home_of(&choice)?, item))
    };
    choices.into_iter().filter_map(item).collect()
}
