//! Chooses one member of each shared subscription for a message, and records the choice in the log.
//!
//! `events ─► **choices** ─► queues, live members`.
//!
//! Nodes learn of joining and leaving members at different times, leaders change, and events are
//! processed again. The choice is therefore committed to the log of the message's shard before any
//! member receives the message, and the first committed choice counts. If the member leaves without
//! the message, the message comes back as an event of its own, and another member is chosen.

use std::collections::BTreeMap;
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
    let mut chosen = Vec::new();
    for (offset, event) in events {
        for (message, groups) in wanted(subscriptions, source.index, *offset, event) {
            let known: Vec<String> = {
                let state = source.state.lock();
                if groups.is_empty() || *offset < state.choices_below() {
                    continue;
                }
                let choices = state.choices(*offset);
                choices.map(|choice| choice.group.clone()).collect()
            };
            for members in groups {
                if !known
                    .iter()
                    .any(|group| group == members[0].filter.as_str())
                    && let Some((choice, to)) =
                        one_of((shards, subscriptions), members, (*offset, &message), homes)
                {
                    let live = (!is_queued(&choice)).then(|| (choice.clone(), to, message.clone()));
                    chosen.push((choice, live));
                }
            }
        }
    }
    let below = homes.values().map(|home| home.handed).min();
    let below = below.map_or(0, |below| below.0);
    while !chosen.is_empty() {
        let rest = chosen.split_off(chosen.len().min(CHOICES_MAX));
        let part = std::mem::replace(&mut chosen, rest);
        let (choices, live): (Vec<_>, Vec<_>) = part.into_iter().unzip();
        let choose = log::command::Body::Choose(log::Choose { below, choices });
        if propose(source, choose, stop).await.is_none() {
            return;
        }
        for (choice, to, message) in live.into_iter().flatten() {
            let is_final = {
                let state = source.state.lock();
                state
                    .choices(Offset(choice.offset))
                    .any(|known| *known == choice)
            };
            if is_final {
                dispatch.send_anywhere(&message, to);
            }
        }
    }
}

/// Chooses among the members whose home shards can still take the event.
fn one_of(
    (shards, subscriptions): (&Shards, &Subscriptions),
    mut members: Vec<Arc<Route>>,
    (offset, message): (Offset, &RoutedMessage),
    homes: &BTreeMap<ShardIndex, Home>,
) -> Option<(log::Choice, Recipient)> {
    while !members.is_empty() {
        let to = subscriptions.choose(&members, message, offset.0);
        let known_at = to.session.home;
        let home = known_at.map(|home| home.shard);
        let home = home.unwrap_or_else(|| shards.home_of(&to.session.client_id));
        let choice = log::Choice {
            offset: offset.0,
            group: members[0].filter.as_str().to_owned(),
            client_id: to.session.client_id.to_string(),
            session_epoch: known_at.map_or(0, |home| home.epoch.0),
            home_at: u32::from(home.0),
            qos: to.qos as u32,
            retain: to.retain,
            subscription_ids: to.subscription_ids.clone(),
        };
        // A home that is past the event cannot queue it. The member subscribed too late to be owed
        // it: its SUBACK came after the event.
        let place = || place(&choice.client_id, &choice.group);
        let is_past = |home: &Home| home.has(offset, place);
        if !is_queued(&choice) || !homes.get(&home).is_some_and(is_past) {
            return Some((choice, to));
        }
        members.retain(|route| !Arc::ptr_eq(&route.session, &to.session));
    }
    None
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
    let choices: Vec<log::Choice> = {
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
    let item = |choice: log::Choice| {
        let group: TopicFilter = choice.group.parse().ok()?;
        let in_protobuf = group.pattern().starts_with(PROTOBUF);
        let mut messages = messages.iter();
        let message =
            messages.find(|message| message.topic.starts_with(PROTOBUF) == in_protobuf)?;
        let home = ShardIndex(u16::try_from(choice.home_at).ok()?);
        let item = log::EnqueueItem {
            client_id: choice.client_id,
            session_epoch: choice.session_epoch,
            queued: Some(log::QueuedMessage {
                message: Some(message.clone()),
                qos: choice.qos,
                retain: choice.retain,
                subscription_ids: choice.subscription_ids,
                groups: vec![choice.group],
            }),
        };
        Some((home, item))
    };
    choices.into_iter().filter_map(item).collect()
}
